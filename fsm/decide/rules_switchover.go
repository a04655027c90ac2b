package decide

import (
	"time"

	"matriarch/fsm"
)

// Work is the leader's progress in the present phase of a switchover or restart.
type Work struct {
	Phase      fsm.OperationPhase
	Elapsed    time.Duration // Elapsed counts from when this leader first saw the phase.
	Busy       bool          // The phase's work is running.
	Ready      bool          // The phase's work has succeeded.
	Refusal    fsm.Reason    // Refusal says why the phase's work has failed.
	Candidate  fsm.NodeID    // Candidate is the result of the check.
	Paused     time.Duration // Paused is how long clients have waited.
	Terminated []fsm.Reason  // Ended lists the transactions that were terminated because they blocked the pause.
}

const (
	// checkLimit leaves time for two checkpoints of busy servers.
	checkLimit = 2 * time.Minute
	// demoteLimit is longer than the holder takes to stop, ending walsenders and backends on the way.
	demoteLimit = 15 * time.Second
	// RestartCheckpointLimit is the extra time for the shutdown checkpoint of a restart, which is the only checkpoint
	// that writes the dirty pages of unlogged tables. The sentinel ends any fast shutdown after 30 s.
	RestartCheckpointLimit = 24 * time.Second
	// MaxScheduleDelay is how long after its time planned work may still begin.
	MaxScheduleDelay = 10 * time.Minute
	// CandidateOnlyPeriod is how long a planned election asks its candidate only.
	CandidateOnlyPeriod = time.Second
	// RestartGrace is how long a restarting primary whose agent is alive may take before another member takes over. A
	// server with much memory starts slowly.
	RestartGrace = 15 * time.Second
)

// plannedRules lead a switchover or a restart through its phases. Only the phases check and pause can be rolled back.
var plannedRules = []ClusterRule{
	rule(
		"C145", "too late for planned work", "operators no longer expect it",
		func(f GroupFacts) bool { return f.Due && f.Group.Scheduled != nil && f.Overdue > MaxScheduleDelay },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonOverdue.With(f.Overdue.Round(time.Second))
			return f.dropOperation(f.Group.Scheduled, why)
		},
	),
	rule(
		"C150", "begin planned work", "one group after the other: only one at a time may make clients wait",
		func(f GroupFacts) bool {
			return f.Due && f.Group.Scheduled != nil && f.Group.Op == nil && isNextScheduled(f.State, f.Group)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			p := f.Group.Scheduled
			return MoveOperation{ID: p.ID, To: fsm.Check}, because("operation_due", p.Kind, p.By)
		},
	),
	rule(
		"C160", "planned work refused", "nothing has changed yet: clients go on with the primary they have",
		func(f GroupFacts) bool {
			return f.canRollBack() && (!f.Work.Refusal.IsZero() || f.Work.Elapsed > phaseLimit(f.Group.Op))
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			op := f.Group.Op
			why := f.Work.Refusal.Or(fsm.ReasonPhaseTimeout.With(op.Phase, phaseLimit(op)))
			return f.dropOperation(f.Group.Op, why)
		},
	),
	rule(
		"C162", "the candidate left the synchronous set",
		"it may lack commits by now, and the primary has not stopped yet",
		func(f GroupFacts) bool {
			op := f.Group.Op
			return f.canRollBack() && op.Kind == fsm.Switchover && op.Phase == fsm.Pause && f.Group.Mode != fsm.Off &&
				!f.Group.Sync.Target().Has(op.To)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonCandidateLeft.With(f.State.Name(f.Group.Op.To))
			return f.dropOperation(f.Group.Op, why)
		},
	),
	rule(
		"C165", "check or pause", "choose and check the candidate, and make clients wait instead of fail",
		func(f GroupFacts) bool { return f.canRollBack() && !f.Work.Ready },
		GroupFacts.startPhaseWork,
	),
	rule(
		"C170", "next phase", "",
		GroupFacts.canRollBack,
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			op := f.Group.Op
			next := map[fsm.OperationPhase]fsm.OperationPhase{fsm.Check: fsm.Pause, fsm.Pause: fsm.Demote}[op.Phase]
			return MoveOperation{ID: op.ID, From: op.Phase, To: next, Node: f.Work.Candidate},
				because("phase_done", f.nameOperation(), op.Phase, round(f.Work.Elapsed))
		},
	),
	rule(
		"C180", "the holder does not stop", "it is too late to roll back: the group fails over",
		func(f GroupFacts) bool {
			return f.Group.HasHolder() && f.Group.Op.IsDemoting(f.Group.Epoch) && f.Work.Elapsed > demoteLimitFor(f.Group.Op)
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := fsm.ReasonHolderNotStopping.With(f.holderName(), f.Group.Op.Kind, round(f.Work.Elapsed))
			return RevokeLease{Epoch: f.Group.Epoch, Reason: why}, why
		},
	),
	rule(
		"C190", "change of primary under way", "",
		func(f GroupFacts) bool {
			return f.Group.HasHolder() && f.Group.Op.BlocksClients() && f.Group.Op.Phase != fsm.Resume
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) { return nil, f.explainPhase() },
	),
	rule(
		"C195", "resume clients", "update pg_dist_node first, then resume waiting clients",
		func(f GroupFacts) bool {
			return f.Group.Op.BlocksClients() && f.Group.Op.Phase == fsm.Resume && !f.Work.Ready &&
				f.Work.Refusal.IsZero()
		},
		GroupFacts.startPhaseWork,
	),
	rule(
		"C198", "planned work done", "",
		func(f GroupFacts) bool { return f.Group.Op.BlocksClients() && f.Group.Op.Phase == fsm.Resume },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			why := f.explainSuccess()
			return MoveOperation{ID: f.Group.Op.ID, From: fsm.Resume, Reason: why}, why
		},
	),
}

