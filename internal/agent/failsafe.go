package agent

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// pledgeTimeout limits how long a primary in failsafe mode waits for the other members to promise that they will not
// become primary.
const pledgeTimeout = time.Second

// Failsafe describes a node's part in failsafe mode. In that mode a primary stays up without a Raft leader, as long as
// every other member of its group keeps giving a pledge. A pledge is a promise not to become primary for a limited
// time.
type Failsafe struct {
	// On is the group's setting, as far as this node knows.
	On bool `json:"on"`
	// Active is true while the members' pledges, rather than the Raft leader, extend this node's lease. Since is the
	// time at which Active became true.
	Active bool      `json:"active"`
	Since  time.Time `json:"since,omitzero"`
	// Rule and Name identify the rule that decided whether to ask for pledges.
	Rule string `json:"rule,omitempty"`
	Name string `json:"name,omitempty"`
	// Refusals has the reason of each member that did not pledge when it was last asked.
	Refusals map[fsm.NodeID]string `json:"without,omitzero"`
	// PledgeLeft is for how long this node's own pledge to another primary is still in force.
	PledgeLeft time.Duration `json:"pledge_left_ns"`
}

// Failsafe returns the status of failsafe mode on this node. In that mode a primary stays up without a Raft leader.
func (a *Agent) Failsafe() Failsafe {
	f := a.failsafe.status()
	f.PledgeLeft = max(a.pledge.timeLeft(a.clock()), 0)
	return f
}

// failsafeKeeper keeps a primary up while there is no Raft leader (failsafe mode). It extends the lease as long as all
// other members of the group promise not to become primary.
type failsafeKeeper struct {
	*env
	peers     Peers
	published atomic.Pointer[Failsafe] // written by run only
}

func (k *failsafeKeeper) status() Failsafe {
	if f := k.published.Load(); f != nil {
		return *f
	}
	return Failsafe{}
}

// run keeps trying to extend the lease while the Raft leader does not answer keepalives, until ctx ends. It also
// deletes this node's own stored promise not to become primary, once that promise has expired.
func (k *failsafeKeeper) run(ctx context.Context) {
	_ = k.changes.Run(ctx, func() time.Duration {
		hasNoPledge := k.pledge.syncWithStore(k.clock, k.store)
		k.extendLease(ctx)
		switch f := k.status(); {
		case f.On || f.Active:
			return poll.UntilMultiple(k.control.keepaliveInterval() / 2)
		case hasNoPledge:
			return poll.UntilNotified
		}
		return poll.UntilMultiple(idleInterval)
	})
}

// extendLease extends the lease without a Raft leader. It does so only if the failsafe rules apply and every other
// member of the group promises not to become primary.
func (k *failsafeKeeper) extendLease(ctx context.Context) {
	s := k.control.State()
	g := k.control.group(s)
	instance := k.sentinel.Instance()
	e := g.Lease.Epoch
	asked := k.clock()
	f := k.status()
	decision := decide.ShouldRequestPledges(decide.FailsafeView{
		Self: k.self, State: s, Instance: instance, Sentinel: k.sentinel.status(),
		LeaseLeft: k.lease.timeLeft(instance, e, asked), Confirmed: k.lease.isConfirmed(instance, e, s.Index),
	})
	f.On = g.Failsafe
	f.Rule, f.Name = decision.Rule, decision.Name
	if decision.Action {
		var pledged []fsm.NodeID
		request := decide.PledgeRequest{Group: g.ID, Holder: k.self, Epoch: e, Length: g.Lease.TTL}
		pledged, f.Refusals = k.requestPledges(ctx, s.Members(g.ID), request)
		if len(f.Refusals) == 0 {
			if until, moved := k.lease.extend(asked, k.clock(), instance, e, g.Lease.TTL, pledged); moved {
				k.onLeaseExtended(ctx, e, until)
			}
		}
	}
	f.Active = k.lease.isExtendedByPledges(instance, e, k.clock())
	k.publish(s, f)
}

// requestPledges asks all other members in parallel to promise that they will not become primary. It returns the IDs of
// all members, and a reason for each member that refused or did not answer.
func (k *failsafeKeeper) requestPledges(
	ctx context.Context, members []fsm.Node, r decide.PledgeRequest,
) (ids []fsm.NodeID, refusals map[fsm.NodeID]string) {
	ctx, cancel := context.WithTimeout(ctx, pledgeTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	refusals = map[fsm.NodeID]string{}
	for _, n := range members {
		ids = append(ids, n.ID)
		if n.ID == k.self {
			continue
		}
		wg.Go(func() {
			if err := k.peers.RequestPledge(ctx, n, r); err != nil {
				mu.Lock()
				defer mu.Unlock()
				refusals[n.ID] = err.Error()
			}
		})
	}
	wg.Wait()
	return ids, refusals
}

// publish stores the new status. It logs when failsafe mode begins or ends, and when the refusals change.
func (k *failsafeKeeper) publish(s *fsm.State, f Failsafe) {
	before := k.status()
	var reasons []string
	for _, id := range slices.Sorted(maps.Keys(f.Refusals)) {
		reasons = append(reasons, s.Name(id)+": "+f.Refusals[id])
	}
	refusals := strings.Join(reasons, "; ")
	switch {
	case f.Active == before.Active:
	case f.Active:
		f.Since = time.Now()
		k.log.Warn("entering failsafe mode: the Raft leader is unreachable, but every member confirmed that it will " +
			"remain a standby, so this primary keeps running")
	case k.sentinel.status().Primary && refusals == "":
		k.log.Warn("leaving failsafe mode: the Raft leader is reachable again", "duration",
			fsm.FormatDuration(time.Since(before.Since)))
	default:
		k.log.Warn("leaving failsafe mode: not every member confirmed that it will remain a standby, so this primary "+
			"stops when its lease expires",
			"duration", fsm.FormatDuration(time.Since(before.Since)), "refusals", refusals)
	}
	if refusals != "" && !maps.Equal(f.Refusals, before.Refusals) {
		k.log.Warn("cannot use failsafe mode: the Raft leader is unreachable, and not every member confirmed that it "+
			"will remain a standby; unless that changes, this primary stops when its lease expires",
			"refusals", refusals)
	}
	k.published.Store(&f)
}

// makeEligible records in the Raft log which members may become primary in a group with failsafe mode. While there is
// no Raft leader, the primary can then extend its lease only if each of those members promises not to take over.
func (k *failsafeKeeper) makeEligible(ctx context.Context, t Topology, x decide.MakeEligible) error {
	if !k.lease.requirePledges(k.sentinel.Instance(), x.Epoch, x.Nodes) {
		return errRetry
	}
	return k.control.submit(ctx, fsm.EligibleSet{Group: t.Group.ID, Epoch: x.Epoch, Nodes: x.Nodes})
}
