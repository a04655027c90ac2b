package decide

import (
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Work is the Raft leader's progress in the current phase of a switchover or restart.
type Work struct {
	Phase      fsm.OperationPhase
	Elapsed    time.Duration // Elapsed counts from when this leader first saw the phase.
	Busy       bool          // The phase's work is running.
	Ready      bool          // The phase's work has succeeded.
	Refusal    fsm.Reason    // Refusal says why the phase's work has failed.
	NotOpen    fsm.Reason    // NotOpen says why the new primary has not confirmed that it accepts clients.
	Candidate  fsm.NodeID    // Candidate is the member that the Check phase has chosen.
	Paused     time.Duration // Paused is how long clients have waited.
	Terminated []fsm.Reason  // Terminated lists the transactions that were ended because they blocked the pause.
}

const (
	// pausePhaseLimit is the timeout of the Pause phase of a switchover or restart. The Check phase has none, because
	// no client waits for it. Its work fails when it makes no progress.
	pausePhaseLimit = 2 * time.Minute
	// maxCandidateReplay is how long the election of a switchover or restart waits for a candidate that is alive.
	maxCandidateReplay = 2 * time.Minute
	// demoteLimit is how long a primary may take to shut down for a switchover before its lease is revoked, apart
	// from its checkpoint. It leaves the agent time to terminate walsenders and backends that delay the shutdown.
	demoteLimit = 15 * time.Second
	// SwitchoverCheckpointLimit is the extra time for a shutdown checkpoint that has begun. With it, clients still wait
	// less than MaxPause, and the former primary needs no rewind.
	SwitchoverCheckpointLimit = 10 * time.Second
	// RestartCheckpointLimit is the extra time for the shutdown checkpoint of a restart, which is the only checkpoint
	// that writes the dirty pages of unlogged tables.
	RestartCheckpointLimit = 24 * time.Second
	// MaxScheduleDelay is how long after its scheduled time a switchover or restart may still begin.
	MaxScheduleDelay = 10 * time.Minute
	// CandidateOnlyPeriod is how long the election in a switchover or restart queries only the chosen candidate, before
	// it also queries the other members.
	CandidateOnlyPeriod = time.Second
	// RestartGrace is how long a restarting primary whose agent is alive may take before another member takes over. A
	// server with much memory starts slowly.
	RestartGrace = 15 * time.Second
	// MaxPause limits how long a switchover or restart keeps clients waiting once the open transactions have ended. An
	// error is better for clients than an endless wait.
	MaxPause = 20 * time.Second
)

// plannedRules advance a switchover or a restart through its phases. The operation can be rolled back only in the Check
// and Pause phases.
var plannedRules = []ClusterRule{
	{
		ID: "C145", Name: "scheduled switchover or restart is overdue",
		Why:  "operators no longer expect the operation",
		When: func(f GroupFacts) bool { return f.Due && f.Group.Scheduled != nil && f.Overdue > MaxScheduleDelay },
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonOverdue.With(f.Overdue.Round(time.Second))
			return f.dropOperation(f.Group.Scheduled, why)
		},
	},
	{
		ID: "C150", Name: "start a scheduled switchover or restart",
		Why: "only one such operation may pause clients at a time",
		When: func(f GroupFacts) bool {
			return f.Due && f.Group.Scheduled != nil && f.Group.Op == nil && isNextScheduled(f.State, f.Group)
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			p := f.Group.Scheduled
			return MoveOperation{ID: p.ID, To: fsm.Check}, becausef("the %s scheduled by %s is due", p.Kind, p.By)
		},
	},
	{
		ID: "C155", Name: "restart the primary after a false standby",
		Why:  "commits may wait for no standby until PostgreSQL restarts; a refused restart is repeated after 30 s",
		When: GroupFacts.mayRestartAfterFalseStandby,
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return BeginOperation{f.restartAfterFalseStandby()},
				becausef("restarting %s, because it has counted a false synchronous standby", f.holderName())
		},
	},
	{
		ID: "C160", Name: "switchover or restart was refused",
		Why: "nothing has changed yet, so clients keep using the current primary",
		When: func(f GroupFacts) bool {
			return f.canRollBack() &&
				(!f.Work.Refusal.IsZero() || f.Group.Op.Phase == fsm.Pause && f.Work.Elapsed > pausePhaseLimit)
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.Work.Refusal.Or(fsm.ReasonPhaseTimeout.With(fsm.Pause, pausePhaseLimit))
			return f.dropOperation(f.Group.Op, why)
		},
	},
	{
		ID: "C162", Name: "candidate is no longer a synchronous standby",
		Why: "the candidate may be missing commits, and the primary has not stopped yet",
		When: func(f GroupFacts) bool {
			op := f.Group.Op
			return f.canRollBack() && op.Kind == fsm.Switchover && op.Phase == fsm.Pause && f.Group.Mode != fsm.Off &&
				!f.Group.Sync.Target().Has(op.To)
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonCandidateLeft.With(f.State.Name(f.Group.Op.To))
			return f.dropOperation(f.Group.Op, why)
		},
	},
	{
		ID: "C165", Name: "check the candidate, or pause clients",
		Why:  "the candidate is chosen and checked; then clients are paused so that they wait instead of failing",
		When: func(f GroupFacts) bool { return f.canRollBack() && !f.Work.Ready },
		Then: GroupFacts.startPhaseWork,
	},
	{
		ID: "C170", Name: "start the next phase of a switchover or restart",
		When: GroupFacts.canRollBack,
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			op := f.Group.Op
			next := map[fsm.OperationPhase]fsm.OperationPhase{fsm.Check: fsm.Pause, fsm.Pause: fsm.Demote}[op.Phase]
			return MoveOperation{ID: op.ID, From: op.Phase, To: next, Node: f.Work.Candidate},
				becausef("%s: the step \"%s\" completed after %s", f.nameOperation(), op.Phase.Describe(op.Kind),
					formatRounded(f.Work.Elapsed))
		},
	},
	{
		ID: "C180", Name: "primary did not shut down in time",
		Why: "the operation can no longer be rolled back, so it becomes a failover",
		When: func(f GroupFacts) bool {
			return f.Group.HasHolder() && f.Group.Op.IsDemoting(f.Group.Epoch) &&
				f.Work.Elapsed > demoteLimitFor(f.Group.Op)
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonHolderNotStopping.With(f.holderName(), f.Group.Op.Kind, round(f.Work.Elapsed))
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why}, why
		},
	},
	{
		ID: "C190", Name: "switchover or restart in progress",
		When: func(f GroupFacts) bool {
			return f.Group.HasHolder() && f.Group.Op.BlocksClients() && f.Group.Op.Phase != fsm.Resume
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) { return nil, f.explainPhase() },
	},
	{
		ID: "C193", Name: "new primary did not confirm that it accepts clients",
		Why: "the operation must neither report a success nor block other switchovers and restarts",
		When: func(f GroupFacts) bool {
			return f.Group.Op.BlocksClients() && f.Group.Op.Phase == fsm.Resume && !f.Work.NotOpen.IsZero() &&
				f.Work.Elapsed > MaxPause
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.JoinReasons(fsm.ReasonPhaseTimeout.With(fsm.Resume, MaxPause), f.Work.NotOpen)
			return f.dropOperation(f.Group.Op, why)
		},
	},
	{
		ID: "C195", Name: "resume clients",
		Why: "wait until the new primary accepts clients, update pg_dist_node, and then resume waiting clients",
		When: func(f GroupFacts) bool {
			return f.Group.Op.BlocksClients() && f.Group.Op.Phase == fsm.Resume && !f.Work.Ready &&
				f.Work.Refusal.IsZero()
		},
		Then: GroupFacts.startPhaseWork,
	},
	{
		ID: "C198", Name: "switchover or restart completed",
		When: func(f GroupFacts) bool { return f.Group.Op.BlocksClients() && f.Group.Op.Phase == fsm.Resume },
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.explainSuccess()
			return MoveOperation{ID: f.Group.Op.ID, From: fsm.Resume, Reason: why}, why
		},
	},
}

