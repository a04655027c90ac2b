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
	host *Host

	writeMu sync.Mutex // held while local.json, or a file that must agree with it, is written

	readMu     sync.Mutex  // guards cachedInfo and cachedText
	cachedInfo fs.FileInfo // describes local.json when it was last read
	cachedText []byte

	flush flushFile
}

// NewStateStore returns the StateStore of a server. A server must have only one.
func NewStateStore(h *Host) *StateStore {
	return &StateStore{host: h}
}

// ErrPromised means that this node has promised a newer epoch than the one asked for.
var ErrPromised = errors.New("a newer epoch is promised")

// ErrUnfinished means that a clone or rewind of the data directory did not end: it may be neither started nor trusted.
var ErrUnfinished = errors.New("an unfinished clone or rewind")

// Unfinished marks a clone or rewind that has begun.
type Unfinished struct {
	Kind  string    `json:"kind"` // clone or rewind
	Since time.Time `json:"since"`
	// OldDataIntact: the data directory is as it was before the clone began, and can be started. That ends the clone.
	OldDataIntact bool `json:"whole,omitempty"`
	// Swap: the clone is complete, and on its way into the place of the data directory.
	Swap *Swap `json:"swap,omitempty"`
	// Epoch of the primary that a clone comes from.
	Epoch fsm.Epoch `json:"epoch,omitzero"`
	// Prefix: a clone that will set aside nothing that its group has not.
	Prefix bool `json:"prefix,omitempty"`
	// RequestedSource: see CloneMethod.
	RequestedSource string `json:"asked,omitempty"`
	// Delete: the old data directory is being deleted, under this stamp.
	Delete string `json:"delete,omitempty"`
	// Places: where the deleted directory had its WAL and its tablespaces.
	Places map[string]string `json:"places,omitempty"`
	// Error: the error of a rewind that failed; empty when it was interrupted.
	Error string `json:"why,omitempty"`
}

// LocalState is the node's durable record about its data directory, kept outside of it.
type LocalState struct {
	Promise          fsm.Epoch                  `json:"promise"`           // nothing below it is followed any more
	Lineage          map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"` // which epoch made each timeline held here
	Unfinished       *Unfinished                `json:"unfinished,omitempty"`
	SystemID         string                     `json:"system_id,omitempty"`
	Pledge           time.Duration              `json:"word_ns,omitempty"` // it pledged to a primary to stay a standby for so long, and that may still be in force
	MaintenanceIndex uint64                     `json:"free,omitempty"`    // people work on the server since the entry with this index, and it is left alone; 0: it is managed
	ReadySlots       *ReadySlots                `json:"ready_slots,omitempty"`
	Scrap            []string                   `json:"scrap,omitempty"`      // folders that a clone makes: of no use until it is complete
	Checkpoint       fsm.LSN                    `json:"checkpoint,omitempty"` // the latest one in the data directory
	IsOlderCopy      bool                       `json:"older,omitempty"`      // see trackCheckpoint
	OlderCopyID      string                     `json:"copy,omitempty"`       // the older data directory, by which
	RestoredCopy     string                     `json:"past,omitempty"`       // the restore whose finished copy lies beside the data directory
	InstalledRestore string                     `json:"restored,omitempty"`   // the last one whose copy took its place

	Directory string      `json:"directory,omitempty"` // identifies the data directory that ran here, see detectHotCopy
	Flushed   FlushRecord `json:"flushed,omitzero"`
	Revision  string      `json:"revision,omitempty"` // a random text that is new after every change, see FlushUpdate
	// ShortenedEpoch is the epoch of the timeline on which detectShortenedPrimary has set Older. Older then stays set
	// on a primary until it has been elected again, or until an operator has ended a maintenance.
	ShortenedEpoch fsm.Epoch `json:"shortened_epoch,omitzero"`

	// RestoredLastCommitTime is the time of the last transaction in the restored copy.
	RestoredLastCommitTime time.Time `json:"restored_last_time,omitzero"`
}

// IsBroken reports whether the data directory can be neither started nor trusted.
func (l LocalState) IsBroken() bool { return l.Unfinished != nil && !l.Unfinished.OldDataIntact }

