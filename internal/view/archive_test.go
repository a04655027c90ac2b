package view

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
)

func TestRangeHasNoEndBeforeItIsArchived(t *testing.T) {
	ended := time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC)
	s := fsm.NewState()
	s.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	g := fsm.Group{Archived: fsm.Archived{To: ended.Add(-time.Second)}}
	g.Backups.Catalog = []fsm.Backup{{Full: true, Ended: ended}}
	if a := newArchive(s, g); !a.From.Equal(ended) || !a.To.IsZero() {
		t.Errorf("recoverable from %s to %s, want no end", a.From, a.To)
	}
}

func TestRangeExcludesDiscardedPeriods(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	s := fsm.NewState()
	s.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	g := fsm.Group{Archived: fsm.Archived{To: at(100)}}
	g.Backups.Catalog = []fsm.Backup{{Full: true, Ended: at(10)}}
	for _, r := range [][2]int64{{1, 2}, {11, 12}, {15, 16}, {17, 18}, {14, 19}} {
		g.PastRestores = append(g.PastRestores, fsm.PastRestore{To: at(r[0]), From: at(r[1])})
	}
	if d := cmp.Diff([]Period{{at(11), at(12)}, {at(14), at(19)}}, newArchive(s, g).Discarded); d != "" {
		t.Error(d)
	}
}
