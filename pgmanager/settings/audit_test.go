package settings

import (
	"testing"
	"time"
)

func TestAuditWaitsForTheElection(t *testing.T) {
	m := &Auditor{Applier: &Applier{}}
	m.Applier.isOpen.Store(true)
	now := time.Now()
	for _, step := range []struct {
		name, upstream string
		after          time.Duration
		reload, want   bool
	}{
		{"first poll", "a", 0, false, true},
		{"nothing new", "a", time.Second, false, false},
		{"new settings", "a", time.Second, true, true},
		{"an election starts", "", time.Second, true, false},
		{"another election starts", "", auditDelay / 2, true, false},
		{"the election takes long", "", auditDelay / 2, false, true},
		{"nothing new since", "", time.Second, false, false},
	} {
		now = now.Add(step.after)
		if step.reload {
			m.Applier.reloaded.Store(true)
		}
		if got := m.isDue(step.upstream != "", now); got != step.want {
			t.Errorf("%s: audit %t", step.name, got)
		}
	}
}
