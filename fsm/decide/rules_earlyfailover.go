package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// Probe is the result of a standby's attempt to reach its primary.
type Probe struct {
	// The port does not answer, and the walreceiver has received nothing recently.
	Dead    bool       `json:"dead"`
	Closed  bool       `json:"closed,omitempty"` // The host refuses the connection.
	Finding fsm.Reason `json:"finding"`
}

const (
	// ProbeAfter is how long a holder's keepalives must be missing before its standbys are asked whether it lives.
	ProbeAfter = 600 * time.Millisecond
	// RevokeAfter is how long they must be missing before its lease is revoked on evidence.
	RevokeAfter = time.Second
	// ProbeMaxAge is how long an answer counts.
	ProbeMaxAge = time.Second
)

// earlyRules revoke the lease of a dead holder without waiting for its end. Recruited standbys no longer confirm that
// holder's commits, so it cannot acknowledge any, even if it runs until its sentinel stops it.
var earlyRules = []ClusterRule{
	rule(
		"C130", "holder gone, by its silence and by what its standbys see",
		"evidence of both kinds; then the lease is not renewed, and the standbys decide",
		func(f GroupFacts) bool {
			return f.earlyFailoverObstacle().IsZero() && f.knownHolderSilence() >= f.requiredSilence() &&
				allProbesFoundDead(f.Probes)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonHolderSilent.With(f.holderName(), round(f.knownHolderSilence()), f.listProbes())
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why, Early: true}, why
		},
	).withClass(ClassHolderDead),
	rule(
		"C135", "probe the lease holder", "its standbys probe its port and report when they last heard from it",
		func(f GroupFacts) bool {
			return f.earlyFailoverObstacle().IsZero() && f.knownHolderSilence() >= ProbeAfter && !f.Probing
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			probes := f.listProbes()
			if len(probes.Args) == 0 {
				probes = because("asking_standbys")
			}
			return ProbeHolder{f.liveStandbys()}, because("probing", f.holderName(), round(f.knownHolderSilence()), probes)
		},
	).withClass(ClassProbing),
}

// knownHolderSilence returns how long the holder is known to have sent no keepalive.
func (f GroupFacts) knownHolderSilence() time.Duration {
	if ago, ok := f.SinceKeepalive[f.Group.Lease.Holder]; ok {
		return ago
	}
	return max(f.LeadingFor, f.HolderSilence)
}

// requiredSilence returns how long a holder that was found dead must be silent. A closed port needs less time, because
// it rules out a slow server, unless PostgreSQL is expected to start again.
func (f GroupFacts) requiredSilence() time.Duration {
	for _, p := range f.Probes {
		if !p.Closed {
			return RevokeAfter
		}
	}
	if f.Group.StayOnCrash || f.Group.Op.BlocksClients() || len(f.Probes) < len(f.liveStandbys()) {
		return RevokeAfter
	}
	return ProbeAfter
}

// liveStandbys returns the live members other than the holder.
func (f GroupFacts) liveStandbys() []fsm.NodeID {
	var out []fsm.NodeID
	for _, n := range f.Members {
		if f.isAlive(n.ID) && n.ID != f.Group.Lease.Holder && n.Postgres != "" {
			out = append(out, n.ID)
		}
	}
	return out
}

// allProbesFoundDead reports whether there is a probe, and no probe has reached the holder.
func allProbesFoundDead(probes map[fsm.NodeID]Probe) bool {
	for _, p := range probes {
		if !p.Dead {
			return false
		}
	}
	return len(probes) > 0
}

func (f GroupFacts) listProbes() fsm.Reason {
	var parts []any
	for _, n := range f.Members {
		if p, ok := f.Probes[n.ID]; ok {
			// A finding has at most one plain argument. More, from a lying node, would displace the other evidence.
			finding := p.Finding.Code.With()
			if len(p.Finding.Args) > 0 {
				finding = finding.Code.With(p.Finding.Args[0].Value)
			}
			parts = append(parts, fsm.ReasonAbout.With(n.Name, finding))
		}
	}
	return fsm.ReasonList.With(parts...)
}

// earlyFailoverObstacle says why the group could not fail over before the end of the lease and without loss.
// The reason is zero if the group could.
func (f GroupFacts) earlyFailoverObstacle() fsm.Reason {
	g := f.Group
	switch {
	case !g.HasHolder():
		return because("no_primary")
	case g.Lease.Revoked:
		return because("already_revoked")
	case g.AutoFailoverOff:
		return because("automatic_failover_off")
	case g.EarlyFailoverOff:
		return because("early_failover_off")
	case g.Mode == fsm.Off:
		return because("asynchronous")
	case len(f.Members) < 2:
		return because("single_member")
	case g.Sync.Unknown:
		return because("sync_unknown")
	case g.FailedOverEarly && f.changedPrimaryRecently():
		return because("recent_early_failover", round(f.SinceFailover))
	}
	alive := slices.DeleteFunc(f.liveStandbys(),
		func(id fsm.NodeID) bool { return f.State.Nodes[id].Tags.NoFailover && len(f.liveStandbys()) == 1 })
	pairs, _ := activeSyncSets(g)
	for _, p := range pairs {
		if !intersectsEveryQuorum(p, alive) {
			return because("too_few_standbys_up", explainMissingStandbys(f.State, p, alive))
		}
	}
	if len(pairs) == 0 {
		return because("no_standby_confirms")
	}
	return fsm.Reason{}
}

// EarlyFailoverObstacle says why a group could not safely fail over before the end of its lease, if so.
func EarlyFailoverObstacle(v GroupView) fsm.Reason { return groupFacts(v).earlyFailoverObstacle() }
