package settings

import (
	"testing"
	"time"
)

func TestAuditWaitsForTheElection(t *testing.T) {
	m := &Auditor{Applier: &Applier{}}
	m.Applier.isOpen.Store(true)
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
			m.Applier.reloaded.Store(true)
		}
		if got := m.isDue(look.upstream != "", now); got != look.want {
			t.Errorf("%s: audit %t", look.name, got)
		}
	}
}
