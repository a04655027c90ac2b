package consensus

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// groupOfCommand returns the group that an encoded command affects, or 0 if the command names no group. The result 0
// can also mean the Citus coordinator's group. The two cases need not be distinguished, because in both the command
// concerns all nodes.
func groupOfCommand(data []byte) fsm.GroupID {
	var env struct{ Body struct{ Group fsm.GroupID } }
	if err := json.Unmarshal(data, &env); err != nil {
		return 0
	}
	return env.Body.Group
}

// announce makes the leader send a log entry to non-voters immediately, instead of with their next periodic message.
// The state s is the result of the entry, and groups lists the groups that the entry changed. In a large cluster, a
// change of a worker group is sent immediately only to that group's members. Otherwise the number of messages would
// grow with the square of the cluster's size.
func (t *network) announce(s *fsm.State, groups []fsm.GroupID) {
	c := t.contacts
	for _, g := range groups {
		c.mu.Lock()
		c.lastChange = max(c.lastChange, s.Index)
		toAll := g <= 0 || !s.IsLarge()
		if toAll {
			c.lastUrgentChange = max(c.lastUrgentChange, s.Index)
		}
		c.mu.Unlock()
		if toAll {
			t.wakeAll.Notify()
			return
		}
		for _, n := range s.Members(g) {
			t.expedite(s.Index, n.ID)
		}
	}
}

// throttle delays an AppendEntries request to a non-voter until there is an urgent entry or the node's next periodic
// message is due. It returns true if the caller should drop the request instead. A request is dropped if it carries
// only a new commit index, because delaying it would also delay the entries that follow.
func (t *network) throttle(id raft.ServerID, req *raft.AppendEntriesRequest) bool {
	for {
		wakeAll := t.wakeAll.Next()
		delay, expedited := t.contacts.allowedDelay(id, req, t.idleInterval)
		if delay <= 0 || t.hasVote(id) || t.ctx.Err() != nil {
			return false
		}
		if len(req.Entries) == 0 && !isHeartbeat(req) {
			return true
		}
		select {
		case <-wakeAll:
		case <-expedited:
		case <-time.After(delay):
		case <-t.ctx.Done():
		}
	}
}

// hasVote reports whether a node is a voter, or may be one. Entries are never delayed for a voter.
func (t *network) hasVote(id raft.ServerID) bool {
	votes := t.voters.Load()
	if votes == nil {
		return true
	}
	_, has := (*votes)[id]
	return has
}

// contacts records, on the leader, when each peer last answered and how far its log has been replicated.
type contacts struct {
	mu               sync.Mutex
	lastChange       uint64 // the newest entry that all peers need with their next regular message
	lastUrgentChange uint64 // the newest entry that all peers should get immediately
	term             uint64
	peers            map[fsm.NodeID]*contact
}

type contact struct {
	answeredAt   time.Time      // when the peer last answered
	match        uint64         // the peer's log matches the leader's up to this index
	replicatedAt time.Time      // when the peer last accepted a message other than a heartbeat
	commit       uint64         // the commit index that the peer knows
	awaited      uint64         // the index that the peer should get without delay
	wake         poll.Broadcast // fires when an entry is expedited to the peer
}

func newContacts() *contacts { return &contacts{peers: map[fsm.NodeID]*contact{}} }

func (c *contacts) recordAnswer(id raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req.Term > c.term {
		c.term = req.Term
		clear(c.peers)
	}
	if req.Term < c.term || resp.Term > req.Term {
		return
	}
	p := c.peers[fsm.NodeID(id)]
	if p == nil {
		p = &contact{}
		c.peers[fsm.NodeID(id)] = p
	}
	p.answeredAt = time.Now()
	if resp.Success {
		last := req.PrevLogEntry + uint64(len(req.Entries))
		p.match = max(p.match, last)
		if !isHeartbeat(req) {
			p.replicatedAt, p.commit = p.answeredAt, max(p.commit, min(req.LeaderCommitIndex, last))
		}
	} else {
		p.match = 0
	}
}

// expedite stops delaying messages to one non-voter until that node has the log entry at index.
func (t *network) expedite(index uint64, to fsm.NodeID) {
	c := t.contacts
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.peers[to]; p != nil {
		p.awaited = max(p.awaited, index)
		p.wake.Notify()
	}
}

// isHeartbeat reports whether a message carries neither entries nor a commit index.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
}

// allowedDelay returns how long the leader may delay the request req to a non-voter, which should get one message in
// each interval. A result of 0 or less means no delay. The returned channel is closed if the non-voter urgently needs
// an entry before the delay is over.
func (c *contacts) allowedDelay(
	id raft.ServerID, req *raft.AppendEntriesRequest, interval time.Duration,
) (delay time.Duration, expedited <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, step := c.peers[fsm.NodeID(id)], interval/10
	switch {
	case p == nil || c.term != req.Term:
		return 0, nil
	case isHeartbeat(req): // The peer's regular message is due earlier, and serves as a heartbeat.
		return untilRoundedDown(p.answeredAt.Add(interval+step), step), nil
	case p.match < req.PrevLogEntry, p.commit < max(c.lastUrgentChange, p.awaited),
		req.PrevLogEntry+uint64(len(req.Entries)) < req.LeaderCommitIndex:
		return 0, nil
	}
	delay = untilRoundedDown(p.replicatedAt.Add(interval), step)
	if delay <= 0 {
		// This message was built before its delay, so newer entries may be missing from it.
		p.awaited = max(p.awaited, c.lastChange)
	}
	return delay, p.wake.Next()
}

// lastAnswer returns when a peer last answered in the given Raft term, and the index up to which its log matches the
// leader's. Both are zero if the peer has not answered.
func (c *contacts) lastAnswer(id fsm.NodeID, term uint64) (answeredAt time.Time, match uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[id]
	if p == nil || c.term != term {
		return time.Time{}, 0
	}
	return p.answeredAt, p.match
}
