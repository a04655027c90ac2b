package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/internal/util/poll"
)

// heartbeatInterval returns the longest time between two messages to a voter. The rest of the leader lease allows for
// one retransmission by TCP (200 ms) on a link with a round trip of 100 ms.
func heartbeatInterval(leaderLease time.Duration) time.Duration { return leaderLease * 2 / 5 }

// heartbeatPacer delays the leader's heartbeats to voters. The library sends one every 50 to 100 ms, even right after
// another message. These heartbeats would be the largest cost of an idle cluster.
type heartbeatPacer struct {
	interval time.Duration // the longest time between two messages to a voter; 0 disables pacing
	sentAt   sync.Map      // by raft.ServerID: when the last message that the peer accepted was sent
	// leadsIn reports whether this node is the Raft leader in the given term.
	leadsIn func(term uint64) bool
}

// recordAccepted notes that a peer has accepted a message. Such a message has the effect of a heartbeat: it restarts
// the peer's election timeout, and counts for the leader lease.
func (p *heartbeatPacer) recordAccepted(id raft.ServerID, sentAt time.Time) {
	p.sentAt.Store(id, sentAt)
}

// awaitTurn waits until a voter needs a heartbeat, or until ctx ends. It returns errLeadershipEnded if the leadership
// of the given term has ended during the wait, because the heartbeat would then only delay the next election.
func (p *heartbeatPacer) awaitTurn(ctx context.Context, id raft.ServerID, term uint64) error {
	for {
		sentAt, ok := p.sentAt.Load(id)
		if !ok {
			return nil
		}
		delay := untilRoundedDown(sentAt.(time.Time).Add(p.interval), p.interval)
		if delay <= 0 || !poll.Sleep(ctx, delay) {
			return nil
		}
		if !p.leadsIn(term) {
			return errLeadershipEnded
		}
	}
}

// untilRoundedDown returns the time until latest, rounded down to a multiple of step. Messages that are due at
// similar times are thus sent together, and the leader wakes up only once for them.
func untilRoundedDown(latest time.Time, step time.Duration) time.Duration {
	return time.Until(latest) - latest.Sub(latest.Truncate(step))
}
