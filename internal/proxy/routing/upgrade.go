package routing

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy"
)

// applyUpgrade changes the lists of servers so that a major upgrade looks like a restart of every group.
func applyUpgrade(s *fsm.State, lists map[proxy.Kind][]proxy.Target) {
	u := s.Cluster.Upgrade
	lists[proxy.Standby] = slices.DeleteFunc(lists[proxy.Standby], func(t proxy.Target) bool {
		return u.SuspendsGroup(s.Groups[t.Group])
	})
	for kind, targets := range lists {
		for i, t := range targets {
			g := s.Groups[t.Group]
			if u.Phase == fsm.UpgradePausing || u.Demotes(g) {
				t.Operation = u.OperationID()
			}
			isSuccessor := u.HasOrderedStop && u.Groups[g.ID].Successor == g.Epoch
			if kind == proxy.Standby && u.Phase == fsm.UpgradeAborted { // A standby of the old version may be behind.
				isSuccessor = isSuccessor && t.Node == g.Lease.Holder
			}
			if isSuccessor {
				t.PromotedBy = u.OperationID()
			}
			t.Draining = t.Draining || u.SuspendsGroup(g)
			targets[i] = t
		}
	}
}

// findUpgradeWaitLimit returns the value of proxy.Source.UpgradeWaitLimit.
func findUpgradeWaitLimit(s *fsm.State) time.Duration {
	u := s.Cluster.Upgrade
	for _, g := range s.Groups {
		if u.Phase == fsm.UpgradePausing || u.SuspendsGroup(g) {
			return u.ClientWaitLimit()
		}
	}
	return 0
}

// holdAllGroups carries out a request of a major upgrade for all groups at once.
func (p *Proxy) holdAllGroups(ctx context.Context, s *fsm.State, r proxy.HoldRequest) (proxy.HoldResult, error) {
	r.Limit = max(r.Limit, s.Cluster.Upgrade.ClientWaitLimit())
	var sum proxy.HoldResult
	var err error
	var mu sync.Mutex
	var calls sync.WaitGroup
	for id := range s.Groups {
		request := r
		request.Group = id
		calls.Go(func() {
			result, groupErr := p.Hold(ctx, request)
			mu.Lock()
			defer mu.Unlock()
			sum.Add(result)
			err = errors.Join(err, groupErr)
		})
	}
	calls.Wait()
	return sum, err
}
