package host

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// StateStore keeps the node's durable record about its data directory in local.json and flushed.json.
type StateStore struct {
	Host *Host

	writeMu sync.Mutex // held while local.json, or a file that must agree with it, is written

	readMu     sync.Mutex  // guards cachedInfo and cachedText
	cachedInfo fs.FileInfo // describes local.json when it was last read
	cachedText []byte

	flush flushFile
}

// ErrPromised means that this node has promised a newer epoch than the requested one.
var ErrPromised = errors.New("a newer epoch is promised")

// ErrUnfinished means that a clone or rewind did not finish, so the data directory may be neither started nor trusted.
var ErrUnfinished = errors.New("an unfinished clone or rewind")

// Unfinished marks a clone or rewind that has begun.
type Unfinished struct {
	Kind  string    `json:"kind"` // clone or rewind
	Since time.Time `json:"since"`
	// OldDataIntact means that the clone has not touched the data directory. Starting the server abandons the clone.
	OldDataIntact bool `json:"old_data_intact,omitempty"`
	// Swap is set once the clone is complete and is being moved into place.
	Swap *Swap `json:"swap,omitempty"`
	// Epoch is the epoch of the primary that is cloned.
	Epoch fsm.Epoch `json:"epoch,omitzero"`
	// Prefix means that the old data directory has no WAL that its group is missing.
	Prefix bool `json:"prefix,omitempty"`
	// RequestedSource is the source that an operator has chosen for the clone.
	RequestedSource string `json:"requested_source,omitempty"`
	// Delete is the timestamp under which the old data directory is being deleted.
	Delete string `json:"delete,omitempty"`
	// Places holds the locations of the WAL and the tablespaces of the deleted directory.
	Places map[string]string `json:"places,omitempty"`
	// Error is the error of a failed rewind. It is empty if the rewind was interrupted.
	Error string `json:"error,omitempty"`
}

// LocalState is the node's durable record about its data directory, kept outside of it.
type LocalState struct {
	Promise    fsm.Epoch                  `json:"promise"`           // no lower epoch is followed any more
	Lineage    map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"` // the epoch that created each timeline
	Unfinished *Unfinished                `json:"unfinished,omitempty"`
	SystemID   string                     `json:"system_id,omitempty"`
	// Pledge is how long the node has pledged to a primary to stay a standby. The pledge may still be in force.
	Pledge time.Duration `json:"pledge_ns,omitempty"`
	// MaintenanceIndex is the Raft index at which the server's maintenance began, or 0 if the server is managed.
	MaintenanceIndex uint64      `json:"maintenance_index,omitempty"`
	ReadySlots       *ReadySlots `json:"ready_slots,omitempty"`
	Scrap            []string    `json:"scrap,omitempty"` // the directories of an incomplete copy
	// the latest checkpoint of the data directory
	Checkpoint fsm.LSN `json:"checkpoint,omitempty"`
	// an older copy has replaced the data directory
	IsOlderCopy bool   `json:"is_older_copy,omitempty"`
	OlderCopyID string `json:"older_copy_id,omitempty"` // identifies that copy
	// the restore whose finished copy lies beside the data directory
	RestoredCopy string `json:"restored_copy,omitempty"`
	// the last restore whose copy was installed
	InstalledRestore string `json:"installed_restore,omitempty"`

	Directory string      `json:"directory,omitempty"` // identifies the data directory that ran here, see detectHotCopy
	Flushed   FlushRecord `json:"flushed,omitzero"`
	Revision  string      `json:"revision,omitempty"` // a random text that is new after every change, see FlushUpdate
	// ShortenedEpoch is the epoch of the timeline on which a primary was started with less WAL than it had flushed.
	// IsOlderCopy then stays set on a primary until it is elected again, or until an operator ends a maintenance.
	ShortenedEpoch fsm.Epoch `json:"shortened_epoch,omitzero"`

	// RestoredLastCommitTime is the time of the last transaction in the restored copy.
	RestoredLastCommitTime time.Time `json:"restored_last_time,omitzero"`
}

// IsBroken reports whether the data directory can be neither started nor trusted.
func (l LocalState) IsBroken() bool { return l.Unfinished != nil && !l.Unfinished.OldDataIntact }

// ReadySlots names the copies of logical slots that a promotion may keep, if the node last followed this epoch.
type ReadySlots struct {
	Epoch fsm.Epoch `json:"epoch"`
	Names []string  `json:"names"`
}

// NamesFor returns the names that are valid if e is the epoch that the node follows or last followed.
func (r *ReadySlots) NamesFor(e fsm.Epoch) []string {
	if r == nil || r.Epoch != e {
		return nil
	}
	return r.Names
}

// Path returns the path of local.json.
func (s *StateStore) Path() string { return filepath.Join(s.Host.RunDir, "local.json") }

// Read returns the record, or an empty one if there is none. It does not wait for an update that is being written.
func (s *StateStore) Read() (LocalState, error) {
	l := LocalState{Lineage: map[fsm.Timeline]fsm.Epoch{}}
	b, err := s.readText()
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	if err != nil {
		return LocalState{}, fmt.Errorf("read the local record %s: %w; without it this node's data cannot be "+
			"trusted: restore the file, or remove it together with the data directory", s.Path(), err)
	}
	if l.Lineage == nil {
		l.Lineage = map[fsm.Timeline]fsm.Epoch{}
	}
	s.applyFlushUpdate(&l)
	return l, nil
}

