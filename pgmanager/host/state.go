package host

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// StateStore reads and writes the node's durable local state: facts about the data directory that must survive a
// restart, a clone or a rewind. The state is stored in local.json and flushed.json in the run directory.
type StateStore struct {
	Host *Host

	writeMu sync.Mutex // held while local.json, or a file that must agree with it, is written

	readMu     sync.Mutex  // guards cachedInfo and cached
	cachedInfo fs.FileInfo // describes local.json when it was last read
	cached     LocalState

	flush flushFile
}

// ErrPromised means that the requested epoch is too old: this node has durably promised to follow only the primaries of
// a higher epoch.
var ErrPromised = errors.New("this node has already accepted a newer lease epoch")

// ErrUnfinished means that a clone or rewind did not finish, so the data directory may be neither started nor trusted.
var ErrUnfinished = errors.New("a clone or rewind did not finish")

// Unfinished is the durable record of a clone or rewind that has begun and is not yet complete.
type Unfinished struct {
	Kind  string    `json:"kind"` // clone, rewind or upgrade
	Since time.Time `json:"since"`
	// OldDataIntact means that the clone has not modified the data directory. Starting the server abandons the clone.
	OldDataIntact bool `json:"old_data_intact,omitempty"`
	// Swap is set once the clone is complete and is being moved into place.
	Swap *Swap `json:"swap,omitempty"`
	// Epoch is the epoch of the primary that is cloned.
	Epoch fsm.Epoch `json:"epoch,omitzero"`
	// IsPrefix means that the old data directory's WAL is a prefix of its group's WAL, so it holds no unique commits.
	IsPrefix bool `json:"prefix,omitempty"`
	// RequestedSource is the source that an operator has chosen for the clone.
	RequestedSource string `json:"requested_source,omitempty"`
	// DeletionStamp is set while the old data directory is being deleted to make room. It is the timestamp in the name
	// that the directory gets before its removal.
	DeletionStamp string `json:"delete,omitempty"`
	// ExternalLocations maps "pg_wal" and each tablespace OID to its location in the deleted data directory.
	ExternalLocations map[string]string `json:"external_locations,omitempty"`
	// ConvertingTo is the system identifier of the directory into which a major upgrade moves the data.
	ConvertingTo string `json:"converting_to,omitempty"`
	// Error is the error with which the last attempt to rewind has ended, if any.
	Error string `json:"error,omitempty"`
	// Rewind is set while a rewind can continue. Without it, an unfinished rewind has failed, and a clone is needed.
	Rewind PendingRewind `json:"rewind,omitzero"`
	// HalfRewoundFrom is the source's epoch if pg_rewind has changed the old data directory. Its diverged WAL is saved.
	HalfRewoundFrom fsm.Epoch `json:"half_rewound_from,omitzero"`
}

// PendingRewind holds what is needed to continue an interrupted rewind. The diverged WAL is already saved.
type PendingRewind struct {
	Epoch fsm.Epoch `json:"epoch"` // of the primary that is the source
	Fork  fsm.LSN   `json:"fork"`
	// FilesDigest describes the data directory before pg_rewind was started. It is set while pg_rewind may be running.
	FilesDigest string `json:"files_digest,omitempty"`
	// NeedsOnlyReplay means that pg_rewind has finished, and that the server still has to replay the source's WAL.
	NeedsOnlyReplay bool `json:"needs_only_replay,omitempty"`
}

