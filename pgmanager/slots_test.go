package pgmanager_test

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
)

func TestSlots(t *testing.T) {
	p := pgtest.Primary(t)
	p.SQL("SELECT pg_create_physical_replication_slot('users_own')")
	p.SQL("SELECT pg_create_logical_replication_slot('m_logical', 'test_decoding')")
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	mine := pgconf.SlotName(s.ID)
	names := func() (out []string) {
		for _, x := range p.Answer().Slots {
			out = append(out, x.Name)
		}
		return out
	}
	for _, tc := range []struct{ want, made, left []string }{
		{[]string{mine, "m_b", "m_c"}, []string{"m_b", "m_c"}, []string{mine, "m_b", "m_c", "m_logical", "users_own"}},
		{[]string{mine, "m_c"}, nil, []string{mine, "m_c", "m_logical", "users_own"}},
		{nil, nil, []string{mine, "m_logical", "users_own"}}, // in use
	} {
		made, err := p.Slots.EnsureMembers(p.Ctx(), tc.want)
		p.Must(err)
		slices.Sort(tc.left)
		if got := names(); !slices.Equal(made, tc.made) || !slices.Equal(got, tc.left) {
			t.Fatalf("want %v: made %v, left %v", tc.want, made, got)
		}
	}
	if _, err := p.Slots.EnsureMembers(p.Ctx(), []string{"theirs"}); err == nil {
		t.Fatal("made a slot without our prefix")
	}
	before := p.Eventually("has a sender", func(o pgmanager.Observation) bool { return len(o.Senders) == 1 }).Senders[0].PID
	p.SQL(fmt.Sprintf("SELECT pg_terminate_backend(%d)", before))
	p.Eventually("has a new sender", func(o pgmanager.Observation) bool { return len(o.Senders) == 1 && o.Senders[0].PID != before })
	s.End(syscall.SIGQUIT)
	p.Eventually("drops the slot", func(pgmanager.Observation) bool {
		return p.Slots.Drop(p.Ctx(), mine) == nil && !slices.Contains(names(), mine)
	}) // its sender may take long to end
	p.Must(p.Slots.Drop(p.Ctx(), mine))
	if slices.Contains(names(), mine) {
		t.Fatal("slot still there")
	}
}

// TestLeftSlotForgetsRows: a former primary's slot of a consumer that had sent hot_standby_feedback.
func TestLeftSlotForgetsRows(t *testing.T) {
	soak.Only(t)
	p := pgtest.Primary(t)
	s := pgtest.NewNode(t, func(c *host.Config) { c.Parameters["hot_standby_feedback"] = "on" })
	slot := pgconf.SlotName(s.ID)
	_, err := p.Slots.EnsureMembers(p.Ctx(), []string{slot})
	p.Must(err)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}, false, nil))
	s.Follow(p, pgtest.Epoch(1))
	const keeps = "SELECT count(*)::int FROM pg_replication_slots WHERE slot_name = $1 AND xmin IS NOT NULL"
	for deadline := time.Now().Add(pgtest.Timeout); pgtest.Value[int](p, keeps, slot) == 0; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("no feedback")
		}
	}
	s.End(syscall.SIGINT)
	p.Eventually("the slot is left alone", func(o pgmanager.Observation) bool { return len(o.Slots) == 1 && !o.Slots[0].Active })
	to := p.Answer().CurrentLSN
	p.Must(p.Slots.Advance(p.Ctx(), fsm.Slot{Name: slot, Type: fsm.Physical}, to))
	if pgtest.Value[int](p, keeps, slot) != 0 {
		t.Error("the slot still keeps rows")
	}
	if o := p.Answer(); len(o.Slots) != 1 || o.Slots[0].Name != slot || o.Slots[0].RestartLSN != to {
		t.Errorf("the slots: %+v, want one at %s", o.Slots, to)
	}
}
