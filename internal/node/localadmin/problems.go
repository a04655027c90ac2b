package localadmin

import (
	"context"
	"time"

	"matriarch/internal/poll"
	"matriarch/internal/view"
)

// TrackProblems records when each problem in the node's status first appears, until ctx ends. It does so even if no
// client asks for the status. Every Raft voter tracks the problems, because any voter may become the leader.
func (n *DatabaseNode) TrackProblems(ctx context.Context) error {
	var tracker view.ProblemTracker
	for poll.Sleep(ctx, time.Second) {
		var began map[string]time.Time
		if st := n.Status(ctx); st.Raft.Suffrage[st.Node] == "voter" {
			began = tracker.Observe(st)
		}
		n.problemStarts.Store(&began)
	}
	return nil
}
