package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/seeded"
)

// mutation describes the removal of one safety rule, and a schedule of faults that must then cause a failure. Except
// for shrinkToLaggingStandby and loseSuccessorAfterGrant, the schedules occur too rarely in TestSeeds. Each schedule
// derives its timing from the seed.
type mutation struct {
	rule      rule
	removal   string
	sizes     []int
	configure func(w *World)
	schedule  func(s *scenario) string
	// Seeds 1 to this number are tried. Which of them fail changes with the code.
	seeds uint64
}

var mutations = []mutation{
	{
		rule:     ruleBarrier,
		removal:  "a new leader uses the state from before its term",
		sizes:    []int{3},
		schedule: (*scenario).loseLeaderDuringInitDB,
		seeds:    8,
	},
	{
		rule:      ruleFullTTL,
		removal:   "all leases expire when a Raft term begins",
		sizes:     []int{3},
		configure: slowFencing,
		schedule:  (*scenario).isolatePrimaryAndKillLeader,
		seeds:     8,
	},
	{
		rule:      ruleEpoch,
		removal:   "a Release ends whichever epoch is current when it arrives",
		sizes:     []int{3, 2},
		configure: slowFencing,
		schedule:  (*scenario).deliverLateRelease,
		seeds:     40,
	},
	{
		rule:     ruleInstance,
		removal:  "keepalives from any sentinel of a node renew its lease",
		sizes:    []int{3},
		schedule: (*scenario).renewFromSecondSentinel,
		seeds:    1,
	},
	{
		rule:      ruleRevoke,
		removal:   "a revoked lease is renewed, and the primary ignores the revocation",
		sizes:     []int{3},
		configure: slowFencing,
		schedule:  (*scenario).requestFailover,
		seeds:     8,
	},
	{
		rule:     ruleJoint,
		removal:  "elections use only the newest synchronous set of an epoch",
		sizes:    []int{3, 2},
		schedule: (*scenario).shrinkToLaggingStandby,
		seeds:    8,
	},
	{
		rule:     ruleJointEnd,
		removal:  "a new synchronous set is confirmed immediately",
		sizes:    []int{3, 2},
		schedule: (*scenario).shrinkToLaggingStandby,
		seeds:    8,
	},
	{
		rule:     ruleGrantJoint,
		removal:  "elections ignore the synchronous sets from before the last grant",
		sizes:    []int{3, 2},
		schedule: (*scenario).loseSuccessorAfterGrant,
		seeds:    8,
	},
	{
		rule:      rulePromise,
		removal:   "a standby in an election restarts its walreceiver, unless it is granted the lease",
		sizes:     []int{3, 2},
		configure: stoppedClocks,
		schedule:  (*scenario).thawFormerPrimary,
		seeds:     8,
	},
	{
		rule:      ruleCredential,
		removal:   "a standby in an election retains the credentials of older epochs",
		sizes:     []int{3, 2},
		configure: stoppedClocks,
		schedule:  (*scenario).thawFormerPrimary,
		seeds:     8,
	},
	{
		rule:      ruleTimeline,
		removal:   "a timeline is identified by its number alone",
		sizes:     []int{4, 1},
		configure: twoSyncStandbys,
		schedule:  (*scenario).reuseTimelineNumber,
		seeds:     8,
	},
	{
		rule:      ruleFirstCommit,
		removal:   "a primary accepts clients as soon as it is promoted",
		sizes:     []int{4, 1},
		configure: twoSyncStandbys,
		schedule:  (*scenario).readBeforeReplication,
		seeds:     8,
	},
	{
		rule:      ruleMargin,
		removal:   "the sentinel's deadline has no safety margin",
		sizes:     []int{3},
		configure: slowFencing,
		schedule:  (*scenario).suspendPrimaryAgent,
		seeds:     8,
	},
	{
		rule:     ruleUnhealthy,
		removal:  "an unhealthy primary retains its lease",
		sizes:    []int{3},
		schedule: (*scenario).hangPrimaryDisk,
		seeds:    1,
	},
	{
		rule:      ruleSyncActive,
		removal:   "a synchronous set is confirmed before backends wait for it",
		sizes:     []int{3, 2},
		configure: busyCheckpointer,
		schedule:  (*scenario).rejoinDuringCheckpoint,
		seeds:     8,
	},
	{
		rule:     ruleFresh,
		removal:  "a restarted agent acts on an outdated state",
		sizes:    []int{3, 2},
		schedule: (*scenario).restartWithStaleState,
		seeds:    8,
	},
	{
		rule:     ruleReplayEnd,
		removal:  "the winner of an election promotes wherever its replay ended",
		sizes:    []int{3, 2},
		schedule: (*scenario).divergeDuringReplay,
		seeds:    8,
	},
	{
		rule:     ruleAge,
		removal:  "an older copy of a data directory counts as the original",
		sizes:    []int{3, 2},
		schedule: (*scenario).restoreOlderDataDir,
		seeds:    8,
	},
	{
		rule:      ruleVisibleReads,
		removal:   "elections after a clean shutdown ignore unacknowledged commits that clients have read",
		sizes:     []int{4, 1},
		configure: twoSyncStandbys,
		schedule:  (*scenario).readAfterCleanShutdown,
		seeds:     8,
	},
	{
		rule:     ruleRaftLog,
		removal:  "a voter trusts any Raft log that it finds",
		sizes:    []int{3},
		schedule: (*scenario).voteWithoutLog,
		seeds:    8,
	},
	{
		rule:     ruleOverride,
		removal:  "an overridden synchronous_standby_names is restored, but the recorded set still counts",
		sizes:    []int{3, 2},
		schedule: (*scenario).overriddenThenLost,
		seeds:    8,
	},
	{
		rule:      ruleResumeDeadline,
		removal:   "maintenance mode ends before the primary has a deadline",
		sizes:     []int{3},
		configure: slowFencing,
		schedule:  (*scenario).suspendAgentAfterMaintenance,
		seeds:     8,
	},
	{
		rule:      ruleManualRestart,
		removal:   "the synchronous set from before maintenance mode still counts afterwards",
		sizes:     []int{3, 2},
		configure: busyCheckpointer,
		schedule:  (*scenario).restartPrimaryManually,
		seeds:     8,
	},
	{
		rule:     ruleDamagedWAL,
		removal:  "a standby with damaged WAL reports the end of its readable WAL",
		sizes:    []int{3, 2},
		schedule: (*scenario).damageOnlyCurrentStandby,
		seeds:    8,
	},
	{
		rule:     ruleFlushed,
		removal:  "a copy of a machine counts as the original",
		sizes:    []int{3, 2},
		schedule: (*scenario).rollBackOnlySyncStandby,
		seeds:    8,
	},
	{
		rule:     ruleUnknownWAL,
		removal:  "a member that does not answer counts as having no WAL",
		sizes:    []int{3},
		schedule: (*scenario).endWithSilentPrimary,
		seeds:    8,
	},
	{
		rule:      ruleHostCopy,
		removal:   "a copy of the primary's host counts as the last primary before the lease has ended",
		sizes:     []int{3, 2},
		configure: earlyFailoverWithDefaultTTL,
		schedule:  (*scenario).bootCopyOfPrimary,
		seeds:     8,
	},
	{
		rule:      ruleSuspension,
		removal:   "a primary answers queries after its read lease has ended",
		sizes:     []int{3},
		configure: eagerReaders,
		schedule:  (*scenario).cutPrimaryOffFromNodes,
		seeds:     8,
	},
	{
		rule:      ruleReadLeaseWait,
		removal:   "the next primary is elected while the former one has a read lease",
		sizes:     []int{3},
		configure: eagerReaders,
		schedule:  (*scenario).revokeAndCutOffPrimary,
		seeds:     8,
	},
}

