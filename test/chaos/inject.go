package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

// injector injects a fault on host t and returns a function that repairs it. The function is nil if no repair is
// needed.
type injector func(ctx context.Context, f fault, t int) (repair func() error, err error)

// errBusy means that the host already has a fault that cannot be combined with the new one.
var errBusy = errors.New("the host already has a conflicting fault")

// killTimeout limits the wait for a host's processes to exit. A process that is blocked on a hung disk exits only after
// the disk resumes.
const killTimeout = 20 * time.Second

// hostInjectors returns the injectors for the faults of processes, hosts and disks, and for commands.
func (n *nemesis) hostInjectors() map[string]injector {
	node := func(t int) *node { return n.f.nodes[t] }
	kill := func(_ context.Context, f fault, t int) (func() error, error) {
		all, err := processes(t)
		if err != nil {
			return nil, err
		}
		_, what, _ := strings.Cut(f.kind, " ")
		return nil, signalAll(selectProcesses(all, what, f.split), syscall.SIGKILL)
	}
	stop := func(_ context.Context, f fault, t int) (func() error, error) {
		_, what, _ := strings.Cut(f.kind, " ")
		return suspendProcesses(t, what)
	}
	return map[string]injector{
		"kill postmaster": kill, "kill backend": kill, "kill agent": kill, "kill sentinel": kill, "kill proxy": kill,
		"stop agent": stop, "stop sentinel": stop, "stop postmaster": stop, "stop postgres": stop, "stop host": stop,
		"kill all": func(_ context.Context, _ fault, t int) (func() error, error) {
			return nil, node(t).cgroup.kill()
		},
		"kill host": func(_ context.Context, _ fault, t int) (func() error, error) {
			return func() error { return n.powerOn(t) }, n.powerOff(t)
		},
		"freeze host": func(_ context.Context, _ fault, t int) (func() error, error) {
			return node(t).cgroup.freeze()
		},
		"slow link": func(_ context.Context, f fault, t int) (func() error, error) { return slowLink(t, f.id) },
		"full disk": n.exclusive(n.fullDisk),
		"full Raft disk": n.exclusive(func(f fault, t int) (func() error, error) {
			return node(t).raft.fill(fmt.Sprintf("ballast-%d", f.id))
		}),
		"disk hangs":           n.exclusive(func(_ fault, t int) (func() error, error) { return node(t).data.hang() }),
		"Raft disk hangs":      n.exclusive(func(_ fault, t int) (func() error, error) { return node(t).raft.hang() }),
		"disk dies":            n.exclusive(n.diskDies),
		"power cut":            n.exclusive(n.powerCut),
		"power cut everywhere": n.powerCutEverywhere,
		"reject node":          rejectPeers,
		"remove and add":       n.removeAndAdd,
		"switchover": n.operatorCommand(func(f fault) []string {
			return []string{"switchover", "--group", fmt.Sprint(f.group), "--yes", "--wait", "30s"}
		}),
		"restart": n.operatorCommand(func(f fault) []string {
			return []string{"restart", "--group", fmt.Sprint(f.group), "--yes", "--wait", "30s"}
		}),
		"reinit": n.operatorCommand(func(f fault) []string {
			return []string{"reinit", host(f.node), "--yes"}
		}),
		"transfer leader": n.operatorCommand(func(f fault) []string {
			return []string{"transfer-leader", host(f.node)}
		}),
	}
}

func (n *nemesis) inject(ctx context.Context, f fault, t int) (func() error, error) {
	if rules := cutRules(f, t); rules != nil {
		return func() error { return n.net.set(f.id, nil) }, n.net.set(f.id, rules)
	}
	s, ok := n.injectors[f.kind]
	if !ok {
		return nil, errors.New("unknown kind")
	}
	return s(ctx, f, t)
}

// exclusive wraps a disk fault so that a host has at most one at a time. Each such fault restores the disks before the
// next one starts.
func (n *nemesis) exclusive(s func(f fault, t int) (func() error, error)) injector {
	return func(_ context.Context, f fault, t int) (func() error, error) {
		node := n.f.nodes[t]
		if !node.claim() {
			return nil, errBusy
		}
		repair, err := s(f, t)
		if err != nil || repair == nil {
			node.release()
			return nil, err
		}
		return func() error { defer node.release(); return repair() }, nil
	}
}

// operatorCommand returns an injector that runs a matriarch command concurrently with other faults. The cluster may
// refuse the command.
func (n *nemesis) operatorCommand(args func(f fault) []string) injector {
	return func(ctx context.Context, f fault, _ int) (func() error, error) {
		n.wg.Go(func() {
			_, err := n.f.runCommandOn(ctx, n.f.nodes[f.node], 40*time.Second, args(f)...)
			n.trace.logf("%s #%d: %s", strings.Join(args(f), " "), f.id, outcome(err))
		})
		return nil, nil
	}
}

func outcome(err error) string {
	if err == nil {
		return "done"
	}
	text, _, more := strings.Cut(err.Error(), "\n")
	if more {
		text += " ..."
	}
	return text
}

// walSwitchInterval is how often a group with a full disk is forced to start a new WAL segment, which uses up its
// preallocated segments.
const walSwitchInterval = 400 * time.Millisecond