// LocalState holds the node's durable facts about its data directory. It is stored outside the data directory, so that
// it survives a clone or a rewind.
type LocalState struct {
	Promise    fsm.Epoch                  `json:"promise"`           // the lowest epoch that the node may still follow
	Lineage    map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"` // the epoch that created each timeline
	Unfinished *Unfinished                `json:"unfinished,omitempty"`
	SystemID   string                     `json:"system_id,omitempty"`
	// Pledge is the duration for which the node has guaranteed a primary in failsafe mode that it will stay a standby.
	// The guarantee may still be binding when the agent restarts.
	Pledge time.Duration `json:"pledge_ns,omitempty"`
	// MaintenanceIndex is the Raft index at which the server's maintenance began, or 0 if the server is managed.
	MaintenanceIndex uint64      `json:"maintenance_index,omitempty"`
	ReadySlots       *ReadySlots `json:"ready_slots,omitempty"`
	// IncompleteDirs lists the directories of a clone or restore that is not complete. They are removed if it fails.
	IncompleteDirs []string `json:"incomplete_dirs,omitempty"`
	// Checkpoint is the latest checkpoint that was observed in the data directory.
	Checkpoint fsm.LSN `json:"checkpoint,omitempty"`
	// IsOlderCopy means that an older copy has replaced the data directory, so acknowledged commits may be missing.
	IsOlderCopy bool   `json:"is_older_copy,omitempty"`
	OlderCopyID string `json:"older_copy_id,omitempty"` // the identity of the older copy, like DirectoryID
	// RestoredCopy is the ID of the point-in-time restore whose finished result is next to the data directory.
	RestoredCopy string `json:"restored_copy,omitempty"`
	// InstalledRestore is the ID of the last point-in-time restore whose result replaced the data directory.
	InstalledRestore string `json:"installed_restore,omitempty"`

	// VolumeID identifies the volume on which the server was last started, or on which a clone has begun.
	VolumeID string `json:"volume,omitempty"`
	// DirectoryID is the birth time of PG_VERSION, which distinguishes the data directory from its copies.
	DirectoryID string      `json:"directory,omitempty"`
	Flushed     FlushRecord `json:"flushed,omitzero"`
	Revision    string      `json:"revision,omitempty"` // changes randomly with every write, see FlushUpdate
	// ShortenedEpoch is set when a primary was started with less WAL than it had flushed before. It is the epoch that
	// created the affected timeline. IsOlderCopy then stays set on the primary until the node is elected again, or
	// until an operator ends maintenance mode.
	ShortenedEpoch fsm.Epoch `json:"shortened_epoch,omitzero"`

	// RestoredLastCommitTime is the time of the last transaction in the restored copy.
	RestoredLastCommitTime time.Time `json:"restored_last_time,omitzero"`
}

// IsBroken reports whether an unfinished clone or rewind has left the data directory unsafe to start or to trust.
func (l LocalState) IsBroken() bool { return l.Unfinished != nil && !l.Unfinished.OldDataIntact }

// IsHalfRewound reports whether the data directory is the unusable result of an unfinished rewind.
func (l LocalState) IsHalfRewound() bool {
	return l.Unfinished != nil && !l.Unfinished.HalfRewoundFrom.IsZero()
}

// PendingRewind returns the record of a rewind that can continue, and reports whether there is one.
func (l LocalState) PendingRewind() (PendingRewind, bool) {
	if l.Unfinished == nil {
		return PendingRewind{}, false
	}
	return l.Unfinished.Rewind, l.Unfinished.Rewind != PendingRewind{}
}

// ReadySlots lists the standby's copies of logical replication slots that are safe to keep if the standby is promoted.
// The list was checked against the primary of Epoch, so it becomes invalid when the node follows a later primary.
type ReadySlots struct {
	Epoch fsm.Epoch `json:"epoch"`
	Names []string  `json:"names"`
}

// NamesFor returns the names of the logical slots that are safe to keep after a promotion. followedEpoch is the epoch
// of the primary that this standby followed last. The result is nil if the list was recorded for another epoch, or if r
// is nil.
func (r *ReadySlots) NamesFor(followedEpoch fsm.Epoch) []string {
	if r == nil || r.Epoch != followedEpoch {
		return nil
	}
	return r.Names
}

// Path returns the path of local.json, the file that stores the LocalState.
func (s *StateStore) Path() string { return filepath.Join(s.Host.RunDir, "local.json") }

// Read returns the saved local state, or an empty state if none is saved. It does not wait for a concurrent update.
func (s *StateStore) Read() (LocalState, error) {
	l, err := s.readFile()
	isMissing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !isMissing {
		return LocalState{}, message.Errorf("could not read the node's state file %s: %w;"+
			"\nDETAIL: this node's data cannot be trusted without it:"+
			"\nHINT: restore the file, or remove both the file and the data directory", s.Path(), err)
	}
	if l.Lineage == nil {
		l.Lineage = map[fsm.Timeline]fsm.Epoch{}
	}
	if !isMissing {
		s.applyFlushUpdate(&l)
	}
	return l, nil
}

