package agent

import (
	"errors"
	"maps"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// enableFailsafe turns failsafe mode on for the fixture's group.
func enableFailsafe(b *fixture) {
	b.updateGroup(func(g *fsm.Group) { g.Failsafe, g.Eligible = true, []fsm.NodeID{"a", "b"} })
	b.state.Index = 1
}

func (b *fixture) setPledgeAnswer(f func(fsm.Node, decide.PledgeRequest) error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.answerPledge = f
}

func (b *fixture) setLeaderSilent(deaf bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.leaderSilent = deaf
}

func givePledge(fsm.Node, decide.PledgeRequest) error { return nil }

// Pledges keep the primary up long after its lease would have ended. It stops soon after a member refuses.
func TestFailsafeKeepsThePrimary(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); enableFailsafe(b) }, func(b *fixture) {
		b.setPledgeAnswer(givePledge)
		time.Sleep(2 * time.Second)
		if b.count("pledge") != 0 || b.agent.Failsafe().Active {
			b.t.Fatal("asked for pledges although the leader answers")
		}
		b.setLeaderSilent(true)
		time.Sleep(30 * time.Second)
		if f := b.agent.Failsafe(); b.count("stop") != 0 || !f.Active || !f.On || len(f.Refusals) != 0 {
			b.t.Fatalf("not upheld: %+v", f)
		}
		b.setLeaderSilent(false)
		time.Sleep(2 * time.Second) // One keepalive may still time out before the next is answered.
		if f := b.agent.Failsafe(); f.Active {
			b.t.Fatalf("the leader answers: %+v", f)
		}
		b.setLeaderSilent(true)
		time.Sleep(10 * time.Second)
		b.setPledgeAnswer(func(fsm.Node, decide.PledgeRequest) error { return errors.New("cut off") })
		at := time.Since(b.began)
		time.Sleep(6 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		if n := len(b.callTimes["stop"]); n == 0 || b.callTimes["stop"][0]-at > 4600*time.Millisecond {
			b.t.Errorf("stopped at %v, the last pledge was given before %s", b.callTimes["stop"], at)
		}
		if f := b.agent.Failsafe(); f.Active {
			b.t.Errorf("still active: %+v", f)
		}
	})
}

// An agent that starts without a leader may not know all members, so it must not ask for pledges.
func TestFailsafeNeedsAnAnswerSinceTheStart(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		enableFailsafe(b)
		b.leaderSilent, b.answerPledge = true, givePledge
	}, func(b *fixture) {
		time.Sleep(6 * time.Second)
		if b.count("pledge") != 0 || b.count("stop") == 0 {
			b.t.Errorf("asked %d times, stopped %d times", b.count("pledge"), b.count("stop"))
		}
	})
}

// Pledges that were collected before a member was known do not cover that member.
func TestMembersBecomeEligibleOnlyUnderLeaderRenewedLease(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		enableFailsafe(b)
		b.answerPledge = givePledge
	}, func(b *fixture) {
		time.Sleep(time.Second)
		b.setLeaderSilent(true)
		time.Sleep(10 * time.Second)
		b.update(func() {
			s := *b.state
			s.Nodes = map[fsm.NodeID]fsm.Node{"c": {ID: "c", Name: "c", Peer: "c:2"}}
			maps.Copy(s.Nodes, b.state.Nodes)
			b.state = &s
		})
		time.Sleep(5 * time.Second)
		b.assertOrder("pledge c")
		if b.count("submit-eligible_set") != 0 {
			b.t.Fatal("took a member in while pledges kept the lease")
		}
		b.setLeaderSilent(false)
		time.Sleep(3 * time.Second)
		if b.count("submit-eligible_set") == 0 {
			b.t.Fatal("a member is never taken in")
		}
		asked := time.Since(b.began)
		b.update(func() { // An old copy of the state does not have c.
			s := *b.state
			s.Nodes = maps.Clone(s.Nodes)
			delete(s.Nodes, "c")
			b.state, b.leaderSilent = &s, true
		})
		time.Sleep(8 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		if n := len(b.callTimes["stop"]); n == 0 || b.callTimes["stop"][0]-asked > 5*time.Second {
			b.t.Errorf("too few pledges kept the primary up: stopped at %v, no leader since %s",
				b.callTimes["stop"], asked)
		}
	})
}