// readText returns the content of local.json. It is cached, because every round of the agent reads it.
func (s *StateStore) readText() ([]byte, error) {
	s.readMu.Lock()
	defer s.readMu.Unlock()
	st, err := os.Stat(s.Path())
	if err != nil {
		return nil, err
	}
	if was := s.cachedInfo; was != nil && os.SameFile(st, was) && st.ModTime().Equal(was.ModTime()) &&
		st.Size() == was.Size() {
		return s.cachedText, nil
	}
	b, err := ReadRunFile(s.Path())
	if err == nil {
		s.cachedInfo, s.cachedText = st, b
	}
	return b, err
}

// Update lets f change the record, and saves the result durably unless f fails.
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

// Promise durably rules out every epoch below e. It is idempotent, and returns ErrPromised if e is below the promise.
func (s *StateStore) Promise(e fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if e.Less(l.Promise) {
			return fmt.Errorf("promise epoch %s: %w: %s", e, ErrPromised, l.Promise)
		}
		l.Promise = e
		return nil
	})
}

// SetLineage records which epochs created the given timelines. It must be called before their WAL is written or
// followed.
func (s *StateStore) SetLineage(made map[fsm.Timeline]fsm.Epoch) error {
	l, err := s.Read()
	if err != nil {
		return err
	}
	known := maps.Clone(l.Lineage)
	maps.Copy(known, made)
	if maps.Equal(known, l.Lineage) {
		return nil
	}
	return s.Update(func(l *LocalState) error {
		maps.Copy(l.Lineage, made)
		return nil
	})
}

// SetPledge records how long this node has pledged not to become primary. 0 means that no pledge is in force.
func (s *StateStore) SetPledge(length time.Duration) error {
	return s.Update(func(l *LocalState) error {
		l.Pledge = length
		return nil
	})
}

// SetMaintenanceIndex records the maintenance during which the server is left alone. 0 means that the server is
// managed.
func (s *StateStore) SetMaintenanceIndex(maintenance uint64) error {
	return s.Update(func(l *LocalState) error {
		if l.MaintenanceIndex != 0 && maintenance == 0 {
			l.ShortenedEpoch = fsm.Epoch{}
		}
		l.MaintenanceIndex = maintenance
		return nil
	})
}

// MarkUnfinished marks the data directory as under construction.
func (s *StateStore) MarkUnfinished(kind string) error {
	return s.Update(func(l *LocalState) error {
		l.Unfinished = &Unfinished{Kind: kind, Since: time.Now().UTC()}
		return nil
	})
}

// MarkFinished records the new contents of the data directory, and removes the mark of MarkUnfinished.
func (s *StateStore) MarkFinished(systemID string, lineage map[fsm.Timeline]fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if u := l.Unfinished; u != nil && u.Swap != nil && u.Swap.Restore != "" {
			l.RestoredCopy, l.InstalledRestore = "", u.Swap.Restore
		}
		l.Lineage = lineage
		l.SystemID, l.Unfinished, l.ReadySlots = systemID, nil, nil
		l.Checkpoint, l.IsOlderCopy, l.OlderCopyID = 0, false, ""
		l.Directory, l.Flushed = "", FlushRecord{}
		return nil
	})
}

// SetReadySlots records which copies of logical slots a promotion may keep.
func (s *StateStore) SetReadySlots(r ReadySlots) error {
	return s.Update(func(l *LocalState) error {
		l.ReadySlots = &r
		return nil
	})
}

// Swap describes a finished copy that is being moved into the place of the data directory.
type Swap struct {
	From     string                     `json:"from"`  // the new directory
	Inode    uint64                     `json:"inode"` // of the new directory; a rename keeps it
	Stamp    string                     `json:"stamp"` // names the place of the old directory
	Note     SetAsideNote               `json:"note"`  // for the old one
	SystemID string                     `json:"system_id"`
	Lineage  map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`
	Restore  string                     `json:"restore,omitempty"` // the restore that built the copy; empty for a clone
}

// SetAsideNote is stored in a data directory that was set aside, and describes it.
type SetAsideNote struct {
	At      time.Time                  `json:"at"`
	For     string                     `json:"replaced_by_clone_of"` // host:port
	Prefix  bool                       `json:"prefix"`               // all its WAL came from the primary of that time
	Lineage map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`    // the epoch that created each timeline
}

// FlushRecord is the node's own evidence of how much WAL its data directory must hold. A clone, a rewind, a restore and
// TrimWAL clear it.
type FlushRecord struct {
	// Timeline and LSN are the highest flush position that was observed.
	Timeline fsm.Timeline `json:"timeline,omitempty"`
	LSN      fsm.LSN      `json:"lsn,omitempty"`
	// Boot is the kernel's boot id when the server last had all WAL of its group. Until the next boot no write can have
	// been lost in a power cut, so a gap in the WAL is damage. It is empty until the server has caught up once.
	Boot string `json:"boot,omitempty"`
}

// LimitTo returns the recorded position, or the fork if the history left the recorded timeline before that position.
func (r FlushRecord) LimitTo(h pgconf.History) fsm.LSN {
	for _, e := range h.Entries {
		if e.Timeline >= r.Timeline {
			return min(r.LSN, e.End)
		}
	}
	return r.LSN
}

// WasShortenedOn reports whether a primary ran on the timeline with less WAL than it had flushed before. Two data
// directories may then each hold commits that the other does not have, so neither is complete.
func (l LocalState) WasShortenedOn(timeline fsm.Timeline) bool {
	return !l.ShortenedEpoch.IsZero() && l.ShortenedEpoch == l.Lineage[timeline]
}