// PauseStep says what the Raft leader does with the clients that an aborted switchover or restart has paused.
type PauseStep int

// These are the steps for the pause of an aborted operation.
const (
	KeepPause   PauseStep = iota // The clients keep waiting, because the group has no primary for them.
	ResumePause                  // The leader writes the new primary's address to pg_dist_node, and ends the pause.
	CancelPause                  // The leader ends the pause, and leaves pg_dist_node unchanged.
)

// PauseAfterAbort decides how long clients keep waiting after their switchover or restart was aborted. The pause began
// in the epoch pausedIn, and has lasted for pausedFor. Any member may be the next primary, including the former one.
func PauseAfterAbort(g fsm.Group, pausedIn fsm.Epoch, pausedFor time.Duration) PauseStep {
	switch {
	case pausedFor > MaxPause:
		return CancelPause
	case !g.IsOpen() || g.Lease.Revoked:
		return KeepPause
	case g.Epoch == pausedIn: // The primary has never stopped.
		return CancelPause
	}
	return ResumePause
}

// isNextScheduled reports whether a group's scheduled switchover or restart is the next to begin. That is so if no
// group has an earlier one, and no operation is pausing clients. The lower group number wins a tie.
func isNextScheduled(s *fsm.State, g fsm.Group) bool {
	for id, o := range s.Groups {
		p, scheduled := o.Scheduled, g.Scheduled
		if id != g.ID && p != nil && (p.Due.Before(scheduled.Due) || p.Due.Equal(scheduled.Due) && id < g.ID) {
			return false
		}
	}
	return !s.PausesClients()
}

