package handlers

import (
	"context"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

// trackInterval is the precision of a problem's start time. It must be well below the gap of 5 s after which
// view.ProblemTracker forgets all start times.
const trackInterval = 3 * time.Second

// TrackProblems records when each problem in the node's status first appears, until ctx ends. It does so even if no
// client asks for the status. Every Raft voter tracks the problems, because any voter may become the leader.
func (n *DatabaseNode) TrackProblems(ctx context.Context) error {
	var tracker view.ProblemTracker
	for poll.Tick(ctx, trackInterval) {
		var began map[string]time.Time
		if n.Env.Consensus.Status().Suffrage[n.Env.Self.NodeID] == fsm.Voter {
			began = tracker.Observe(n.Status(ctx))
		}
		n.problemStarts.Store(&began)
	}
	return nil
}
