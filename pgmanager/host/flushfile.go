package host

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"matriarch/internal/account"
)

// flushFile holds the FlushRecord as it has advanced since local.json was written. The record changes every second,
// and syncing it so often slows down a switchover. Updates of this file are therefore not synced. A power cut may take
// it back to an earlier record, which is still a valid lower bound.
type flushFile struct {
	load   sync.Once
	latest atomic.Pointer[FlushUpdate]
	file   *os.File // nil before the first write
}

// FlushUpdate replaces Local.Flushed while local.json has the given revision. Every change of local.json thus voids it.
type FlushUpdate struct {
	Revision string      `json:"revision"`
	Record   FlushRecord `json:"record"`
}

// flushFileSize is the fixed size of the file in bytes. It is one disk sector, so a write in place is never torn.
const flushFileSize = 512

// FlushFilePath returns the path of flushed.json.
func (s *StateStore) FlushFilePath() string { return filepath.Join(s.Host.RunDir, "flushed.json") }

// applyFlushUpdate sets l.Flushed to the newest record. A missing or unreadable file leaves it unchanged.
func (s *StateStore) applyFlushUpdate(l *LocalState) {
	s.flush.load.Do(func() {
		var saved FlushUpdate
		if ReadRunJSON(s.FlushFilePath(), &saved) == nil {
			s.flush.latest.Store(&saved)
		}
	})
	if u := s.flush.latest.Load(); u != nil && u.Revision != "" && u.Revision == l.Revision {
		l.Flushed = u.Record
	}
}

// SaveFlushUpdate writes u to the file. Calls must not overlap.
func (s *StateStore) SaveFlushUpdate(u FlushUpdate) error {
	text, err := json.Marshal(u)
	if err != nil {
		return err
	}
	text = fmt.Appendf(nil, "%-*s\n", flushFileSize-1, text)
	s.flush.latest.Store(&u)
	if f := s.flush.file; f != nil {
		_, err = f.WriteAt(text, 0)
		return err
	}
	// A new file cannot be a link to another one.
	if err := s.Host.WriteRunFile(s.FlushFilePath(), text, AgentOnly); err != nil {
		return err
	}
	return account.WithOwnRights(func() (err error) {
		s.flush.file, err = os.OpenFile(s.FlushFilePath(), os.O_WRONLY, 0)
		return err
	})
}

// CloseFlushFile releases the file. It must not run at the same time as SaveFlushUpdate.
func (s *StateStore) CloseFlushFile() {
	if s.flush.file != nil {
		_ = s.flush.file.Close() // A lost write only leaves an earlier record.
		s.flush.file = nil
	}
}
