package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
)

// Inspect returns the state in a stopped node's directory, including uncommitted entries, and the last index and term
// of its log. Among several surviving nodes, the one with the greatest (term, index) has the most recent state. Inspect
// changes nothing.
func Inspect(dir string) (s *fsm.State, index, term uint64, err error) {
	snaps, hasStore, err := openStopped(dir)
	if err != nil {
		return nil, 0, 0, err
	}
	var logs raft.LogStore = raft.NewInmemStore()
	if hasStore {
		b, err := openBolt(dir, true)
		if err != nil {
			return nil, 0, 0, err
		}
		defer b.Close()
		logs = b
	}
	r, err := replay(logs, snaps, 0)
	if err != nil {
		return nil, 0, 0, fmt.Errorf("could not inspect the Raft state in %s: %w", dir, err)
	}
	return r.newest, r.last.index, r.last.term, nil
}

// Recover makes a stopped node the only voter of its cluster, and treats its whole log as committed. The caller must
// increment the incarnation (the count of such recoveries) in the node's identity. The new incarnation enters the
// replicated state when the node first leads. All other nodes must join again.
func Recover(dir string, id fsm.NodeID) (s *fsm.State, err error) {
	snaps, _, err := openStopped(dir)
	if err != nil {
		return nil, err
	}
	bolt, err := openBolt(dir, false)
	if err != nil {
		return nil, err
	}
	b := newStore(bolt)
	defer func() { err = errors.Join(err, b.Close()) }()
	var broken error
	m := fsm.NewMachine(fsm.Apply, func(_, _ *fsm.State) {}, func(err error) { broken = err })
	c := raft.DefaultConfig()
	c.LocalID, c.Logger = raft.ServerID(id), hclog.NewNullLogger()
	_, unused := raft.NewInmemTransport(raft.ServerAddress(id))
	err = raft.RecoverCluster(c, termGuard{m}, b, b, snaps, unused, soleVoter(id))
	if err == nil {
		err = broken
	}
	if err == nil {
		err = markLogComplete(b, snaps)
	}
	if err != nil {
		return nil, fmt.Errorf("could not recover the Raft state in %s: %w", dir, err)
	}
	return m.State(), nil
}

// SetAsideIncarnation moves a stopped node's log and snapshots, which belong to the given incarnation, into a new
// subdirectory of dir. The old log names the former voters, so two nodes that kept it after a recovery could elect each
// other and overwrite the recovered state.
func SetAsideIncarnation(dir string, incarnation uint64) error {
	return withLockedStore(dir, syscall.LOCK_EX, func(*os.File) error {
		names := slices.DeleteFunc([]string{snapshotDir, storeFile}, func(name string) bool {
			_, err := os.Lstat(filepath.Join(dir, name))
			return errors.Is(err, fs.ErrNotExist)
		})
		if len(names) == 0 {
			return nil
		}
		aside := fmt.Sprintf("incarnation-%d-%s", incarnation, time.Now().UTC().Format("20060102T150405.000"))
		if err := cmp.Or(moveInto(dir, aside, names), durable.SyncDir(dir)); err != nil {
			return fmt.Errorf("could not set the Raft log of incarnation %d aside: %w", incarnation, err)
		}
		return nil
	})
}

// markLogComplete clears the record that a node has lost Raft log entries, so that the node may vote after 'matriarch
// recover'. It does so even if entries are really missing, because the recovery makes this node's log authoritative.
func markLogComplete(b *store, snaps raft.SnapshotStore) error {
	list, err := snaps.List()
	if err != nil {
		return err
	}
	term, err := b.currentTerm()
	if err != nil {
		return err
	}
	for _, snapshot := range list {
		term = max(term, snapshot.Term)
	}
	return errors.Join(b.BoltStore.SetUint64(keyCurrentTerm, term), b.saveRequiredEntry(entryID{}))
}

// openStopped verifies a stopped node's directory, and opens its snapshots. hasStore is false if the directory has only
// snapshots, as it does after SetAsideDamaged.
func openStopped(dir string) (snaps raft.SnapshotStore, hasStore bool, err error) {
	hasStore, err = verifyDir(dir)
	if err != nil {
		return nil, false, err
	}
	if _, err := os.Stat(filepath.Join(dir, snapshotDir)); err != nil && !hasStore {
		return nil, false, message.Errorf("%w: there is no Raft state in %s:"+
			"\nHINT: specify the state directory of a node that was a member of the cluster", err, dir)
	}
	snaps, err = openSnapshots(dir, hclog.NewNullLogger())
	if err != nil {
		return nil, false, storeError(dir, err)
	}
	return snaps, hasStore, nil
}

// replayedLog is the result of applying a stopped node's Raft log.
type replayedLog struct {
	newest    *fsm.State // the state after the last entry, which may never be committed
	committed *fsm.State // the state after the last entry that is known to be committed
	last      entryID
}

// replay applies the newest readable snapshot and all later entries to a new state machine. The entries up to
// committedIndex count as committed. The machine stops without an error at an entry that this version does not know.
func replay(logs raft.LogStore, snaps raft.SnapshotStore, committedIndex uint64) (r replayedLog, err error) {
	g := termGuard{fsm.NewMachine(fsm.Apply, func(_, _ *fsm.State) {}, func(error) {})}
	list, err := snaps.List()
	if err != nil {
		return r, fmt.Errorf("could not list Raft snapshots: %w", err)
	}
	for _, meta := range list {
		_, snapshot, err := snaps.Open(meta.ID)
		if err != nil {
			continue // An older snapshot may be intact.
		}
		if err := g.Restore(snapshot); err != nil {
			return r, err
		}
		r.last = entryID{meta.Term, meta.Index}
		break
	}
	end, err := logs.LastIndex()
	if err != nil {
		return r, fmt.Errorf("could not read the last index of the Raft log: %w", err)
	}
	first, err := logs.FirstIndex()
	if err != nil {
		return r, fmt.Errorf("could not read the first index of the Raft log: %w", err)
	}
	r.committed = g.State()
	for i := max(first, r.last.index+1); i <= end && i > 0; i++ {
		var l raft.Log
		if err := logs.GetLog(i, &l); err != nil {
			return r, fmt.Errorf("could not read Raft log entry %d: %w", i, err)
		}
		if l.Type == raft.LogCommand {
			g.Apply(&l)
		}
		if i <= committedIndex && committedIndex <= end { // A shorter log is an older copy, whose end may differ.
			r.committed = g.State()
		}
		r.last = entryID{l.Term, l.Index}
	}
	r.newest = g.State()
	return r, nil
}