// slowFencing makes fencing as slow as is permitted, and promotion immediate.
func slowFencing(w *World) {
	w.ignoreQuitRate, w.instantPromotion, w.minFenceDelay = 1, true, w.maxFenceDelay
}

// stoppedClocks lets a machine's clocks stop, so that its server accepts writes after its lease has expired.
func stoppedClocks(w *World) { w.clocksMayStop, w.earlyFailover, w.staleReceiverRate = true, true, 1 }

func twoSyncStandbys(w *World) { w.syncCount = 2 }

// busyCheckpointer simulates a checkpoint that is always in progress, which delays reloads.
func busyCheckpointer(w *World) { w.checkpointerDelay = 7 * time.Second }

// TestMutations checks that each safety rule is needed: its schedule must fail without the rule and pass with it.
func TestMutations(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: takes as long as fifty seeds")
	}
	for _, m := range mutations {
		t.Run(string(m.rule), func(t *testing.T) {
			replayable.Run(t, func() { m.checkRuleIsNeeded(t) })
		})
	}
}

func (m mutation) checkRuleIsNeeded(t *testing.T) {
	for seed := uint64(1); seed <= m.seeds; seed++ {
		why := m.run(t, seed, m.rule)
		t.Logf("seed %d without %q (%s): %s", seed, m.rule, m.removal, why)
		if why == "" {
			continue
		}
		if why := m.run(t, seed, ""); why != "" {
			t.Errorf("seed %d also fails with the rule in place: %s", seed, why)
		}
		return
	}
	t.Errorf("no seed failed without the rule: %s", m.removal)
}

