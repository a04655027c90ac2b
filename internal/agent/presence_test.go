package agent

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestAbsentMembersLoseTheirSlots checks that a member counts as absent only if the Raft leader has not seen it for the
// slots' whole TTL while this agent was running.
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
			t.Fatalf("%v are absent although the leader sees them", got)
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
			t.Fatalf("missing members are %v, want b", got)
		}
		b.update(func() { b.present = []fsm.NodeID{"a", "b"} })
		time.Sleep(time.Second)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent although they have returned", got)
		}
		if got := b.agent.MissingMembers(); len(got) != 0 {
			t.Fatalf("%v are missing although they have returned", got)
		}
		b.update(func() { b.present = nil }) // The leader lists no members.
		time.Sleep(2 * ttl)
		if got := absent(); len(got) != 0 {
			t.Fatalf("%v are absent although the leader lists no members", got)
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
			t.Error("b counts as missing after one answer")
		}
		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"})
		if len(p.missing(members)) == 0 {
			t.Error("b never counts as missing")
		}
	})
}

func TestSilenceCountsFromTheLastKeepalive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p presenceTracker
		members := []fsm.Node{{ID: "b"}}
		p.update([]fsm.NodeID{"a", "b"})
		time.Sleep(3 * time.Second)
		p.update([]fsm.NodeID{"a"})
		p.recordSilences(map[fsm.NodeID]time.Duration{"b": 12 * time.Second})
		require.Equal(t, 12*time.Second, p.missing(members)["b"])

		time.Sleep(time.Second)
		p.update([]fsm.NodeID{"a"}) // A new leader has never had a keepalive from b.
		p.recordSilences(nil)
		require.Equal(t, 13*time.Second, p.missing(members)["b"])

		p.update([]fsm.NodeID{"a", "b"})
		time.Sleep(3 * time.Second)
		p.update([]fsm.NodeID{"a"})
		require.Equal(t, 3*time.Second, p.missing(members)["b"], "the former silence has ended")
	})
}
