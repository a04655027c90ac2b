package agent

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// enableFailsafe puts failsafe in force for the group of the bed.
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

// TestFailsafeKeepsThePrimary: up on the members' words for long after the lease, and down soon after one of them is gone.
func TestFailsafeKeepsThePrimary(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); enableFailsafe(b) }, func(b *fixture) {
		b.setPledgeAnswer(givePledge)
		time.Sleep(2 * time.Second)
		if b.count("word") != 0 || b.agent.Failsafe().Active {
			b.t.Fatal("asked for words although the leader answers")
		}
		b.setLeaderSilent(true)
		time.Sleep(30 * time.Second)
		if f := b.agent.Failsafe(); b.count("stop") != 0 || !f.Active || !f.On || len(f.Refusals) != 0 {
			b.t.Fatalf("not upheld: %+v", f)
		}
		b.setLeaderSilent(false)
		time.Sleep(2 * time.Second) // a keepalive may be on its way into the deaf ear, then comes the next, then the look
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
			b.t.Errorf("stopped at %v, the last word was given before %s", b.callTimes["stop"], at)
		}
		if f := b.agent.Failsafe(); f.Active {
			b.t.Errorf("still active: %+v", f)
		}
	})
}

// TestFailsafeNeedsAnAnswerSinceTheStart: an agent that begins without a leader may know too few members.
func TestFailsafeNeedsAnAnswerSinceTheStart(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); enableFailsafe(b); b.leaderSilent, b.answerPledge = true, givePledge }, func(b *fixture) {
		time.Sleep(6 * time.Second)
		if b.count("word") != 0 || b.count("stop") == 0 {
			b.t.Errorf("asked %d times, stopped %d times", b.count("word"), b.count("stop"))
		}
	})
}

// TestMembersAreTakenInUnderALeaseOnly: words that were given before a member was known do not cover it.
func TestMembersAreTakenInUnderALeaseOnly(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); enableFailsafe(b); b.answerPledge = givePledge }, func(b *fixture) {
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
		b.assertOrder("word c")
		if b.count("submit-eligible_set") != 0 {
			b.t.Fatal("took a member in while words kept the lease")
		}
		b.setLeaderSilent(false)
		time.Sleep(3 * time.Second)
		if b.count("submit-eligible_set") == 0 {
			b.t.Fatal("a member is never taken in")
		}
		asked := time.Since(b.began)
		b.update(func() { // as by an old copy: without c
			s := *b.state
			s.Nodes = maps.Clone(s.Nodes)
			delete(s.Nodes, "c")
			b.state, b.leaderSilent = &s, true
		})
		time.Sleep(8 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		if n := len(b.callTimes["stop"]); n == 0 || b.callTimes["stop"][0]-asked > 5*time.Second {
			b.t.Errorf("words of fewer than those taken in kept the primary up: stopped at %v, deaf since %s", b.callTimes["stop"], asked)
		}
	})
}

func TestGivingAWord(t *testing.T) {
	req := decide.PledgeRequest{Group: 0, Holder: "a", Epoch: epochN(1), Length: 5 * time.Second}
	granted := func(b *fixture) {
		b.update(func() {
			b.updateGroup(func(g *fsm.Group) {
				g.Epoch, g.LastHolder = epochN(2), "b"
				g.Lease = fsm.Lease{Holder: "b", Instance: "i", Epoch: epochN(2), TTL: 5 * time.Second}
				g.Grants = append(g.Grants, fsm.Grant{Epoch: epochN(2), Holder: "b"})
				g.Sync.Pairs = append(g.Sync.Pairs, fsm.Pair{K: 0})
			})
			b.obs.PG.Streaming, b.obs.PG.Settled, b.obs.Conf.Upstream = false, true, ""
		})
	}
	scene := func(b *fixture) { asStandby(b); enableFailsafe(b); b.sinceLeaderContact = time.Minute }

	t.Run("binds", func(t *testing.T) {
		withAgent(t, "b", scene, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Pledge(context.Background(), req); err != nil {
				b.t.Fatal(err)
			}
			b.assertOrder("set-word 5s")
			if _, err := b.agent.Recruit(context.Background(), epochN(2)); err == nil || !strings.Contains(err.Error(), "pledged") {
				b.t.Errorf("recruited: %v", err)
			}
			at := time.Since(b.began)
			granted(b)
			time.Sleep(4900 * time.Millisecond)
			if n := b.count("promote"); n != 0 {
				b.t.Fatalf("promoted %d times within its word", n)
			}
			time.Sleep(time.Second)
			b.assertOrder("set-word 5s", "promote")
			b.assertOrder("set-word 5s", "set-word 0s")
			b.mu.Lock()
			defer b.mu.Unlock()
			if took := b.callTimes["promote"][0] - at; took < 5*time.Second || took > 5300*time.Millisecond {
				b.t.Errorf("promoted after %s", took)
			}
		})
	})

	t.Run("binds after a restart", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { scene(b); b.local.Pledge = 5 * time.Second }, func(b *fixture) {
			granted(b)
			time.Sleep(4900 * time.Millisecond)
			if n := b.count("promote"); n != 0 {
				b.t.Fatalf("promoted %d times", n)
			}
			time.Sleep(time.Second)
			b.assertOrder("promote")
		})
	})

	t.Run("is not given in a promotion", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { scene(b); b.hooks["promote"] = hang }, func(b *fixture) {
			time.Sleep(time.Second)
			granted(b)
			time.Sleep(time.Second)
			b.assertOrder("promote")
			if err := b.agent.Pledge(context.Background(), decide.PledgeRequest{Group: 0, Holder: "a", Epoch: epochN(2), Length: time.Second}); err == nil || !strings.Contains(err.Error(), "promoted") {
				b.t.Errorf("given: %v", err)
			}
		})
	})

	t.Run("is not given before it is durable", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) {
			scene(b)
			b.hooks["set-word"] = func(context.Context) error { return errors.New("disk full") }
		}, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Pledge(context.Background(), req); err == nil || !strings.Contains(err.Error(), "disk full") {
				b.t.Errorf("given: %v", err)
			}
		})
	})

	t.Run("is not given while a leader is heard", func(t *testing.T) {
		withAgent(t, "b", func(b *fixture) { scene(b); b.sinceLeaderContact = 0 }, func(b *fixture) {
			time.Sleep(time.Second)
			if err := b.agent.Pledge(context.Background(), req); err == nil || b.count("set-word") != 0 {
				b.t.Errorf("given: %v", err)
			}
		})
	})
}