// restartAfterFalseStandby returns the operation that makes commits wait for the standbys again.
func (f GroupFacts) restartAfterFalseStandby() fsm.Operation {
	return fsm.Operation{
		ID: fmt.Sprintf("false-standby-%d-%s", f.Group.ID, f.Group.Epoch), Kind: fsm.Restart,
		By: fsm.Author{Kind: fsm.AuthorMatriarch, Comment: "a client has acted as a synchronous standby"},
	}
}

// mayRestartAfterFalseStandby reports whether the primary needs that operation, and whether it can begin now.
func (f GroupFacts) mayRestartAfterFalseStandby() bool {
	g := f.Group
	if g.FalseStandby == nil || g.KeepUnhealthy || g.AutoFailoverOff || f.hasOperation() || !f.isAlive(g.Lease.Holder) {
		return false
	}
	restart := f.restartAfterFalseStandby()
	hasJustFailed := g.LastOp != nil && g.LastOp.ID == restart.ID && f.SinceLastOp < fsm.StablePeriod
	return !hasJustFailed && len(f.State.Refusals(fsm.OperationPut{Group: g.ID, Operation: restart})) == 0
}

func (f GroupFacts) canRollBack() bool {
	return f.Group.Op.BlocksClients() && !f.Group.Op.IsIrreversible()
}

// demoteLimitFor returns how long the primary may take to shut down during an operation.
func demoteLimitFor(op *fsm.Operation) time.Duration {
	if op.Kind == fsm.Restart {
		return demoteLimit + RestartCheckpointLimit
	}
	return demoteLimit + SwitchoverCheckpointLimit
}

// startPhaseWork returns the action that starts the work of the operation's current phase. The action is nil if that
// work is already running.
func (f GroupFacts) startPhaseWork() (ClusterAction, fsm.Reason) {
	if f.Work.Busy {
		return nil, f.explainPhase()
	}
	return StartWork{f.Group.Op.Phase}, f.explainPhase()
}

func (f GroupFacts) explainPhase() fsm.Reason {
	op := f.Group.Op
	return becausef("%s: the step \"%s\" has been running for %s", f.nameOperation(), op.Phase.Describe(op.Kind),
		formatRounded(f.Work.Elapsed))
}

func (f GroupFacts) nameOperation() fsm.Reason {
	from := f.State.Name(f.Group.Op.From)
	if f.Group.Op.Kind == fsm.Restart {
		return fsm.ReasonRestart.With(from)
	}
	return fsm.ReasonSwitchover.With(from, f.nameCandidate())
}

func (f GroupFacts) explainSuccess() fsm.Reason {
	var pause fsm.Reason
	if f.Work.Paused > 0 {
		pause = fsm.ReasonWritesPaused.With(f.Work.Paused.Milliseconds())
	}
	from := f.State.Name(f.Group.Op.From)
	parts := []fsm.Reason{fsm.ReasonSwitchedOver.With(f.groupLabel(), from, f.nameCandidate(), coded.AsRemark(pause))}
	if f.Group.Op.Kind == fsm.Restart {
		parts[0] = fsm.ReasonRestarted.With(from, f.groupLabel(), pause)
	}
	if len(f.Work.Terminated) > 0 {
		parts = append(parts, fsm.ReasonBlockersEnded.With(listTerminated(f.Work.Terminated)))
	}
	if !f.Work.Refusal.IsZero() {
		parts = append(parts, fsm.ReasonMetadataPending.With(f.Work.Refusal))
	}
	return fsm.JoinReasons(parts...)
}

// maxListedTransactions is the number of terminated transactions that fit into a stored reason.
const maxListedTransactions = 8

// listTerminated lists, for display, the transactions that were terminated because they blocked the pause of clients.
// It names at most maxListedTransactions and counts the rest. The list must not be empty.
func listTerminated(transactions []fsm.Reason) fsm.Reason {
	list := transactions[0]
	for i, next := range transactions[1:] {
		if i+1 == maxListedTransactions {
			return fsm.ReasonAndMore.With(list, len(transactions)-maxListedTransactions)
		}
		list = fsm.ReasonPair.With(coded.AsFormer(list), next)
	}
	return list
}

// syncSetAfterSwitchover returns the new primary's first synchronous standby set after a switchover or restart. The set
// has the previous set's standbys and the former primary. The former primary needs no rewind, because it stopped
// cleanly at the new primary's WAL position.
func (f GroupFacts) syncSetAfterSwitchover(winner fsm.NodeID) fsm.SyncSet {
	var out []fsm.NodeID
	for _, n := range f.Members {
		was := n.ID == f.Group.Op.From || (f.Group.Shutdown != nil && len(f.Group.Shutdown.SyncSets) > 0 &&
			f.Group.Shutdown.SyncSets[len(f.Group.Shutdown.SyncSets)-1].Has(n.ID))
		if was && n.ID != winner && !f.State.EffectiveTags(n).NoSync {
			out = append(out, n.ID)
		}
	}
	return f.initialSyncSetOf(winner, out)
}