// isNextScheduled reports whether no group pauses clients, and g's scheduled operation is the earliest. The
// lower group number wins a tie.
func isNextScheduled(s *fsm.State, g fsm.Group) bool {
	for id, o := range s.Groups {
		p, mine := o.Scheduled, g.Scheduled
		if id != g.ID && p != nil && (p.Due.Before(mine.Due) || p.Due.Equal(mine.Due) && id < g.ID) {
			return false
		}
	}
	return !anyGroupPausesClients(s)
}

func (f GroupFacts) canRollBack() bool {
	return f.Group.Op.BlocksClients() && !f.Group.Op.IsIrreversible()
}

// phaseLimit returns how long a phase before the demotion may take. The check also gets the time that the operator
// has allowed for shard moves to finish.
func phaseLimit(op *fsm.Operation) time.Duration {
	if op.Phase == fsm.Check {
		return checkLimit + op.WaitMoves
	}
	return checkLimit
}

// demoteLimitFor leaves a restart the time for its shutdown checkpoint.
func demoteLimitFor(op *fsm.Operation) time.Duration {
	if op.Kind == fsm.Restart {
		return demoteLimit + RestartCheckpointLimit
	}
	return demoteLimit
}

// startPhaseWork starts the work of the operation's phase, unless that work is running.
func (f GroupFacts) startPhaseWork() (ClusterAction, fsm.Reason) {
	if f.Work.Busy {
		return nil, f.explainPhase()
	}
	return StartWork{f.Group.Op.Phase}, f.explainPhase()
}

func (f GroupFacts) explainPhase() fsm.Reason {
	op := f.Group.Op
	return because("phase_running", f.nameOperation(), op.Phase, round(f.Work.Elapsed))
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
	parts := []any{fsm.ReasonSwitchedOver.With(f.Group.ID, from, f.nameCandidate(), pause)}
	if f.Group.Op.Kind == fsm.Restart {
		parts[0] = fsm.ReasonRestarted.With(from, f.Group.ID, pause)
	}
	if len(f.Work.Terminated) > 0 {
		parts = append(parts, fsm.ReasonBlockersEnded.With(listTerminated(f.Work.Terminated)))
	}
	if !f.Work.Refusal.IsZero() {
		parts = append(parts, fsm.ReasonMetadataPending.With(f.Work.Refusal))
	}
	return fsm.ReasonList.With(parts...)
}

// maxListedTransactions is the number of terminated transactions that fit into a stored reason.
const maxListedTransactions = 8

// listTerminated names the first terminated transactions, and counts the others.
func listTerminated(ended []fsm.Reason) fsm.Reason {
	list := ended[0]
	for i, next := range ended[1:] {
		if i+1 == maxListedTransactions {
			return fsm.ReasonAndMore.With(list, len(ended)-maxListedTransactions)
		}
		list = fsm.ReasonPair.With(list, next)
	}
	return list
}

// syncSetAfterSwitchover returns the synchronous set after a switchover or restart. It has the members of the previous set, and
// the former holder, which stopped cleanly at the winner's position and is starting again.
func (f GroupFacts) syncSetAfterSwitchover(winner fsm.NodeID) fsm.SyncSet {
	var out []fsm.NodeID
	for _, n := range f.Members {
		was := n.ID == f.Group.Op.From || (f.Group.Shutdown != nil && len(f.Group.Shutdown.SyncSets) > 0 &&
			f.Group.Shutdown.SyncSets[len(f.Group.Shutdown.SyncSets)-1].Has(n.ID))
		if was && n.ID != winner && !n.Tags.NoSync {
			out = append(out, n.ID)
		}
	}
	return InitialSyncSet(f.Group, out, syncCandidates(f.Members, winner))
}
