package consensus

import (
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

// Status describes this node's part in Raft, for display.
type Status struct {
	Leader      fsm.NodeID                  `json:"leader"` // empty: none known
	LeaderAddr  string                      `json:"leader_addr"`
	Leading     bool                        `json:"leading"` // this node leads and is ready
	Term        uint64                      `json:"term"`
	Applied     uint64                      `json:"applied"` // index of the newest entry in the state
	Commit      uint64                      `json:"commit"`
	Suffrage    map[fsm.NodeID]fsm.Suffrage `json:"suffrage"`
	LastContact time.Duration               `json:"last_contact"` // since the leader's message; leader: 0; never: < 0
	SlowestTick time.Duration               `json:"slowest_tick"` // the leader's highest commit latency in a minute
	Peers       map[fsm.NodeID]string       `json:"peers"`        // the most likely address of each other node

	// ConfirmedAt is when a leader's answer to a keepalive last showed that this node has all committed entries.
	ConfirmedAt time.Time `json:"-"`

	// LastTerm and LastIndex identify the last entry of the local log, which may not be committed.
	LastTerm  uint64 `json:"last_term,omitzero"`
	LastIndex uint64 `json:"last_index,omitzero"`

	LogLoss LogLoss `json:"log_loss,omitempty"` // why this node does not vote; empty: its log is complete
}

// Status returns the current status. It never blocks for long.
func (n *Node) Status() Status {
	s := Status{
		Suffrage: map[fsm.NodeID]fsm.Suffrage{}, Peers: map[fsm.NodeID]string{}, Applied: n.State().Index,
		LastContact: -1,
	}
	if at := n.confirmedAt.Load(); at != nil {
		s.ConfirmedAt = *at
	}
	for _, id := range n.book.peers() {
		s.Peers[id] = n.book.addr(id)
	}
	s.LogLoss = n.logCheck.currentLoss()
	rf := n.raft.Load()
	if rf == nil || s.LogLoss != "" { // An incomplete log names neither the current voters nor a leader to rely on.
		return s
	}
	s.Leader = n.leader()
	s.Term = rf.CurrentTerm()
	s.Commit = rf.CommitIndex()
	s.LastTerm, s.LastIndex = n.findLastEntry(rf)
	s.LeaderAddr = n.book.addr(s.Leader)
	if s.Leader == n.cfg.ID {
		s.LeaderAddr = n.cfg.Advertise
	}
	if f := rf.GetConfiguration(); f.Error() == nil {
		for _, v := range f.Configuration().Servers {
			s.Suffrage[fsm.NodeID(v.ID)] = fsm.Suffrage(strings.ToLower(v.Suffrage.String()))
		}
	}
	if t := n.term.Load(); t != nil {
		s.Leading = true
		s.SlowestTick = t.commitTimes.get()
		s.LastContact = 0
	} else if at := rf.LastContact(); !at.IsZero() {
		s.LastContact = time.Since(at)
	}
	return s
}

// findLastEntry is like readLastEntry, which makes the library format all its statistics. It remembers a committed
// entry, because no leader replaces that.
func (n *Node) findLastEntry(rf *raft.Raft) (term, index uint64) {
	if last := n.lastEntry.Load(); last != nil && last.index == rf.LastIndex() {
		return last.term, last.index
	}
	committed := rf.CommitIndex()
	term, index = readLastEntry(rf)
	if index <= committed {
		n.lastEntry.Store(&entryID{term, index})
	}
	return term, index
}

// readLastEntry returns the term and the index at which the log ends, or the snapshot if that is newer.
func readLastEntry(rf *raft.Raft) (term, index uint64) {
	stats := rf.Stats()
	read := func(key string) uint64 {
		number, _ := strconv.ParseUint(stats[key], 10, 64)
		return number
	}
	return max(read("last_log_term"), read("last_snapshot_term")),
		max(read("last_log_index"), read("last_snapshot_index"))
}

// maxCommitTime tracks the highest commit latency of the last minute.
type maxCommitTime struct {
	mu      sync.Mutex
	samples []commitTime
}

type commitTime struct {
	at time.Time
	d  time.Duration
}

const slowWindow = time.Minute

// record adds a sample, and drops the earlier samples that can no longer be the maximum.
func (s *maxCommitTime) record(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.samples) > 0 && s.samples[len(s.samples)-1].d <= d {
		s.samples = s.samples[:len(s.samples)-1]
	}
	s.samples = append(s.samples, commitTime{time.Now(), d})
}

func (s *maxCommitTime) get() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.samples) > 0 && time.Since(s.samples[0].at) > slowWindow {
		s.samples = s.samples[1:]
	}
	if len(s.samples) == 0 {
		return 0
	}
	return s.samples[0].d
}
