package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

const (
	// AliveWithin is how recent a node's last keepalive must be for the node to count as alive. Elections wait only for
	// nodes that are alive.
	AliveWithin = 2 * time.Second
	// RecruitGrace is how long an election that has a quorum waits for further answers. The wait lets the best
	// candidate win, and lets more standbys follow the winner at once.
	RecruitGrace = 100 * time.Millisecond
	// HealthyGrace is how long an election waits for a better answer if its winner would be a last resort.
	HealthyGrace = 2 * time.Second
	// firstHostWait is how long a new Raft leader waits for a group's oldest member before it lets another member run
	// initdb.
	firstHostWait = 10 * time.Second
	// maxBackoff is the most that failoverBackoff can return. It leaves a failover that must then wait for the lease to
	// expire enough time to end within ttl + 15 s.
	maxBackoff = 10 * time.Second
	// CrashRestartWait is how long a group with the setting on_crash=stay waits for its crashed primary to restart.
	CrashRestartWait = 10 * time.Second
	// CrashRestartWindow is the period in which a group waits for a crashed primary at most maxCrashReturns times.
	CrashRestartWindow = 10 * time.Minute
	maxCrashReturns    = 2
	// reclaimAfter is how long a node that sends no keepalives keeps the right to create its group's first data
	// directory.
	reclaimAfter = time.Minute
)

// Cluster decides what the Raft leader does about one group. It applies the first matching rule of ClusterRules.
func Cluster(v GroupView) ClusterPlan { return evaluate(ClusterRules, groupFacts(v)) }

// ClusterRules is the Raft leader's rule table for a group. In order, its rules cover the group's initialisation, a
// dead or unhealthy lease holder, switchovers and restarts, the lease, and elections.
var ClusterRules = slices.Concat(beginRules, earlyRules, unhealthyRules, plannedRules, electionRules)

// ClusterRuleIndex maps a rule's id to its index in ClusterRules. It is used to display a rule whose id was stored or
// reported.
var ClusterRuleIndex = func() map[string]int {
	index := map[string]int{}
	for i, r := range ClusterRules {
		index[r.ID] = i
	}
	return index
}()

// beginRules handle a group that must not elect a primary: it is superseded, under maintenance, being restored, or not
// yet initialised.
var beginRules = []ClusterRule{
	rule(
		"C040", "cluster was replaced by a recovery",
		"after 'matriarch recover', only the recovered cluster may have primaries",
		func(f GroupFacts) bool { return f.State.Cluster.Superseded.Incarnation != 0 },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			newer := f.State.Cluster.Superseded.Incarnation
			return nil, because("cluster_superseded", newer)
		},
	),
	rule(
		"C050", "in maintenance mode", "operators manage the servers, and the primary keeps its lease",
		func(f GroupFacts) bool { return f.Group.Maintenance != nil },
		func(f GroupFacts) (ClusterAction, fsm.Reason) { return nil, explainMaintenance(f.State, f.Group) },
	).withClass(ClassMaintenance),
	awaitCopyRule,
	awaitUpgradeRule,
	rule(
		"C100", "choose a node to run initdb", "exactly one node creates the first data directory",
		func(f GroupFacts) bool {
			return f.Group.SystemID == "" && f.chooseInitialiser() != "" && f.chooseInitialiser() != f.Group.ClaimedBy
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return ClaimGroup{f.chooseInitialiser()},
				because("may_initialise", f.State.Name(f.chooseInitialiser()))
		},
	),
	rule(
		"C110", "waiting for the first data directory", "",
		func(f GroupFacts) bool { return f.Group.SystemID == "" },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, because("initialising",
				fsm.Quote(f.State.Name(f.Group.ClaimedBy)).Or(because("no_initialiser")))
		},
	),
}

