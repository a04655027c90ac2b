package localadmin

import (
	"context"
	"time"

	"matriarch/internal/view"
)

// TrackOnsets notes when troubles begin, whether or not anybody looks. Every voter does, since it may be the next leader.
func (n *DatabaseNode) TrackOnsets(ctx context.Context) error {
	var onsets view.Onsets
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		var began map[string]time.Time
		if st := n.Status(ctx); st.Raft.Suffrage[st.Node] == "voter" {
			began = onsets.See(st)
		}
		n.onsets.Store(&began)
	}
}
