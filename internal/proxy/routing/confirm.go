package routing

import (
	"context"
	"errors"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/leader/probe"
	"matriarch/internal/proxy"
	"matriarch/pgmanager"
)

// confirmPrimary returns an error unless the primary t says that it can commit. If its agent does not answer, a running
// PostgreSQL suffices for as long as it can stay primary without an agent.
func (a proxyAgent) confirmPrimary(ctx context.Context, t proxy.Target, stateAge time.Duration) error {
	s := a.env.State()
	switch isConfirmed, err := proxy.CanCommit.Send(ctx, a.env.Router, s.Nodes[t.Node], t.Epoch); {
	case err == nil && !isConfirmed:
		return errors.New("it cannot commit, and this node's cluster state is too stale to name a successor")
	case err == nil:
		return nil
	case stateAge >= s.Cluster.Settings.TTL && s.Groups[t.Group].Maintenance == nil:
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, proxy.CanCommit.Timeout)
	defer cancel()
	return probe.SendSSLRequest(ctx, a.env.Config.Listen, t.Addr)
}

// canCommit reports whether the observed server is a writable primary of epoch e with enough synchronous standbys. No
// other member can be elected while those are connected.
func canCommit(g fsm.Group, e fsm.Epoch, fault fsm.ConditionCode, o pgmanager.Observation) bool {
	standbys := slices.DeleteFunc(o.Senders, func(s pgmanager.Sender) bool { return s.SyncState == "async" })
	isOnlySlow := o.HasStarted && !o.Reachable // The health check decides when a slow server counts as hung.
	hasStandbys := o.Reachable && !o.InRecovery && len(standbys) >= g.Sync.Target().K
	return g.Lease.Epoch == e && !g.Lease.Revoked && (fault == "" || decide.StillAcceptsWrites(fault)) &&
		(hasStandbys || isOnlySlow)
}
