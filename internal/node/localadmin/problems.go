package localadmin

import (
	"context"
	"time"

	"matriarch/internal/poll"
	"matriarch/internal/view"
)

// TrackProblems records when each problem begins, even if no client asks for the status, until ctx ends. Every voter
// does so, because it may become the Raft leader.
func (n *DatabaseNode) TrackProblems(ctx context.Context) error {
	var onsets view.ProblemTracker
	for poll.Sleep(ctx, time.Second) {
		var began map[string]time.Time
		if st := n.Status(ctx); st.Raft.Suffrage[st.Node] == "voter" {
			began = onsets.Observe(st)
		}
		n.problemStarts.Store(&began)
	}
	return nil
}
