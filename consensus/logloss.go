package consensus

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// LogLoss says why a node's Raft log may be missing entries that the node once acknowledged. Such a node neither votes
// nor campaigns until a leader has refilled its log (design/raft.md#lost-logs). The empty value means that the log is
// complete.
type LogLoss string

// These are the reasons why a Raft log may be incomplete.
const (
	LogMissing  LogLoss = "missing"  // the store is empty: the node is new, or its directory was lost
	LogOutdated LogLoss = "outdated" // the log ends before an entry that this node has applied
)

// keyRequired is a key in Raft's stable store. Its value names the entry that an incomplete log must reach to count as
// complete.
var keyRequired = []byte("RequiredEntry")

// noElectionTimeout is so long that a node with an incomplete log never starts an election. Refusing to vote for others
// is not enough, because an early part of the log may name this node as the only voter.
const noElectionTimeout = 10 * 365 * 24 * time.Hour

var errLogIncomplete = errors.New(
	"this node's Raft log is incomplete: waiting for the Raft leader to send the missing entries")

// entryID identifies a log entry.
type entryID struct{ term, index uint64 }

// before reports whether a log that ends with e is less up to date than a log that ends with o, as defined in section
// 5.4.1 of the Raft paper.
func (e entryID) before(o entryID) bool {
	return e.term < o.term || e.term == o.term && e.index < o.index
}

// logCheck tracks whether the local log contains everything that this node has ever acknowledged.
type logCheck struct {
	// required is the entry that the log must reach to count as complete. A majority committed this entry without this
	// node, after the loss, so the entry supersedes the lost term, vote and acknowledgements. The pointer is nil until
	// a leader has named the entry. The entry is zero if nothing was lost.
	required atomic.Pointer[entryID]
	loss     atomic.Value // holds a LogLoss
	sender   atomic.Value // holds the fsm.NodeID of the last refused sender of entries: probably the leader
}

func (c *logCheck) currentLoss() LogLoss {
	loss, _ := c.loss.Load().(LogLoss)
	return loss
}

// checkLog determines at startup whether the local Raft log may be missing acknowledged entries, and records the result
// in n.logCheck. The argument lastEntry is the end of the log.
func (n *Node) checkLog(lastEntry entryID) error {
	term, err := n.store.currentTerm()
	if err != nil {
		return err
	}
	required, err := n.store.loadRequiredEntry()
	if err != nil {
		return err
	}
	switch {
	case term == 0: // Snapshots that survived the store say nothing about later entries or votes.
		n.logCheck.loss.Store(LogMissing)
	case lastEntry.index < n.watermark.index:
		n.logCheck.loss.Store(LogOutdated)
	case lastEntry.before(required): // The node was stopped while a leader was filling the log.
		n.logCheck.required.Store(&required)
		n.logCheck.loss.Store(LogOutdated)
	default:
		n.logCheck.required.Store(&required)
	}
	return nil
}

// refillLog waits until a Raft leader has sent this node the log entries that it has lost. It returns immediately if
// the log is complete. It returns an error if ctx ends or the store fails.
func (n *Node) refillLog(ctx context.Context) error {
	loss := n.logCheck.currentLoss()
	if loss == "" {
		return nil
	}
	hadLog := n.watermark.index > 0
	if hadLog {
		n.cfg.Log.Warn(
			"the Raft log is incomplete: this node does not vote until the Raft leader has sent the missing entries",
			"log", loss, "directory", n.cfg.Dir, "applied_before", n.watermark.index,
			"hint", "start the other voters; if the directory is not mounted, mount it and restart matriarch")
	} else {
		n.cfg.Log.Info("the Raft log is empty: this node does not vote until the Raft leader has sent the log")
	}
	if n.logCheck.required.Load() == nil {
		required, err := n.fetchRequiredEntry(ctx)
		if err != nil {
			return err
		}
		if err := n.store.saveRequiredEntry(required); err != nil {
			return err
		}
		n.logCheck.required.Store(&required)
	}
	s, err := n.Wait(ctx, n.logCheck.required.Load().index)
	if err != nil {
		return err
	}
	n.watermark.index = 0
	n.logCheck.loss.Store(LogLoss(""))
	n.refilled.Notify()
	n.cfg.Log.Info("the Raft log is complete", "index", s.Index)
	return nil
}

