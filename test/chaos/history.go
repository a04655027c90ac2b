package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

const (
	// historyInterval is short enough that no event leaves a group's bounded history unseen.
	historyInterval = 10 * time.Second
	// rewindWindow is how long before a clone the rewind that it replaces may have begun.
	rewindWindow = time.Minute
)

// history has the events of each group, oldest first.
type history map[int][]fsm.HistoryEntry

// follow adds new events until ctx ends. Nodes may not answer during a fault, so errors are ignored.
func (h history) follow(ctx context.Context, f *lab) {
	for poll.Sleep(ctx, historyInterval) {
		_ = h.update(ctx, f)
	}
}

// update adds the new events that the first answering node knows.
func (h history) update(ctx context.Context, f *lab) error {
	var errs []error
	for _, n := range f.nodes {
		if n.isOff() || n.isClaimed() { // A claimed host's disk may hang, or may have to be unmounted.
			continue
		}
		s, err := n.readState(ctx)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, g := range groups() {
			known := h[g]
			for _, e := range s.History[fsm.GroupID(g)] {
				if len(known) == 0 || e.Index > known[len(known)-1].Index {
					e.Subject = s.Name(e.Node) // The node may be removed later.
					h[g] = append(h[g], e)
				}
			}
		}
		return nil
	}
	return fmt.Errorf("could not read the history: %w", errors.Join(errs...))
}

// readState returns the node's copy of the cluster state.
func (n *node) readState(ctx context.Context) (*fsm.State, error) {
	dir := statedir.Dir(n.state())
	self, err := dir.Load()
	if err != nil {
		return nil, err
	}
	identity, err := dir.TLS()
	if err != nil {
		return nil, err
	}
	peer := statedir.Peer{ID: self.NodeID, Name: self.Name, Addr: fmt.Sprintf("%s:%d", ip(n.i), peerPort)}
	dialer := &transport.Dialer{Network: transport.TCP{}, Identity: identity}
	client := admin.NewClient(self, []statedir.Peer{peer}, transport.NewClient(dialer))
	defer client.Close()
	st, err := client.Status(ctx)
	return st.State, err
}

// countEvents returns how many events of a kind all groups have recorded since the clients started.
func (v *verdict) countEvents(kind fsm.EventKind) (n int) {
	for _, events := range v.history {
		for _, e := range events {
			if e.Kind == kind && e.At.After(v.began) {
				n++
			}
		}
	}
	return n
}

// checkClones adds a violation for each clone that the faults do not justify. The history omits the clones of new
// members and those that an operator has requested.
func (v *verdict) checkClones() {
	for g, events := range v.history {
		for i, e := range events {
			if e.Kind == fsm.EventCloning && !isCloneJustified(g, e, events[:i], v.injected) {
				v.addViolation("no fault justifies the clone of %s at %s: %s", e.Subject,
					e.At.UTC().Format(time.TimeOnly), e.Reason.String())
			}
		}
	}
}

// isCloneJustified reports whether a clone replaces an interrupted promotion, rewind or clone. No fault lasts long
// enough to justify a clone for removed WAL.
func isCloneJustified(group int, clone fsm.HistoryEntry, earlier []fsm.HistoryEntry, faults []injectedFault) bool {
	switch clone.Reason.Code {
	case "cloning_foreign_timeline", "cloning_unrecorded_timeline":
		return slices.ContainsFunc(earlier, func(grant fsm.HistoryEntry) bool {
			return grant.Kind == fsm.EventGranted && !slices.ContainsFunc(earlier, func(e fsm.HistoryEntry) bool {
				return e.Kind == fsm.EventPromoted && e.Epoch == grant.Epoch
			})
		})
	case "cloning": // The node's earlier clone has failed, or else a rewind, which began after a promotion.
		repeatsClone := strings.HasPrefix(clone.Reason.String(), "unfinished clone")
		i := slices.IndexFunc(earlier, func(e fsm.HistoryEntry) bool {
			if repeatsClone {
				return e.Kind == fsm.EventCloning && e.Subject == clone.Subject
			}
			return e.Kind == fsm.EventPromoted && clone.At.Sub(e.At) < rewindWindow
		})
		return i >= 0 && slices.ContainsFunc(faults, func(f injectedFault) bool {
			return f.at.Before(clone.At) && f.mayInterruptCopy(group, clone.Subject, earlier[i].At)
		})
	}
	return false
}

// mayInterruptCopy reports whether the fault can have hit a rewind or a clone of the named node that began after since.
func (f injectedFault) mayInterruptCopy(group int, name string, since time.Time) bool {
	if (f.kind == "full disk" || f.kind == "full Raft disk") && host(f.host) == name {
		return f.at.Add(f.lasts).After(since)
	}
	hitsGroup := groupOf[f.host] == group || f.group == group || cutRules(f.fault, f.host) != nil ||
		f.kind == "power cut everywhere"
	return hitsGroup && f.at.After(since)
}
