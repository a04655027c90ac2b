package view

import (
	"testing"
	"time"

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