// run runs the schedule in a synctest bubble and returns the failure, or "" if there is none.
func (m mutation) run(t *testing.T, seed uint64, without rule) (why string) {
	dir := scratchDir(t)
	seeded.Bubble(t, seed, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		w, err := newWorld(ctx, seed, dir)
		require.NoError(t, err)
		w.defaultConfig, w.removedRule = true, without
		if m.configure != nil {
			m.configure(w)
		}
		why = w.runMutation(ctx, cancel, m)
		if wantsTrace() || why != "" && without == "" {
			logTrace(t, w)
		}
	})
	return why
}

func (w *World) runMutation(ctx context.Context, cancel context.CancelFunc, m mutation) (why string) {
	defer func() {
		w.stop(cancel)
		if v := w.firstViolation(); v != "" {
			why = v
		}
	}()
	if err := w.createCluster(ctx, m.sizes); err != nil {
		return err.Error()
	}
	if why := w.converge(len(m.sizes), 60*time.Second); why != "" {
		return "bootstrap: " + why
	}
	s := &scenario{
		nemesis: newNemesis(ctx, w),
		clients: w.startClients(ctx, len(m.sizes)),
	}
	if why := s.assignRoles(); why != "" {
		return why
	}
	why = m.schedule(s)
	s.pending.Wait()
	if why != "" || w.firstViolation() != "" {
		return why
	}
	if why := w.converge(len(w.groups), 150*time.Second); why != "" {
		return "the cluster did not converge: " + why
	}
	if why := w.awaitClientSuccess(s.clients); why != "" {
		return why
	}
	return w.checkFinalState()
}

// assignRoles waits until all machines are voters and the Raft leader is not on the primary's machine. It then sets
// s.primary and s.candidate.
func (s *scenario) assignRoles() string {
	for end := time.Now().Add(4 * time.Minute); time.Now().Before(end); {
		_ = sleep(s.ctx, 500*time.Millisecond)
		l := s.w.leader()
		voters := 0
		for _, suffrage := range l.agent.node.Status().Suffrage {
			if suffrage == "voter" {
				voters++
			}
		}
		s.primary, _ = s.primaryAndStandbys(0)
		if s.primary != nil && l != s.primary && voters == len(s.w.machines) {
			_, standbys := s.primaryAndStandbys(0)
			s.candidate = standbys[0]
			s.w.logf("the primary is %s, the Raft leader is %s", s.primary.name, l.name)
			return ""
		}
	}
	return "not all nodes became voters, or the Raft leader stayed on the primary's machine"
}

// TestMutationsCoverTheRules checks that no mutation is removed from the list.
func TestMutationsCoverTheRules(t *testing.T) {
	want := []rule{
		ruleBarrier, ruleFullTTL, ruleEpoch, ruleInstance, ruleRevoke, ruleJoint, ruleJointEnd, ruleGrantJoint,
		rulePromise, ruleCredential, ruleTimeline, ruleFirstCommit, ruleMargin, ruleUnhealthy, ruleSyncActive,
		ruleFresh, ruleReplayEnd, ruleAge, ruleVisibleReads,
	}
	for i, r := range want {
		if i >= len(mutations) || mutations[i].rule != r {
			t.Errorf("no mutation removes %q", r)
		}
	}
}
