package host

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"matriarch/internal/util/osuser"
)

// flushFile is flushed.json, which holds a newer WAL flush position than the main state file, local.json. The position
// changes every second, and an fsync that often would slow down a switchover, so updates of flushed.json are not
// synced. After a power failure the file may hold an earlier position, which is still a valid lower bound.
type flushFile struct {
	load   sync.Once
	latest atomic.Pointer[FlushUpdate]
	file   *os.File // nil before the first write
}

// FlushUpdate is the content of flushed.json, a small file that is updated often with the WAL flush position. That
// position overrides the older position in the main state file, local.json, but only while both files have the same
// Revision. Every write of local.json changes the Revision, and so invalidates flushed.json.
type FlushUpdate struct {
	Revision string      `json:"revision"`
	Record   FlushRecord `json:"record"`
}

// flushFileSize is the fixed size of the file in bytes. It is one disk sector, so a write in place is never torn.
const flushFileSize = 512

// FlushFilePath returns the path of flushed.json, which holds the latest recorded WAL flush position.
func (s *StateStore) FlushFilePath() string { return filepath.Join(s.Host.RunDir, "flushed.json") }

// applyFlushUpdate overrides l.Flushed with the position in flushed.json, if the file is readable and matches
// l.Revision.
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

// SaveFlushUpdate writes a new WAL flush position to flushed.json. Only the write that creates the file is synced: if a
// later update is lost, the older position is still a valid lower bound. The caller must not call it concurrently.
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
	// Create a new file, because an existing one could be a link to another file.
	if err := s.Host.WriteRunFile(s.FlushFilePath(), text, AgentOnly); err != nil {
		return err
	}
	return osuser.WithOwnRights(func() (err error) {
		s.flush.file, err = os.OpenFile(s.FlushFilePath(), os.O_WRONLY, 0)
		return err
	})
}

// CloseFlushFile closes flushed.json. It must not run at the same time as SaveFlushUpdate.
func (s *StateStore) CloseFlushFile() {
	if s.flush.file != nil {
		_ = s.flush.file.Close() // A lost write only leaves an earlier record.
		s.flush.file = nil
	}
}