// electionRules revoke the lease for a requested failover, and elect a primary once the lease may be granted again.
var electionRules = []ClusterRule{
	rule(
		"C199", "the data was abandoned", "the shards were recreated elsewhere, so no member becomes primary again",
		func(f GroupFacts) bool { return f.Group.Lost },
		func(GroupFacts) (ClusterAction, fsm.Reason) { return nil, because("data_abandoned") },
	),
	rule(
		"C200", "revoke the lease for a requested failover",
		"the lease is no longer renewed: the primary stops and releases it, or it expires",
		func(f GroupFacts) bool {
			return f.Group.HasHolder() && f.Group.Op != nil && !f.Group.Op.BlocksClients() && !f.Group.Lease.Revoked
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonFailoverRequested.With(f.Group.Op.Kind, f.nameCandidate(), f.Group.Op.By)
			return RevokeLease{Epoch: f.Group.Lease.Epoch, Reason: why}, why
		},
	).withClass(ClassFailoverRequested),
	rule(
		"C210", "waiting for the revoked lease to end", "",
		func(f GroupFacts) bool { return f.Group.HasHolder() && f.Group.Lease.Revoked && !f.Group.Lease.Early },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, because("awaiting_release", f.Group.Epoch, f.holderName())
		},
	).withClass(ClassAwaitingLeaseEnd),
	rule(
		"C220", "primary holds the lease", "",
		func(f GroupFacts) bool { return f.Group.HasHolder() && !f.Group.Lease.Early },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			if _, seen := f.SinceKeepalive[f.Group.Lease.Holder]; !seen {
				return nil, because("holder_not_seen", f.holderName(), f.Group.Epoch, round(f.LeadingFor))
			}
			return nil, because("holder_seen", f.holderName(), f.Group.Epoch,
				round(f.SinceKeepalive[f.Group.Lease.Holder]))
		},
	).withClass(ClassHeld),
	awaitSiteRule,
	rule(
		"C230", "automatic_failover is off and the last primary is down", "no other member is promoted automatically",
		func(f GroupFacts) bool { return f.isFailoverOff() && !f.isAlive(f.Group.LastHolder) },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, fsm.ReasonFailoverOff.With(f.groupLabel(), f.lastHolderName(), f.groupLabel())
		},
	).withClass(ClassFailoverOff),
	rule(
		"C290", "waiting after repeated failovers",
		"a failover does not cure a cause that all members share, such as full disks",
		func(f GroupFacts) bool { return f.isBackingOff() && f.Group.Op == nil },
		func(f GroupFacts) (ClusterAction, fsm.Reason) { return nil, f.explainBackoff() },
	).withClass(ClassElectionDelayed),
	rule(
		"C300", "start an election",
		"each member promises not to follow a former primary, and reports its WAL position",
		func(f GroupFacts) bool { return f.RecruitingFor == 0 },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonRecruiting.With(f.groupLabel(), f.Group.Epoch, len(f.Members))
			return RecruitAll{why}, why
		},
	).withClass(ClassRecruiting),
	rule(
		"C305", "abort a switchover or restart that cannot elect a primary",
		"the operation would otherwise block every other switchover and restart in the cluster",
		func(f GroupFacts) bool {
			return f.Group.Op.BlocksClients() && !f.HasQuorum && f.RecruitingFor > f.outageLimit()
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonOutage.With(f.nameOperation(), round(f.RecruitingFor), f.Shortfall, f.listRefusals())
			return f.dropOperation(f.Group.Op, why)
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C310", "too few members answered for a safe election",
		"an election among these members could lose an acknowledged commit",
		func(f GroupFacts) bool { return !f.HasQuorum },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("too_few_recruits", len(f.Recruits), len(f.Members), round(f.RecruitingFor),
				f.Shortfall, f.listRefusals(), f.manualFailoverHint())
		},
	).withClass(ClassNoQuorum),
	rule(
		"C320", "waiting briefly for more members to answer", "",
		func(f GroupFacts) bool {
			return len(f.Pending) > 0 && f.QuorumFor < RecruitGrace &&
				(!f.Group.Op.BlocksClients() || f.chooseWinner() == nil)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, because("awaiting_more_recruits", len(f.Recruits), RecruitGrace, len(f.Pending))
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C322", "waiting for a better candidate",
		"a member that is unhealthy or tagged nofailover is elected only if no other can be",
		func(f GroupFacts) bool {
			c := f.chooseWinner()
			return c != nil && f.isLastResort(*c) && c.Node != f.opCandidate() && len(f.Pending) > 0 &&
				f.QuorumFor < HealthyGrace
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("awaiting_healthy_recruit", f.State.Name(f.chooseWinner().Node), HealthyGrace,
				len(f.Pending))
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C326", "waiting for the crashed primary to restart",
		"with on_crash set to stay, the same node remains primary unless it crashes repeatedly",
		func(f GroupFacts) bool { return f.awaitsCrashedPrimary() && !f.isRecruited(f.Group.LastHolder) },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("awaiting_crashed_primary", CrashRestartWait, f.lastHolderName(),
				f.listRefusals())
		},
	).withClass(ClassElectionDelayed),
	// This rule makes a clean stop and start of the primary a restart instead of a failover. See decision 3.
	rule(
		"C327", "waiting for the primary to restart after a clean shutdown",
		"only the last primary has the contents of the unlogged tables",
		func(f GroupFacts) bool { return f.lastPrimaryIsRestarting() && !f.isRecruited(f.Group.LastHolder) },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("awaiting_restarting_primary", f.lastHolderName(), RestartGrace,
				f.listRefusals())
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C328", "waiting for the requested candidate", "a server that was asked to restart needs time to start",
		func(f GroupFacts) bool { return f.awaitsRequestedCandidate() && f.RecruitingFor <= f.candidateGrace() },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("awaiting_candidate", f.candidateGrace(), f.State.Name(f.opCandidate()),
				f.listRefusals())
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C330", "the requested candidate cannot be elected", "",
		GroupFacts.awaitsRequestedCandidate,
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonCandidateBehind.With(
				f.State.Name(f.opCandidate()), f.State.Name(f.Ranked[0].Node), f.listRefusals())
			if !f.isRecruited(f.opCandidate()) {
				why = fsm.ReasonCandidateSilent.With(f.State.Name(f.opCandidate()), f.listRefusals())
			}
			return f.dropOperation(f.Group.Op, why)
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C335", "automatic_failover is off: waiting for the last primary", "no other member is promoted automatically",
		func(f GroupFacts) bool { return f.isFailoverOff() && f.chooseWinner() == nil },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("awaiting_last_primary", f.lastHolderName(), f.listRefusals())
		},
	).withClass(ClassElectionDelayed),
	rule(
		"C340", "no member can become primary", "",
		func(f GroupFacts) bool { return f.chooseWinner() == nil },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return RecruitAll{}, because("no_electable_recruit", len(f.Recruits), f.listRefusals(),
				f.manualFailoverHint())
		},
	).withClass(ClassNoCandidate),
	sitePointRule,
	rule(
		"C400", "elect a primary", "enough members have answered, and the best candidate receives the lease",
		always,
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			w := *f.chooseWinner()
			p := InitialSyncSet(f.Group, f.listFollowers(w), f.State.SyncCandidates(f.Group.ID, w.Node))
			if f.Group.Op.BlocksClients() {
				p = f.syncSetAfterSwitchover(w.Node)
			}
			why := fsm.ReasonElected.With(f.State.Name(w.Node),
				w.LSN, w.Timeline, f.explainWinner(w), len(f.Recruits), p.K, len(p.S))
			return GrantLease{w, p, why}, why
		},
	),
}

