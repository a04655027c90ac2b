package consensus

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

// groupOfCommand returns the group that a command affects. It returns 0 for a command without a group, which affects
// all nodes, as a command for the coordinator does.
func groupOfCommand(data []byte) fsm.GroupID {
	var env struct{ Body struct{ Group fsm.GroupID } }
	if err := json.Unmarshal(data, &env); err != nil {
		return 0
	}
	return env.Body.Group
}

// announce expedites the entry that produced s and changed the given groups. In a large cluster, a change of a worker
// group is expedited only to that group's members. Otherwise the number of messages would grow with the square of the
// cluster's size.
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
			t.wakeAll.fire()
			return
		}
		for _, n := range s.Members(g) {
			t.expedite(s.Index, n.ID)
		}
	}
}

// throttle delays a message to a non-voter until an entry is expedited or the node's interval has passed. It returns
// true if the message should be dropped instead, because it only carries the commit index and would delay the entries
// behind it.
func (t *network) throttle(id raft.ServerID, req *raft.AppendEntriesRequest) bool {
	for {
		wakeAll := t.wakeAll.wait()
		rest, called := t.contacts.allowedDelay(id, req, t.idleInterval)
		if rest <= 0 || t.hasVote(id) || t.ctx.Err() != nil {
			return false
		}
		if len(req.Entries) == 0 && !isHeartbeat(req) {
			return true
		}
		select {
		case <-wakeAll:
		case <-called:
		case <-time.After(rest):
		case <-t.ctx.Done():
		}
	}
}

// hasVote reports whether a node is a voter, or may be one. Messages to voters are never delayed.
func (t *network) hasVote(id raft.ServerID) bool {
	votes := t.voters.Load()
	if votes == nil {
		return true
	}
	_, has := (*votes)[id]
	return has
}

// contacts records what the leader has learned from its peers' answers.
type contacts struct {
	mu               sync.Mutex
	lastChange       uint64 // the newest entry that all peers should get within their interval
	lastUrgentChange uint64 // the newest entry that all peers should get at once
	term             uint64
	peers            map[fsm.NodeID]*contact
}

type contact struct {
	answeredAt   time.Time // when an answer came
	match        uint64    // the log agrees up to here
	replicatedAt time.Time // when it last accepted a message other than a heartbeat
	commit       uint64    // the commit index that it knows
	awaited      uint64    // the index that it should get at once
	wake         signal    // fires when that changes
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

// expedite lifts the delay on messages to one node until the node has the entry at index.
func (t *network) expedite(index uint64, to fsm.NodeID) {
	c := t.contacts
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.peers[to]; p != nil {
		p.awaited = max(p.awaited, index)
		p.wake.fire()
	}
}

// isHeartbeat reports whether a message carries neither entries nor a commit index.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
}

// allowedDelay returns how long a message may wait, if the peer needs a message once in every. A result of 0 or less
// means no delay. called is closed when an entry is expedited to the peer.
func (c *contacts) allowedDelay(
	id raft.ServerID, req *raft.AppendEntriesRequest, every time.Duration,
) (rest time.Duration, called <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[fsm.NodeID(id)]
	switch {
	case p == nil || c.term != req.Term:
		return 0, nil
	case isHeartbeat(req): // The peer's regular message is due earlier, and serves as a heartbeat.
		return every + every/2 - time.Since(p.answeredAt), nil
	case p.match < req.PrevLogEntry, p.commit < max(c.lastUrgentChange, p.awaited),
		req.PrevLogEntry+uint64(len(req.Entries)) < req.LeaderCommitIndex:
		return 0, nil
	}
	if rest = every - time.Since(p.replicatedAt); rest <= 0 {
		// This message was built before its delay, so it may lack newer entries.
		p.awaited = max(p.awaited, c.lastChange)
	}
	return rest, p.wake.wait()
}

// lastAnswer returns when a peer last answered in the term, or zero, and the index up to which its log matches.
func (c *contacts) lastAnswer(id fsm.NodeID, term uint64) (answeredAt time.Time, match uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[id]
	if p == nil || c.term != term {
		return time.Time{}, 0
	}
	return p.answeredAt, p.match
}
