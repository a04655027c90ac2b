package pgmanager

import (
	"testing"
	"time"
)

func TestAuditWaitsForTheElection(t *testing.T) {
	var m Manager
	m.opened.Store(true)
	now := time.Now()
	for _, look := range []struct {
		name, upstream string
		after          time.Duration
		reload, want   bool
	}{
		{"first look", "a", 0, false, true},
		{"nothing new", "a", time.Second, false, false},
		{"new settings", "a", time.Second, true, true},
		{"recruited", "", time.Second, true, false},
		{"recruited again", "", auditDelay / 2, true, false},
		{"the election lasts", "", auditDelay / 2, false, true},
		{"nothing new since", "", time.Second, false, false},
	} {
		if now = now.Add(look.after); look.reload {
			m.reloaded.Store(true)
		}
		if got := m.auditDue(Observation{Conninfo: look.upstream}, now); got != look.want {
			t.Errorf("%s: audit %t", look.name, got)
		}
	}
}

func TestLookIsPlannedOnce(t *testing.T) {
	p := primary(t)
	for range 10 {
		p.answer()
	}
	var plans int
	p.must(p.conn.QueryRow(p.ctx(), "SELECT custom_plans FROM pg_prepared_statements WHERE statement = $1", observeSQL).Scan(&plans))
	if plans != 0 {
		t.Errorf("planned %d times", plans)
	}
}