// readFile returns the content of local.json, which the caller may modify. The content is cached, because every
// iteration of the agent's loop reads it several times.
func (s *StateStore) readFile() (l LocalState, err error) {
	s.readMu.Lock()
	defer s.readMu.Unlock()
	st, err := os.Stat(s.Path())
	if err != nil {
		return l, err
	}
	if was := s.cachedInfo; was == nil || !os.SameFile(st, was) || !st.ModTime().Equal(was.ModTime()) ||
		st.Size() != was.Size() {
		if err := ReadRunJSON(s.Path(), &l); err != nil {
			return LocalState{}, err
		}
		s.cachedInfo, s.cached = st, l
	}
	return s.cached.clone(), nil
}

// clone returns a copy of l that shares no map, slice or pointer with l.
func (l LocalState) clone() LocalState {
	l.Lineage, l.IncompleteDirs = maps.Clone(l.Lineage), slices.Clone(l.IncompleteDirs)
	if r := l.ReadySlots; r != nil {
		l.ReadySlots = &ReadySlots{Epoch: r.Epoch, Names: slices.Clone(r.Names)}
	}
	if l.Unfinished != nil {
		u := *l.Unfinished
		l.Unfinished, u.ExternalLocations = &u, maps.Clone(u.ExternalLocations)
		if u.Swap != nil {
			swap := *u.Swap
			u.Swap = &swap
			swap.Lineage = maps.Clone(swap.Lineage)
			swap.Note.Lineage = maps.Clone(swap.Note.Lineage)
		}
	}
	return l
}

// Update calls f to modify the local state, and durably saves the result unless f returns an error.
func (s *StateStore) Update(f func(*LocalState) error) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	l, err := s.Read()
	if err != nil {
		return err
	}
	if err := f(&l); err != nil {
		return err
	}
	l.Revision = rand.Text()
	return s.Host.writeRecord(s.Path(), l)
}

// Promise durably records that this node will never again follow the primary of an epoch below the given epoch, much as
// a Raft node persists its vote. It is idempotent, and returns ErrPromised if a higher epoch is already recorded.
func (s *StateStore) Promise(epoch fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if epoch.Less(l.Promise) {
			return fmt.Errorf("cannot accept epoch %s: %w: %s", epoch, ErrPromised, l.Promise)
		}
		l.Promise = epoch
		return nil
	})
}

// SetLineage durably records, for each of the given timelines, the epoch whose primary created it. Two primaries can
// choose the same timeline number, so only the epoch identifies a timeline. The caller must record this before the
// server writes or streams WAL on these timelines.
func (s *StateStore) SetLineage(epochs map[fsm.Timeline]fsm.Epoch) error {
	l, err := s.Read()
	if err != nil {
		return err
	}
	known := maps.Clone(l.Lineage)
	maps.Copy(known, epochs)
	if maps.Equal(known, l.Lineage) {
		return nil
	}
	return s.Update(func(l *LocalState) error {
		maps.Copy(l.Lineage, epochs)
		return nil
	})
}

// SetPledge durably records the length of this node's failsafe guarantee. In failsafe mode, a primary keeps running
// without a Raft majority, because the other members guarantee not to become primary for that long. The record lets a
// restarted agent honour the guarantee. A length of 0 means that no guarantee is in force.
func (s *StateStore) SetPledge(length time.Duration) error {
	return s.Update(func(l *LocalState) error {
		l.Pledge = length
		return nil
	})
}

// SetMaintenanceIndex durably records the Raft index at which maintenance mode began. In maintenance mode the server is
// unmanaged. An index of 0 means that the server is managed.
func (s *StateStore) SetMaintenanceIndex(raftIndex uint64) error {
	return s.Update(func(l *LocalState) error {
		if l.MaintenanceIndex != 0 && raftIndex == 0 {
			l.ShortenedEpoch = fsm.Epoch{}
		}
		l.MaintenanceIndex = raftIndex
		return nil
	})
}