// fullDisk fills the host's data disk and makes the group's primary write more WAL, which the standbys also receive.
func (n *nemesis) fullDisk(f fault, t int) (func() error, error) {
	empty, err := n.f.nodes[t].data.fill(fmt.Sprintf("ballast-%d", f.id))
	if empty == nil || err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	n.wg.Go(func() {
		s := workload.Session{DSN: n.f.dsn("read-write", members(groupOf[t])...), Timeout: opTimeout}
		defer s.Close()
		for poll.Sleep(ctx, walSwitchInterval) {
			_, _ = s.Do(ctx, func(ctx context.Context, c *pgx.Conn) error {
				_, err := c.Exec(ctx, "INSERT INTO chaos_probe (node) VALUES (-1); SELECT pg_switch_wal()",
					pgx.QueryExecModeSimpleProtocol)
				return err
			})
		}
	})
	return func() error { stop(); return empty() }, nil
}

// diskDies makes all I/O on PostgreSQL's disk fail. The repair powers the host off, remounts the disk with its synced
// data, and powers the host on.
func (n *nemesis) diskDies(_ fault, t int) (func() error, error) {
	data := n.f.nodes[t].data
	return func() error {
		return errors.Join(n.powerOff(t), data.remount(), n.powerOn(t))
	}, data.fail()
}

// powerCut kills a host and discards its unsynced data.
func (n *nemesis) powerCut(_ fault, t int) (func() error, error) {
	node := n.f.nodes[t]
	return func() error { return n.boot(node) }, errors.Join(n.cutPower(node), killHost(node))
}

// powerCutEverywhere kills all hosts and discards their unsynced data. No process is killed before all disks are off.
func (n *nemesis) powerCutEverywhere(context.Context, fault, int) (func() error, error) {
	for i, node := range n.f.nodes {
		if !node.claim() {
			for _, claimed := range n.f.nodes[:i] {
				claimed.release()
			}
			return nil, errBusy
		}
	}
	return func() error {
		return n.onAllHosts(func(node *node) error { defer node.release(); return n.boot(node) })
	}, errors.Join(n.onAllHosts(n.cutPower), n.onAllHosts(killHost))
}

// onAllHosts calls do for all hosts concurrently.
func (n *nemesis) onAllHosts(do func(*node) error) error {
	errs := make([]error, len(n.f.nodes))
	var wg sync.WaitGroup
	for i, node := range n.f.nodes {
		wg.Go(func() { errs[i] = do(node) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// cutPower disconnects a host, and makes its disks drop all unsynced pages. The caller must then kill its processes.
func (n *nemesis) cutPower(node *node) error {
	return errors.Join(n.unplug(node.i), node.data.fail(), node.raft.fail())
}

// boot starts a host after cutPower, with the synced content of its disks and with a new boot ID.
func (n *nemesis) boot(node *node) error {
	return errors.Join(node.data.remount(), node.raft.remount(), node.changeBootID(), n.powerOn(node.i))
}

// powerOff kills a host. It takes the link down first, so that peers do not see the connections close.
func (n *nemesis) powerOff(t int) error {
	return errors.Join(n.unplug(t), killHost(n.f.nodes[t]))
}

// unplug takes a host's link down, and keeps its agent from restarting, until the matching call of powerOn.
func (n *nemesis) unplug(t int) error {
	n.disableRestart(t)
	n.mu.Lock()
	n.unplugged[t]++
	n.mu.Unlock()
	return link(t, "down")
}

// killHost kills all processes of a host and waits for them to exit.
func killHost(n *node) error {
	if err := n.cgroup.kill(); err != nil {
		return err
	}
	for deadline := time.Now().Add(killTimeout); ; time.Sleep(time.Millisecond) {
		all, err := processes(n.i)
		if err != nil || len(all) == 0 {
			return err
		}
		if err := signalAll(all, syscall.SIGKILL); err != nil {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%d processes of %s are still running: %s", len(all), n.name(), all[0].args)
		}
	}
}

func (n *nemesis) powerOn(t int) error {
	n.mu.Lock()
	n.unplugged[t]--
	last := n.unplugged[t] == 0
	n.mu.Unlock()
	var err error
	if last {
		err = link(t, "up")
	}
	n.enableRestart(t)
	return err
}

// suspendProcesses sends SIGSTOP to the selected processes, and returns a function that resumes them. It makes two
// passes, because a process may have been forked during the first.
func suspendProcesses(t int, what string) (func() error, error) {
	var stopped []process
	for range 2 {
		all, err := processes(t)
		if err != nil {
			return nil, err
		}
		stopped = selectProcesses(all, what, 0)
		if err := signalAll(stopped, syscall.SIGSTOP); err != nil {
			return nil, err
		}
	}
	return func() error {
		all, err := processes(t)
		if err != nil {
			return err
		}
		there := map[int]bool{}
		for _, p := range all {
			there[p.pid] = true
		}
		var errs []error
		for _, p := range stopped {
			if there[p.pid] {
				errs = append(errs, signalAll([]process{p}, syscall.SIGCONT))
			}
		}
		return errors.Join(errs...)
	}, nil
}
