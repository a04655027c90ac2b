package consensus

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/internal/util/poll"
)

// heartbeatInterval returns the longest time between two messages to a voter. The rest of the leader lease allows for
// one retransmission by TCP (200 ms) on a link with a round trip of 100 ms.
func heartbeatInterval(leaderLease time.Duration) time.Duration { return leaderLease * 2 / 5 }

const (
	// roundOffset places a round of heartbeats just after the keepalives that renew the leases. See scheduleOf.
	roundOffset = observationTime + maxRoundWait
	// maxRoundWait is how long a renewal waits for the next round of heartbeats, instead of causing another one.
	maxRoundWait = 3 * tickWindow
)

// messageTracker records which messages of the leader its peers have accepted, and delays its heartbeats to voters. The
// library sends one every 50 to 100 ms, even right after another message. These heartbeats would be the largest cost of
// an idle cluster.
type messageTracker struct {
	interval time.Duration // the longest time between two messages to a voter; 0 disables pacing
	// leadsIn reports whether this node is the Raft leader in the given term.
	leadsIn func(term uint64) bool
	// skipPause makes the library pass each peer's next heartbeat to the transport without its random pause.
	skipPause func()

	requested poll.Broadcast // see requestHeartbeats

	mu          sync.Mutex
	accepted    map[raft.ServerID]acceptedMessage
	requestedAt time.Time
	roundAt     time.Time // when the last round of periodic heartbeats began
}

// acceptedMessage describes the newest message that a peer has accepted.
type acceptedMessage struct {
	term   uint64
	sentAt time.Time
}

// recordAccepted notes that a peer has accepted a message. Such a message has the effect of a heartbeat: it restarts
// the peer's election timeout, and counts for the leader lease.
func (p *messageTracker) recordAccepted(id raft.ServerID, term uint64, sentAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.accepted == nil {
		p.accepted = map[raft.ServerID]acceptedMessage{}
	}
	if sentAt.After(p.accepted[id].sentAt) { // On a slow disk, entries are answered after later heartbeats.
		p.accepted[id] = acceptedMessage{term, sentAt}
	}
}

func (p *messageTracker) getLastAccepted(id raft.ServerID) acceptedMessage {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.accepted[id]
}

// requestHeartbeats ends the delay of each voter's next heartbeat, unless that is about to end anyway.
func (p *messageTracker) requestHeartbeats() {
	if p.untilRoundAfter(time.Now()) <= maxRoundWait {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requestedAt = time.Now()
	p.requested.Notify()
}

// untilTurn returns the time until a voter needs a heartbeat.
func (p *messageTracker) untilTurn(id raft.ServerID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	sentAt := p.accepted[id].sentAt
	if sentAt.IsZero() || sentAt.Before(p.requestedAt) {
		return 0
	}
	return p.untilRoundAfter(sentAt)
}

// untilRoundAfter returns the time until the first round of heartbeats after the given time.
func (p *messageTracker) untilRoundAfter(at time.Time) time.Duration {
	return untilRoundedDown(at.Add(p.interval-roundOffset), p.interval) + roundOffset
}

// awaitTurn waits until a voter needs a heartbeat, or until ctx ends. It returns errLeadershipEnded if the leadership
// of the given term has ended during the wait, because the heartbeat would then only delay the next election.
func (p *messageTracker) awaitTurn(ctx context.Context, id raft.ServerID, term uint64) error {
	for {
		requested := p.requested.Next()
		delay := p.untilTurn(id)
		if delay <= 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-requested:
		case <-time.After(delay):
			if p.beginRound() {
				p.skipPause() // Each pause would end at another time, and wake the process.
			}
		}
		if !p.leadsIn(term) {
			return errLeadershipEnded
		}
	}
}

// beginRound reports whether the caller's heartbeat is the first of those that are due together.
func (p *messageTracker) beginRound() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.roundAt) < p.interval/2 {
		return false
	}
	p.roundAt = time.Now()
	return true
}

// skipHeartbeatPause implements messageTracker.skipPause. The requests wait for Raft's main goroutine, and too many of
// them would block the heartbeats. None is therefore made while that goroutine may be waiting.
func (n *Node) skipHeartbeatPause() {
	if rf := n.raft.Load(); rf != nil && !n.store.writes.isWriting() && !n.isLogStalled() {
		rf.VerifyLeader() // This only wakes the library's senders. Its result would prove nothing.
	}
}

// untilRoundedDown returns the time until latest, rounded down to a multiple of step. Messages that are due at
// similar times are thus sent together, and the leader wakes up only once for them.
func untilRoundedDown(latest time.Time, step time.Duration) time.Duration {
	return time.Until(latest) - latest.Sub(latest.Truncate(step))
}

// confirmLeadership waits until a majority of the voters has accepted a message of this term that was sent after the
// call. Any leader of a later term is then elected after the call began. This is the ReadIndex check in section 6.4 of
// Ongaro's dissertation, and it needs no disk. The error wraps errNotLeading.
func (t *term) confirmLeadership(ctx context.Context) error {
	for since := time.Now(); ; {
		accepted := t.n.net.voterAccepted.Next()
		hasMajority := t.findLastConfirmation().After(since)
		if !t.n.leadsIn(t.number) || t.n.isLogStalled() { // The leader counts itself, so this check comes second.
			return errNotLeading
		}
		if hasMajority {
			return nil
		}
		select {
		case <-accepted:
		case <-t.done:
			return errNotLeading
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errNotLeading, ctx.Err())
		}
	}
}

// findLastConfirmation returns the latest time such that a majority of the voters has accepted a message of this term
// that was sent then or later. The leader counts itself. The result is zero if there is no such time.
func (t *term) findLastConfirmation() time.Time {
	var sentAt []time.Time
	for _, server := range t.servers() {
		if server.Suffrage != raft.Voter {
			continue
		}
		switch last := t.n.net.messages.getLastAccepted(server.ID); {
		case server.ID == raft.ServerID(t.n.cfg.ID):
			sentAt = append(sentAt, time.Now().Add(1)) // This is after any earlier reading of the clock.
		case last.term == t.number:
			sentAt = append(sentAt, last.sentAt)
		default:
			sentAt = append(sentAt, time.Time{})
		}
	}
	if len(sentAt) == 0 {
		return time.Time{}
	}
	slices.SortFunc(sentAt, time.Time.Compare)
	return sentAt[(len(sentAt)-1)/2]
}

// busyFollowerTimeout is how long a heartbeat waits for a follower's write to its Raft log.
const busyFollowerTimeout = 20 * time.Millisecond

// handleHeartbeat passes an incoming heartbeat to Raft's main goroutine. If that goroutine waits for the disk,
// handleHeartbeat accepts a heartbeat of the current term itself, so that a slow disk does not depose the leader. A
// voter whose disk hangs stays silent, so that the leader can replace it.
func (n *Node) handleHeartbeat(ctx context.Context, rpc raft.RPC) {
	if !n.logCheck.admit(rpc) {
		return
	}
	term := rpc.Command.(*raft.AppendEntriesRequest).Term
	for {
		select {
		case n.net.admitted <- rpc:
			return
		case <-ctx.Done():
			return
		case <-time.After(busyFollowerTimeout):
		}
		// Raft raises its term before it grants a vote, so this node has voted in no later term.
		if rf := n.raft.Load(); rf != nil && n.store.writes.isWriting() && !n.isLogStalled() &&
			rf.CurrentTerm() == term {
			rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: true}, nil)
			return
		}
	}
}
