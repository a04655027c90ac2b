package pgmanager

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
	latest atomic.Pointer[flushUpdate]
	file   *os.File // guarded by the token of Manager.flushedWrite; nil before the first write
}

// flushUpdate replaces Local.Flushed while local.json has the given revision. Every change of local.json thus voids it.
type flushUpdate struct {
	Revision string      `json:"revision"`
	Record   FlushRecord `json:"record"`
}

// flushFileSize is the fixed size of the file in bytes. It is one disk sector, so a write in place is never torn.
const flushFileSize = 512

func (m *Manager) flushFilePath() string { return filepath.Join(m.cfg.RunDir, "flushed.json") }

// applyFlushUpdate sets l.Flushed to the newest record. A missing or unreadable file leaves it unchanged.
func (m *Manager) applyFlushUpdate(l *Local) {
	m.flushFile.load.Do(func() {
		var saved flushUpdate
		if b, err := readOurs(m.flushFilePath()); err == nil && json.Unmarshal(b, &saved) == nil {
			m.flushFile.latest.Store(&saved)
		}
	})
	if u := m.flushFile.latest.Load(); u != nil && u.Revision != "" && u.Revision == l.Revision {
		l.Flushed = u.Record
	}
}

// saveFlushUpdate writes u to the file. The caller holds the token of m.flushedWrite.
func (m *Manager) saveFlushUpdate(u flushUpdate) error {
	text, err := json.Marshal(u)
	if err != nil {
		return err
	}
	text = fmt.Appendf(nil, "%-*s\n", flushFileSize-1, text)
	m.flushFile.latest.Store(&u)
	if f := m.flushFile.file; f != nil {
		_, err = f.WriteAt(text, 0)
		return err
	}
	if err := m.keep(m.flushFilePath(), text, ours); err != nil { // A new file cannot be a link to another one.
		return err
	}
	return account.Own(func() (err error) {
		m.flushFile.file, err = os.OpenFile(m.flushFilePath(), os.O_WRONLY, 0)
		return err
	})
}

// close releases the file. The caller holds the token of Manager.flushedWrite.
func (f *flushFile) close() {
	if f.file != nil {
		_ = f.file.Close() // A lost write only leaves an earlier record.
		f.file = nil
	}
}