// MarkUnfinished durably records that a clone or rewind has begun, so that the server is not started on incomplete
// data. The argument kind is "clone" or "rewind".
func (s *StateStore) MarkUnfinished(kind string) error {
	return s.Update(func(l *LocalState) error {
		l.Unfinished = &Unfinished{Kind: kind, Since: time.Now().UTC()}
		return nil
	})
}

// MarkFinished durably records that the data directory is complete after initdb, a clone, a rewind or a restore. It
// stores the new system identifier and the epoch of each timeline, and clears the facts about the previous contents.
func (s *StateStore) MarkFinished(systemID string, lineage map[fsm.Timeline]fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if u := l.Unfinished; u != nil && u.Swap != nil && u.Swap.Restore != "" {
			l.RestoredCopy, l.InstalledRestore = "", u.Swap.Restore
		}
		l.Lineage = lineage
		l.SystemID = systemID
		l.Unfinished = nil
		l.ReadySlots = nil
		l.Checkpoint = 0
		l.IsOlderCopy = false
		l.OlderCopyID = ""
		l.DirectoryID, l.Flushed = "", FlushRecord{}
		return nil
	})
}

// SetReadySlots durably records which of this standby's copies of logical slots are safe to keep after a promotion.
func (s *StateStore) SetReadySlots(r ReadySlots) error {
	return s.Update(func(l *LocalState) error {
		l.ReadySlots = &r
		return nil
	})
}

// Swap is the durable record of a finished clone or restore that is being renamed to become the data directory. It
// holds all that is needed to complete the renames after a crash.
type Swap struct {
	From     string                     `json:"from"`  // the new directory
	Inode    uint64                     `json:"inode"` // of the new directory; a rename keeps it
	Stamp    string                     `json:"stamp"` // the timestamp in the old directory's new name
	Note     SetAsideNote               `json:"note"`  // is written into the old directory
	SystemID string                     `json:"system_id"`
	Lineage  map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`
	Restore  string                     `json:"restore,omitempty"` // the ID of the restore; empty for a clone
}

// SetAsideNote describes an old data directory that a clone or restore has replaced, and that was renamed instead of
// deleted. The note is stored as a JSON file in that directory.
type SetAsideNote struct {
	At         time.Time `json:"at"`
	ReplacedBy string    `json:"replaced_by"` // for the operator: the clone's source, or the name of the procedure
	// IsHalfRewound means that the directory is the unusable result of an unfinished rewind, from an ancestor of the
	// clone's source. IsPrefix is then set too, because the rewind has saved the diverged WAL elsewhere.
	IsHalfRewound bool `json:"half_rewound,omitempty"`
	// IsPrefix means that all WAL in the directory came from the primary of that time, so it holds no unique commits.
	IsPrefix bool                       `json:"prefix"`
	Lineage  map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"` // the epoch that created each timeline
}

// FlushRecord records how far the server has flushed its WAL, so that a later loss of WAL can be detected. Operations
// that discard WAL on purpose, such as a clone, a rewind or a restore, clear the record.
type FlushRecord struct {
	// Timeline and LSN are the highest flush position that was observed.
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      fsm.LSN      `json:"lsn,omitempty"`
	// BootID is the kernel's boot ID at the time when the server last had all WAL of its group. While the boot ID is
	// unchanged, no power failure can have lost a write, so a gap in the WAL means corruption. BootID is empty until
	// the server has caught up once.
	BootID string `json:"boot,omitempty"`
}

// LimitTo returns the LSN up to which the recorded WAL is part of the timeline history h. That is the recorded flush
// LSN, or the LSN at which the history branched off the recorded timeline, whichever is lower.
func (r FlushRecord) LimitTo(h pgformat.History) fsm.LSN {
	for _, e := range h.Entries {
		if e.Timeline >= r.Timeline {
			return min(r.LSN, e.End)
		}
	}
	return r.LSN
}

// WasShortenedOn reports whether this node lost WAL of the given timeline and then ran as a primary on that same
// timeline. It has then written new commits at LSNs where a standby may still hold the lost commits, so neither server
// is known to have all commits.
func (l LocalState) WasShortenedOn(timeline fsm.Timeline) bool {
	return !l.ShortenedEpoch.IsZero() && l.ShortenedEpoch == l.Lineage[timeline]
}
