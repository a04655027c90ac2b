package pgmanager

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"matriarch/fsm"
)

// ErrPromised means that this node has promised a newer epoch than the one asked for.
var ErrPromised = errors.New("a newer epoch is promised")

// ErrUnfinished means that a clone or rewind of the data directory did not end: it may be neither started nor trusted.
var ErrUnfinished = errors.New("an unfinished clone or rewind")

// Unfinished marks a clone or rewind that has begun.
type Unfinished struct {
	Kind  string    `json:"kind"` // clone or rewind
	Since time.Time `json:"since"`
	// Whole: the data directory is as it was before the clone began, and can be started. That ends the clone.
	Whole bool `json:"whole,omitempty"`
	// Swap: the clone is complete, and on its way into the place of the data directory.
	Swap *Swap `json:"swap,omitempty"`
	// Epoch of the primary that a clone comes from.
	Epoch fsm.Epoch `json:"epoch,omitzero"`
	// Prefix: a clone that will set aside nothing that its group has not.
	Prefix bool `json:"prefix,omitempty"`
	// Asked: see CloneMethod.
	Asked string `json:"asked,omitempty"`
	// Delete: the old data directory is being deleted, under this stamp.
	Delete string `json:"delete,omitempty"`
	// Places: where the deleted directory had its WAL and its tablespaces.
	Places map[string]string `json:"places,omitempty"`
	// Why: the error of a rewind that failed; empty when it was interrupted.
	Why string `json:"why,omitempty"`
}

// Local is the node's durable record about its data directory, kept outside of it.
type Local struct {
	Promise    fsm.Epoch                  `json:"promise"`           // nothing below it is followed any more
	Lineage    map[fsm.Timeline]fsm.Epoch `json:"lineage,omitempty"` // which epoch made each timeline held here
	Unfinished *Unfinished                `json:"unfinished,omitempty"`
	SystemID   string                     `json:"system_id,omitempty"`
	Pledge     time.Duration              `json:"word_ns,omitempty"` // it pledged to a primary to stay a standby for so long, and that may still be in force
	Free       uint64                     `json:"free,omitempty"`    // people work on the server since the entry with this index, and it is left alone; 0: it is managed
	ReadySlots *ReadySlots                `json:"ready_slots,omitempty"`
	Scrap      []string                   `json:"scrap,omitempty"`      // folders that a clone makes: of no use until it is complete
	Checkpoint fsm.LSN                    `json:"checkpoint,omitempty"` // the latest one in the data directory
	Older      bool                       `json:"older,omitempty"`      // see keepAge
	Copy       string                     `json:"copy,omitempty"`       // the older data directory, by which
	Past       string                     `json:"past,omitempty"`       // the restore whose finished copy lies beside the data directory
	Restored   string                     `json:"restored,omitempty"`   // the last one whose copy took its place

	Directory string      `json:"directory,omitempty"` // identifies the data directory that ran here, see detectHotCopy
	Flushed   FlushRecord `json:"flushed,omitzero"`
	Revision  string      `json:"revision,omitempty"` // a random text that is new after every change, see flushUpdate
	// ShortenedEpoch is the epoch of the timeline on which detectShortenedPrimary has set Older. Older then stays set
	// on a primary until it has been elected again, or until an operator has ended a maintenance.
	ShortenedEpoch fsm.Epoch `json:"shortened_epoch,omitzero"`

	// RestoredLastCommitTime is the time of the last transaction in the restored copy.
	RestoredLastCommitTime time.Time `json:"restored_last_time,omitzero"`
}

// Broken reports whether the data directory can be neither started nor trusted.
func (l Local) Broken() bool { return l.Unfinished != nil && !l.Unfinished.Whole }

// ReadySlots are copies of logical slots that a promotion may keep, if the epoch followed before it was this one.
type ReadySlots struct {
	Epoch fsm.Epoch `json:"epoch"`
	Names []string  `json:"names"`
}

// Under are the names that are valid for the epoch that is, or was last, followed.
func (r *ReadySlots) Under(e fsm.Epoch) []string {
	if r == nil || r.Epoch != e {
		return nil
	}
	return r.Names
}

