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
// nor campaigns until a leader has filled its log (decision 82). The empty value means that the log is complete.
type LogLoss string

// The kinds of loss.
const (
	LogMissing  LogLoss = "missing"  // the store is empty: the node is new, or its directory was lost
	LogOutdated LogLoss = "outdated" // the log ends before an entry that this node has applied
)

// keyRequired holds the log's required entry in the stable store.
var keyRequired = []byte("RequiredEntry")

// noElectionTimeout keeps a node from campaigning. Refusing votes is not enough, because an early part
// of the log may name this node as the only voter.
const noElectionTimeout = 10 * 365 * 24 * time.Hour

var errLogIncomplete = errors.New("this node's Raft log is incomplete: it waits for a leader to fill it")

// entryID identifies a log entry.
type entryID struct{ term, index uint64 }

// before orders the last entries of two logs, as in section 5.4.1 of the Raft paper.
func (e entryID) before(o entryID) bool {
	return e.term < o.term || e.term == o.term && e.index < o.index
}

// logCheck tracks whether the local log contains everything that this node has ever acknowledged.
type logCheck struct {
	// required is an entry that a majority committed without this node, after the loss. It replaces the term, the vote
	// and the acknowledgements that were lost. It is nil until a leader has named it, and zero if nothing was lost.
	required atomic.Pointer[entryID]
	loss     atomic.Value // holds a LogLoss
	sender   atomic.Value // holds the fsm.NodeID that last sent entries which were refused: probably the leader
}

func (c *logCheck) currentLoss() LogLoss {
	loss, _ := c.loss.Load().(LogLoss)
	return loss
}

// checkLog finds out at start whether the log, which ends with the entry last, is complete.
func (n *Node) checkLog(last entryID) error {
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
	case last.index < n.watermark.index:
		n.logCheck.loss.Store(LogOutdated)
	case last.before(required): // The node was stopped while a leader was filling the log.
		n.logCheck.required.Store(&required)
		n.logCheck.loss.Store(LogOutdated)
	default:
		n.logCheck.required.Store(&required)
	}
	return nil
}

// refillLog returns when the log is complete, or with an error when ctx ends or the store fails.
func (n *Node) refillLog(ctx context.Context) error {
	loss := n.logCheck.currentLoss()
	if loss == "" {
		return nil
	}
	hadLog := n.watermark.index > 0
	if hadLog {
		n.cfg.Log.Warn("the Raft log is incomplete: this node does not vote until a leader has filled its log",
			"log", loss, "directory", n.cfg.Dir, "applied_before", n.watermark.index,
			"hint", "start the other voters; if the directory is not mounted, mount it and restart matriarch")
	} else {
		n.cfg.Log.Info("the Raft log is empty: this node does not vote until a leader has filled its log")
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
	n.refilled.fire()
	n.cfg.Log.Info("the Raft log is complete", "index", s.Index)
	return nil
}

// fetchRequiredEntry has the leader commit a new entry, and retries until ctx ends. This node refuses all Raft messages
// meanwhile, so only a current leader with a majority of intact voters can succeed.
func (n *Node) fetchRequiredEntry(ctx context.Context) (entryID, error) {
	var ans readAnswer
	err := n.retry(ctx, func(ctx context.Context) (err error) {
		id, known := n.logCheck.sender.Load().(fsm.NodeID)
		if known && n.book.call(ctx, n.cfg.Client.Call, id, readCall.Name, rpc.None{}, &ans) == nil {
			return nil
		}
		if ans, err = askLeader(ctx, n, readCall, rpc.None{}); err != nil {
			return fmt.Errorf("%w: %w", errNotLeading, err) // A refusal is retried too: the node has no other way in.
		}
		return nil
	})
	return entryID{term: ans.Term, index: ans.Index}, err
}

// admitMessage returns an error for a Raft message that the node's lost term, vote or entries might have forbidden.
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

// filterMessages passes on the messages that admitMessage allows, until ctx ends.
func (c *logCheck) filterMessages(ctx context.Context, in <-chan raft.RPC, out chan<- raft.RPC) {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-in:
		case <-ctx.Done():
			return
		}
		if err := c.admitMessage(rpc.Command); err != nil {
			if m, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
				c.sender.Store(fsm.NodeID(m.ID))
			}
			go refuseMessage(rpc, err)
			continue
		}
		select {
		case out <- rpc:
		case <-ctx.Done():
			return
		}
	}
}

func refuseMessage(rpc raft.RPC, err error) {
	if rpc.Reader != nil {
		_, _ = io.Copy(io.Discard, rpc.Reader) // A snapshot must not be read as the connection's next message.
	}
	rpc.Respond(nil, err)
}

// currentTerm returns 0 for a store that has never taken part in Raft.
func (s *store) currentTerm() (uint64, error) {
	term, err := s.GetUint64(keyCurrentTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, fmt.Errorf("read the current term: %w", err)
	}
	return term, nil
}

// loadRequiredEntry returns the zero entry if none was saved.
func (s *store) loadRequiredEntry() (entryID, error) {
	v, err := s.Get(keyRequired)
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		return entryID{}, nil
	case err != nil:
		return entryID{}, fmt.Errorf("read the required log entry: %w", err)
	case len(v) != 16:
		return entryID{}, fmt.Errorf("the required log entry is damaged: it has %d bytes instead of 16", len(v))
	}
	return entryID{term: binary.BigEndian.Uint64(v), index: binary.BigEndian.Uint64(v[8:])}, nil
}

func (s *store) saveRequiredEntry(e entryID) error {
	v := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, e.term), e.index)
	if err := s.BoltStore.Set(keyRequired, v); err != nil {
		return fmt.Errorf("save the required log entry: %w", err)
	}
	return nil
}
