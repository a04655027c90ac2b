package agent

import (
	"context"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/transport/rpc"
)

// Reinit is the RPC that makes a standby start to replace its data directory with a new clone.
var Reinit = rpc.Declare(rpc.Call[ReinitRequest, rpc.None]{
	Name: "reinit", Timeout: 20 * time.Second, WrapError: rpc.NameNode,
	Purpose: "clone a standby again", Allowed: rpc.OperatorLevel, Audit: fsm.AuditReinit, AuditNamesNode: true,
})

// Pledge asks a member to promise that it will not become primary for a limited time. A primary calls it in order to
// stay up while there is no Raft leader (failsafe mode).
var Pledge = rpc.Declare(rpc.Call[decide.PledgeRequest, rpc.None]{
	Name: "pledge", Purpose: "promise not to elect another primary in failsafe mode", Allowed: rpc.DatabaseNode,
})

// RenewReadLease asks a standby to let its primary answer queries for some more seconds. A primary calls it while the
// Raft leader does not answer.
var RenewReadLease = rpc.Declare(rpc.Call[decide.ReadLeaseRequest, rpc.None]{
	Name: "renew_read_lease", Timeout: decide.MinReadLeaseTTL,
	Purpose: "confirm that the caller is still the primary", Allowed: rpc.DatabaseNode,
})

// SummarizeWAL asks a member which WAL it has.
var SummarizeWAL = rpc.Declare(rpc.Call[rpc.None, decide.WALSummary]{
	Name: "summarize_wal", Timeout: 3 * time.Second, Purpose: "describe the node's WAL", Allowed: rpc.DatabaseNode,
})

// CollectWALSummaries asks the members of a group where their WAL ends. It asks the next primary last, because that
// server may still be writing. A member that does not answer is left out of the result and passed to onError, which may
// be called concurrently.
func CollectWALSummaries(
	ctx context.Context, sender rpc.Sender, s *fsm.State, group fsm.GroupID, next fsm.NodeID,
	onError func(fsm.Node, error),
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
	var others sync.WaitGroup
	for _, member := range s.Members(group) {
		if member.ID != next {
			others.Go(func() { ask(member) })
		}
	}
	others.Wait()
	ask(s.Nodes[next])
	return summaries
}