func (m *Manager) localFile() string { return filepath.Join(m.cfg.RunDir, "local.json") }

// Local reads the record; a missing one is empty. It does not wait for a change that is being written.
func (m *Manager) Local() (Local, error) {
	l := Local{Lineage: map[fsm.Timeline]fsm.Epoch{}}
	b, err := m.localText()
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	if err != nil {
		return Local{}, fmt.Errorf("read the local record %s: %w; without it this node's data cannot be trusted: restore the file, or remove it together with the data directory", m.localFile(), err)
	}
	if l.Lineage == nil {
		l.Lineage = map[fsm.Timeline]fsm.Epoch{}
	}
	m.applyFlushUpdate(&l)
	return l, nil
}

// localText is what the file says: asked for in every round, and changed in few.
func (m *Manager) localText() ([]byte, error) {
	m.readMu.Lock()
	defer m.readMu.Unlock()
	st, err := os.Stat(m.localFile())
	if err != nil {
		return nil, err
	}
	if was := m.localSeen; was != nil && os.SameFile(st, was) && st.ModTime().Equal(was.ModTime()) && st.Size() == was.Size() {
		return m.localRead, nil
	}
	b, err := readOurs(m.localFile())
	if err == nil {
		m.localSeen, m.localRead = st, b
	}
	return b, err
}

// change rewrites the record durably.
func (m *Manager) change(f func(*Local) error) error {
	m.localMu.Lock()
	defer m.localMu.Unlock()
	l, err := m.Local()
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
	if err := m.makeOurs(m.cfg.RunDir); err != nil {
		return err
	}
	return m.keep(m.localFile(), append(b, '\n'), ours)
}

// Promise durably rules out every epoch below e. It is idempotent; a lower epoch than the promised one is ErrPromised.
func (m *Manager) Promise(e fsm.Epoch) error {
	return m.change(func(l *Local) error {
		if e.Less(l.Promise) {
			return fmt.Errorf("promise epoch %s: %w: %s", e, ErrPromised, l.Promise)
		}
		l.Promise = e
		return nil
	})
}

// SetLineage records which epoch made timelines that are held here, before the first byte of them is written or followed.
func (m *Manager) SetLineage(made map[fsm.Timeline]fsm.Epoch) error {
	l, err := m.Local()
	if err != nil {
		return err
	}
	known := maps.Clone(l.Lineage)
	maps.Copy(known, made)
	if maps.Equal(known, l.Lineage) {
		return nil
	}
	return m.change(func(l *Local) error {
		maps.Copy(l.Lineage, made)
		return nil
	})
}

// SetPledge records for how long this node has pledged not to become primary; 0: no pledge is in force any more.
func (m *Manager) SetPledge(length time.Duration) error {
	return m.change(func(l *Local) error {
		l.Pledge = length
		return nil
	})
}

// SetFree records the maintenance in which the server is left alone; 0: it is managed.
func (m *Manager) SetFree(maintenance uint64) error {
	return m.change(func(l *Local) error {
		if l.Free != 0 && maintenance == 0 {
			l.ShortenedEpoch = fsm.Epoch{}
		}
		l.Free = maintenance
		return nil
	})
}

// begin marks the data directory as under construction.
func (m *Manager) begin(kind string) error {
	return m.change(func(l *Local) error {
		l.Unfinished = &Unfinished{Kind: kind, Since: time.Now().UTC()}
		return nil
	})
}

// finish records what the data directory holds now and removes the mark.
func (m *Manager) finish(systemID string, lineage map[fsm.Timeline]fsm.Epoch) error {
	return m.change(func(l *Local) error {
		if u := l.Unfinished; u != nil && u.Swap != nil && u.Swap.Restore != "" {
			l.Past, l.Restored = "", u.Swap.Restore
		}
		l.Lineage = lineage
		l.SystemID, l.Unfinished, l.ReadySlots, l.Checkpoint, l.Older, l.Copy = systemID, nil, nil, 0, false, ""
		l.Directory, l.Flushed = "", FlushRecord{}
		return nil
	})
}
