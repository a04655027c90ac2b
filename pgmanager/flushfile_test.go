package pgmanager

import (
	"log/slog"
	"os"
	"testing"
)

func TestFlushUpdateLastsUntilItIsCleared(t *testing.T) {
	n := primary(t)
	n.eventually("has recorded a flush position", func(Observation) bool {
		_, err := os.Stat(n.flushFilePath())
		return err == nil
	})
	n.flushedWrite <- struct{}{} // No observation writes the file from now on.
	defer func() { <-n.flushedWrite }()
	save := func(record FlushRecord) {
		l, err := n.Local()
		n.must(err)
		n.must(n.saveFlushUpdate(flushUpdate{l.Revision, record}))
	}
	check := func(when string, want FlushRecord) {
		t.Helper()
		restarted, err := New(n.cfg, slog.New(slog.DiscardHandler))
		n.must(err)
		for _, m := range []*Manager{n.Manager, restarted} {
			if l, err := m.Local(); err != nil || l.Flushed != want {
				t.Errorf("%s: %+v, %v; want %+v", when, l.Flushed, err, want)
			}
		}
	}
	n.aging <- struct{}{} // Nor does any change local.json.
	defer func() { <-n.aging }()
	record := FlushRecord{Timeline: 2, LSN: 1 << 40, Boot: bootID()}
	save(record)
	check("after an update", record)
	n.must(n.SetFree(0))
	n.must(os.WriteFile(n.flushFilePath(), nil, 0o600))
	check("after another change and a power cut", record)
	save(FlushRecord{Timeline: 2, LSN: 1 << 41})
	n.must(n.change(func(l *Local) error { l.Flushed = FlushRecord{}; return nil }))
	check("after the record was cleared", FlushRecord{})
}