// fetchRequiredEntry asks the Raft leader to commit a new entry, and returns the entry's term and index. A node that
// has lost log entries counts as complete again once its log reaches this entry. The function retries until ctx ends.
// This node refuses all Raft messages meanwhile, so only a current leader that has a majority without this node can
// commit the entry.
func (n *Node) fetchRequiredEntry(ctx context.Context) (entryID, error) {
	var ans readAnswer
	err := n.retry(ctx, func(ctx context.Context) (err error) {
		id, known := n.logCheck.sender.Load().(fsm.NodeID)
		if known && n.book.call(ctx, n.cfg.Client.Call, id, readCall.Name, rpc.None{}, &ans) == nil {
			return nil
		}
		ans, err = askLeader(ctx, n, readCall, rpc.None{})
		if err != nil {
			// A refusal is retried too: nothing else can refill the log.
			return fmt.Errorf("%w: %w", errNotLeading, err)
		}
		return nil
	})
	return entryID{term: ans.Term, index: ans.Index}, err
}

// admitMessage returns an error if this node has lost part of its Raft log and cannot safely handle an incoming Raft
// message. A message is unsafe if the node might have rejected it, had the node still known its former term, vote and
// entries.
func (c *logCheck) admitMessage(message any) error {
	required, allowed := c.required.Load(), true
	if required == nil {
		return errLogIncomplete
	}
	if c.currentLoss() == "" {
		return nil
	}
	switch m := message.(type) {
	case *raft.AppendEntriesRequest:
		allowed = m.Term >= required.term
	case *raft.InstallSnapshotRequest:
		allowed = m.Term >= required.term
	// A candidate that has the required entry has everything that this node lost. Without this exception, a second
	// voter that is added just before the first one restarts would block every election.
	case *raft.RequestPreVoteRequest:
		allowed = !entryID{m.LastLogTerm, m.LastLogIndex}.before(*required)
	case *raft.RequestVoteRequest:
		allowed = !entryID{m.LastLogTerm, m.LastLogIndex}.before(*required)
	case *raft.TimeoutNowRequest:
		allowed = false
	}
	if !allowed {
		return errLogIncomplete
	}
	return nil
}

// filterMessages forwards incoming Raft messages from in to out until ctx ends. While the local log is incomplete, it
// answers unsafe messages with an error instead.
func (c *logCheck) filterMessages(ctx context.Context, in <-chan raft.RPC, out chan<- raft.RPC) {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-in:
		case <-ctx.Done():
			return
		}
		if !c.admit(rpc) {
			continue
		}
		select {
		case out <- rpc:
		case <-ctx.Done():
			return
		}
	}
}

// admit reports whether Raft may handle an incoming message. If not, it answers the message with an error.
func (c *logCheck) admit(rpc raft.RPC) bool {
	err := c.admitMessage(rpc.Command)
	if err == nil {
		return true
	}
	if m, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
		c.sender.Store(fsm.NodeID(m.ID))
	}
	go refuseMessage(rpc, err)
	return false
}

func refuseMessage(rpc raft.RPC, err error) {
	if rpc.Reader != nil {
		_, _ = io.Copy(io.Discard, rpc.Reader) // A snapshot must not be read as the connection's next message.
	}
	rpc.Respond(nil, err)
}

// currentTerm returns the stored Raft term, or 0 if the store has never taken part in Raft.
func (s *store) currentTerm() (uint64, error) {
	term, err := s.GetUint64(keyCurrentTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, fmt.Errorf("could not read the current Raft term: %w", err)
	}
	return term, nil
}

// loadRequiredEntry returns the saved term and index that the local Raft log has to reach, after a loss of entries,
// before this node may vote again. It returns the zero entry if none was saved.
func (s *store) loadRequiredEntry() (entryID, error) {
	v, err := s.Get(keyRequired)
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		return entryID{}, nil
	case err != nil:
		return entryID{}, fmt.Errorf(
			"could not read the Raft log position that this node must reach before it votes: %w", err)
	case len(v) != 16:
		return entryID{}, fmt.Errorf("the stored Raft log position is damaged: it has %d bytes instead of 16", len(v))
	}
	return entryID{term: binary.BigEndian.Uint64(v), index: binary.BigEndian.Uint64(v[8:])}, nil
}

func (s *store) saveRequiredEntry(e entryID) error {
	v := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, e.term), e.index)
	if err := s.BoltStore.Set(keyRequired, v); err != nil {
		return fmt.Errorf("could not save the Raft log position that this node must reach before it votes: %w", err)
	}
	return nil
}