// ReadySlots are copies of logical slots that a promotion may keep, if the epoch followed before it was this one.
type ReadySlots struct {
	Epoch fsm.Epoch `json:"epoch"`
	Names []string  `json:"names"`
}

// NamesFor are the names that are valid for the epoch that is, or was last, followed.
func (r *ReadySlots) NamesFor(e fsm.Epoch) []string {
	if r == nil || r.Epoch != e {
		return nil
	}
	return r.Names
}

func (s *StateStore) Path() string { return filepath.Join(s.host.RunDir, "local.json") }

// Read reads the record; a missing one is empty. It does not wait for a change that is being written.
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
		return LocalState{}, fmt.Errorf("read the local record %s: %w; without it this node's data cannot be trusted: restore the file, or remove it together with the data directory", s.Path(), err)
	}
	if l.Lineage == nil {
		l.Lineage = map[fsm.Timeline]fsm.Epoch{}
	}
	s.applyFlushUpdate(&l)
	return l, nil
}

// readText is what the file says: asked for in every round, and changed in few.
func (s *StateStore) readText() ([]byte, error) {
	s.readMu.Lock()
	defer s.readMu.Unlock()
	st, err := os.Stat(s.Path())
	if err != nil {
		return nil, err
	}
	if was := s.cachedInfo; was != nil && os.SameFile(st, was) && st.ModTime().Equal(was.ModTime()) && st.Size() == was.Size() {
		return s.cachedText, nil
	}
	b, err := ReadRunFile(s.Path())
	if err == nil {
		s.cachedInfo, s.cachedText = st, b
	}
	return b, err
}

// Update rewrites the record durably.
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
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the local record: %w", err)
	}
	if err := s.host.MakeRunDir(s.host.RunDir); err != nil {
		return err
	}
	return s.host.WriteRunFile(s.Path(), append(b, '\n'), AgentOnly)
}

// Promise durably rules out every epoch below e. It is idempotent; a lower epoch than the promised one is ErrPromised.
func (s *StateStore) Promise(e fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if e.Less(l.Promise) {
			return fmt.Errorf("promise epoch %s: %w: %s", e, ErrPromised, l.Promise)
		}
		l.Promise = e
		return nil
	})
}

// SetLineage records which epoch made timelines that are held here, before the first byte of them is written or followed.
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

// SetPledge records for how long this node has pledged not to become primary; 0: no pledge is in force any more.
func (s *StateStore) SetPledge(length time.Duration) error {
	return s.Update(func(l *LocalState) error {
		l.Pledge = length
		return nil
	})
}

// SetMaintenanceIndex records the maintenance in which the server is left alone; 0: it is managed.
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

// MarkFinished records what the data directory holds now and removes the mark.
func (s *StateStore) MarkFinished(systemID string, lineage map[fsm.Timeline]fsm.Epoch) error {
	return s.Update(func(l *LocalState) error {
		if u := l.Unfinished; u != nil && u.Swap != nil && u.Swap.Restore != "" {
			l.RestoredCopy, l.InstalledRestore = "", u.Swap.Restore
		}
		l.Lineage = lineage
		l.SystemID, l.Unfinished, l.ReadySlots, l.Checkpoint, l.IsOlderCopy, l.OlderCopyID = systemID, nil, nil, 0, false, ""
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

// Swap is a finished clone on its way into the place of the data directory.
type Swap struct {
	From     string                     `json:"from"`  // the new directory
	Inode    uint64                     `json:"inode"` // of it, which it keeps
	Stamp    string                     `json:"stamp"` // names where the old one goes
	Note     SetAsideNote               `json:"note"`  // for the old one
	SystemID string                     `json:"system_id"`
	Lineage  map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`
	Restore  string                     `json:"restore,omitempty"` // that made it; empty: it is a clone
}

// SetAsideNote tells, inside a data directory set aside, what it is.
type SetAsideNote struct {
	At      time.Time                  `json:"at"`
	For     string                     `json:"replaced_by_clone_of"` // host:port
	Prefix  bool                       `json:"prefix"`               // every byte of it came from the primary of that time
	Lineage map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"`    // which epoch made the timelines in it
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
