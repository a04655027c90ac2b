package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"matriarch/internal/util/poll"
)

// nemesis injects faults and repairs them.
type nemesis struct {
	f         *lab
	net       *network
	trace     *trace
	primary   func(group int) int
	wg        sync.WaitGroup
	mu        sync.Mutex
	errs      []error
	off       map[int]int // per host, the number of faults that prevent its agent from restarting
	unplugged map[int]int // per host, the number of faults that keep its link down
	injectors map[string]injector
	injected  []injectedFault
}

// injectedFault is a fault with the time and the host at which it was injected.
type injectedFault struct {
	fault
	at   time.Time
	host int
}

func newNemesis(f *lab, net *network) *nemesis {
	n := &nemesis{f: f, net: net, trace: f.trace, off: map[int]int{}, unplugged: map[int]int{}}
	n.injectors = n.hostInjectors()
	maps.Copy(n.injectors, n.scenarioInjectors())
	maps.Copy(n.injectors, n.clientInjectors())
	maps.Copy(n.injectors, n.stagedInjectors())
	return n
}

// run injects the faults on schedule, and returns when all of them have been repaired.
func (n *nemesis) run(ctx context.Context, faults []fault) error {
	tctx, stop := context.WithCancel(ctx)
	defer stop()
	go n.cleanSetAside(tctx)
	for _, f := range faults {
		if !poll.Sleep(ctx, f.after) {
			break
		}
		n.wg.Go(func() {
			if err := n.runFault(ctx, f); err != nil {
				n.mu.Lock()
				defer n.mu.Unlock()
				n.errs = append(n.errs, fmt.Errorf("fault %s: %w", f, err))
			}
		})
	}
	n.wg.Wait()
	return errors.Join(n.errs...)
}

func (n *nemesis) runFault(ctx context.Context, f fault) error {
	target := n.target(ctx, f)
	n.trace.logf("begin %s: %s for %s, %s", fmt.Sprintf("#%d", f.id), f.kind, f.lasts, host(target))
	began := time.Now()
	repair, err := n.inject(ctx, f, target)
	if errors.Is(err, errBusy) {
		n.trace.logf("end   #%d: %s, %s: skipped: %v", f.id, f.kind, host(target), err)
		return nil
	}
	if err != nil {
		return err
	}
	n.mu.Lock()
	n.injected = append(n.injected, injectedFault{f, began, target})
	n.mu.Unlock()
	poll.Sleep(ctx, f.lasts)
	if repair != nil {
		err = repair()
	}
	n.trace.logf("end   #%d: %s, %s", f.id, f.kind, host(target))
	return err
}

func (n *nemesis) target(ctx context.Context, f fault) int {
	switch f.aim {
	case atPrimary:
		return n.primary(f.group)
	case atLeader:
		lctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		if l, err := n.f.list(lctx); err == nil {
			for i := range groupOf {
				if l.Raft.Leader == host(i) {
					return i
				}
			}
		}
	}
	return f.node
}

// cutRules returns the nftables rules for a network fault on host t, or nil for any other kind of fault.
func cutRules(f fault, t int) []string {
	var out []string
	hosts := len(groupOf)
	switch f.kind {
	case "halves":
		for a := range hosts {
			for b := range a {
				if f.split>>a&1 != f.split>>b&1 {
					out = append(out, cutBothWays(a, b)...)
				}
			}
		}
	case "cut all":
		for a := range hosts {
			for b := range a {
				out = append(out, cutBothWays(a, b)...)
			}
		}
	case "ring": // each node reaches its two neighbours, and the three form a majority
		for a := range hosts {
			out = append(out, cutBothWays(a, (a+2)%hosts)...)
		}
	case "cut node", "cut from", "cut to":
		for b := range hosts {
			if b != t && f.kind != "cut to" {
				out = append(out, cut(t, b))
			}
			if b != t && f.kind != "cut from" {
				out = append(out, cut(b, t))
			}
		}
	case "unplug":
		out = []string{from(t) + "drop", to(t) + "drop"}
	case "cut peer port":
		out = cutPort(t, peerPort)
	case "cut 5432":
		out = cutPort(t, pgPort)
	case "loss":
		out = lossRules(t, 10+f.split)
	}
	return out
}