// failoverBackoff returns the least time between the group's last failover and its next one. This is the only limit on
// flapping. It starts at one second, and doubles with each repeated failover up to maxBackoff.
func (f GroupFacts) failoverBackoff() time.Duration {
	const maxDoublings = 4
	return min(time.Second<<min(f.Group.RepeatedFailovers, maxDoublings), maxBackoff)
}

// isBackingOff reports whether it is too early for the group's next automatic failover.
func (f GroupFacts) isBackingOff() bool {
	return f.SinceFailover > 0 && f.SinceFailover < f.failoverBackoff()
}

func (f GroupFacts) explainBackoff() fsm.Reason {
	return because("failover_backoff", round(f.SinceFailover), f.failoverBackoff())
}

// chooseInitialiser returns the node that should run initdb for a new group. A node that was chosen earlier stays
// chosen until it has been unreachable for reclaimAfter. Then the oldest live member is chosen. The result is empty if
// no member qualifies yet.
func (f GroupFacts) chooseInitialiser() fsm.NodeID {
	silent, seen := f.SinceKeepalive[f.Group.ClaimedBy]
	if !seen {
		silent = f.LeadingFor
	}
	if _, member := f.State.Nodes[f.Group.ClaimedBy]; member && silent < reclaimAfter {
		return f.Group.ClaimedBy
	}
	for _, n := range f.Members {
		switch _, seen := f.SinceKeepalive[n.ID]; {
		case n.Postgres == "" || n.Site != f.State.Cluster.Sites.Active:
		case f.isAlive(n.ID):
			return n.ID
		case !seen && f.LeadingFor < firstHostWait:
			return "" // The oldest member should initialise the group, and may still be starting.
		}
	}
	return ""
}
