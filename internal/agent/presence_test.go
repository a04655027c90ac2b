package agent

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
)

// A member is absent only if the leader has left it out for the slots' whole TTL while this agent was running.
func TestAbsentMembersLoseTheirSlots(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.state.Cluster.Settings.MemberSlotsTTL = 5 * time.Minute
		b.present = []fsm.NodeID{"a", "b"}
	}, func(b *fixture) {
		ttl := b.state.Cluster.Settings.MemberSlotsTTL
		absent := func() (out []fsm.NodeID) {
			synctest.Wait()
			s := b.agent.cfg.Control.State()
			return b.agent.control.topology(s).Absent
		}
		time.Sleep(2 * ttl)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, whom the leader hears of", got)
		}
		b.update(func() { b.present = []fsm.NodeID{"a"} })
		time.Sleep(ttl - time.Minute)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent too early", got)
		}
		time.Sleep(2 * time.Minute)
		if got := fmt.Sprint(absent()); got != "[b]" {
			t.Fatalf("%s are absent, want b", got)
		}
		if got := b.agent.MissingMembers(); len(got) != 1 || got["b"] < ttl {
			t.Fatalf("the leader misses %v, want b", got)
		}
		b.update(func() { b.present = []fsm.NodeID{"a", "b"} })
		time.Sleep(time.Second)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, who are back", got)
		}
		if got := b.agent.MissingMembers(); len(got) != 0 {
			t.Fatalf("the leader misses %v, who are back", got)
		}
		b.update(func() { b.present = nil }) // a leader that lists no members
		time.Sleep(2 * ttl)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent, of whom the leader says nothing", got)
		}
	})
}

func TestNewLeaderReportsNoMissingMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p presenceTracker
		members := []fsm.Node{{ID: "b"}}
		p.update([]fsm.NodeID{"a", "b"})
		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"}) // The new leader has had no keepalive from b yet.
		time.Sleep(time.Second)
		if len(p.missing(members)) > 0 {
			t.Error("b is missed after one answer")
		}
		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"})
		if len(p.missing(members)) == 0 {
			t.Error("b is never missed")
		}
	})
}
