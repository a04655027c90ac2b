package consensus

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

// groupOfCommand is the group of a command. One without a group concerns all nodes, as the coordinator's does.
func groupOfCommand(data []byte) fsm.GroupID {
	var env struct{ Body struct{ Group fsm.GroupID } }
	if err := json.Unmarshal(data, &env); err != nil {
		return 0
	}
	return env.Body.Group
}

// announce spreads the entry that made s, which has news of these groups. In a large cluster news of a worker group goes at once only to its
// members: otherwise the messages would grow with the square of the size.
func (t *network) announce(s *fsm.State, groups []fsm.GroupID) {
	c := t.contacts
	for _, g := range groups {
		c.mu.Lock()
		c.lastChange = max(c.lastChange, s.Index)
		toAll := g <= 0 || !s.Large()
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

// throttle holds back a message to a node without a vote until there is news, or the node's turn has come. It reports whether the message can
// be left out instead: it only says what is committed, and would keep entries waiting behind it.
func (t *network) throttle(id raft.ServerID, req *raft.AppendEntriesRequest) bool {
	for {
		news := t.wakeAll.wait()
		rest, called := t.contacts.allowedDelay(id, req, t.idleInterval)
		if rest <= 0 || t.hasVote(id) || t.ctx.Err() != nil {
			return false
		}
		if len(req.Entries) == 0 && !isHeartbeat(req) {
			return true
		}
		select {
		case <-news:
		case <-called:
		case <-time.After(rest):
		case <-t.ctx.Done():
		}
	}
}

// hasVote reports whether a node may have a vote. Those who elect must hear from the leader all the time.
func (t *network) hasVote(id raft.ServerID) bool {
	votes := t.voters.Load()
	if votes == nil {
		return true
	}
	_, has := (*votes)[id]
	return has
}

// contacts is what the leader knows of its peers from their answers.
type contacts struct {
	mu               sync.Mutex
	lastChange       uint64 // the newest committed entry that all should know by their next turn
	lastUrgentChange uint64 // and at once
	term             uint64
	peers            map[fsm.NodeID]*contact
}

type contact struct {
	answeredAt   time.Time // when an answer came
	match        uint64    // the log agrees up to here
	replicatedAt time.Time // when the next was last confirmed
	commit       uint64    // it knows that the log is committed up to here
	awaited      uint64    // the entry that it waits for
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

// expedite sends a committed entry to one node at once.
func (t *network) expedite(index uint64, to fsm.NodeID) {
	c := t.contacts
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.peers[to]; p != nil {
		p.awaited = max(p.awaited, index)
		p.wake.fire()
	}
}

// isHeartbeat reports whether a message says nothing but that the leader lives.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
}

// allowedDelay is how long a message can wait, when a peer's turn comes once in every. 0 or less: not at all. called is closed when the peer has news.
func (c *contacts) allowedDelay(id raft.ServerID, req *raft.AppendEntriesRequest, every time.Duration) (rest time.Duration, called <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[fsm.NodeID(id)]
	switch {
	case p == nil || c.term != req.Term:
		return 0, nil
	case isHeartbeat(req): // the message of its turn comes first, and does as well
		return every + every/2 - time.Since(p.answeredAt), nil
	case p.match < req.PrevLogEntry, p.commit < max(c.lastUrgentChange, p.awaited), req.PrevLogEntry+uint64(len(req.Entries)) < req.LeaderCommitIndex:
		return 0, nil
	}
	if rest = every - time.Since(p.replicatedAt); rest <= 0 {
		p.awaited = max(p.awaited, c.lastChange) // this message was made before it waited
	}
	return rest, p.wake.wait()
}

// lastAnswer says when a peer last answered in the term, zero if it has not, and how far its log is known to agree.
func (c *contacts) lastAnswer(id fsm.NodeID, term uint64) (heard time.Time, match uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.peers[id]
	if p == nil || c.term != term {
		return time.Time{}, 0
	}
	return p.answeredAt, p.match
}
