package peer

import (
	"context"
	"sync"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/transport/rpc"
)

// CollectWALSummaries asks the members of a group where their WAL ends, for decide.CheckMaintenanceEnd. It asks the
// next primary last, because that server may still be writing. A member that does not answer is left out of the result
// and passed to onError, which may be called concurrently.
func CollectWALSummaries(
	ctx context.Context, sender rpc.Sender, s *fsm.State, end fsm.MaintenanceSet, onError func(fsm.Node, error),
) map[fsm.NodeID]decide.WALSummary {
	var mu sync.Mutex
	summaries := map[fsm.NodeID]decide.WALSummary{}
	ask := func(member fsm.Node) {
		summary, err := SummarizeWAL.Send(ctx, sender, member, rpc.None{})
		if err != nil {
			onError(member, err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		summaries[member.ID] = summary
	}
	next := end.NextPrimary(s.Groups[end.Group])
	var others sync.WaitGroup
	for _, member := range s.Members(end.Group) {
		if member.ID != next {
			others.Go(func() { ask(member) })
		}
	}
	others.Wait()
	ask(s.Nodes[next])
	return summaries
}
