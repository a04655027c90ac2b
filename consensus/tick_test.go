package consensus

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/test/harness/full"
)

// grant initializes the group if necessary, and grants its lease to the node.
func (h *harness) grant(p *peer, g fsm.GroupID, instance string) fsm.Epoch {
	h.t.Helper()
	l := h.leader()
	if l.State().Groups[g].SystemID == "" {
		h.submit(l, fsm.Claim{Group: g, Node: p.id})
		h.submit(l, fsm.Initialised{Group: g, Node: p.id, SystemID: "sys", Timeline: 1})
	}
	s := l.State()
	return h.submit(l, fsm.GrantLease{
		Group: g, Prev: s.Groups[g].Epoch, Holder: p.id, Instance: instance, TTL: s.Cluster.Settings.TTL,
		Reason: fsm.Quote("test"),
	}).Epoch
}

// sendKeepalive sends one keepalive, with a short timeout.
func (p *peer) sendKeepalive(g fsm.GroupID, instance string, e fsm.Epoch) (lease.KeepaliveAnswer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 900*time.Millisecond)
	defer cancel()
	return p.Keepalive(ctx,
		lease.Keepalive{Node: p.id, Instance: instance, Group: g, Epoch: e, Report: fsm.Report{State: "running"}})
}

// startKeepalives sends keepalives as an agent does, until stop is called.
func (p *peer) startKeepalives(g fsm.GroupID, instance string, e fsm.Epoch) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		var renewAt time.Time
		for wait := time.Duration(0); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(wait):
			}
			wait = 100 * time.Millisecond
			named := e
			if time.Now().Before(renewAt) {
				named = fsm.Epoch{}
			}
			a, err := p.sendKeepalive(g, instance, named)
			if err == nil {
				wait = a.NextIn
			}
			if a.Held {
				renewAt = time.Now().Add(a.RenewIn - 250*time.Millisecond)
			}
		}
	}()
	return func() { cancel(); <-done }
}

func TestKeepaliveAnswers(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		holder := all[1]
		e := h.grant(holder, 1, "i1")
		tests := []struct {
			name     string
			instance string
			epoch    fsm.Epoch
			held     bool
		}{
			{"the holder", "i1", e, true},
			{"another instance", "i2", e, false},
			{"an older epoch", "i1", fsm.Epoch{Inc: e.Inc, N: e.N - 1}, false},
			{"a later epoch", "i1", fsm.Epoch{Inc: e.Inc, N: e.N + 1}, false},
			{"no lease claimed", "i1", fsm.Epoch{}, false},
		}
		for _, tt := range tests {
			a, err := holder.sendKeepalive(1, tt.instance, tt.epoch)
			require.NoError(t, err, tt.name)
			require.Equal(t, tt.held, a.Held, "%s: %+v", tt.name, a)
			require.Equal(t, e, a.Lease.Epoch, tt.name)
			require.False(t, a.Removed, "%s: %+v", tt.name, a)
			if a.NextIn <= 0 || a.NextIn > 750*time.Millisecond {
				t.Errorf("%s: next in %s", tt.name, a.NextIn)
			}
		}
		a, err := all[2].sendKeepalive(1, "i1", e)
		require.NoError(t, err, "another node with the holder's instance")
		require.False(t, a.Held, a)
		h.submit(all[0], fsm.Revoke{Group: 1, Epoch: e, Reason: fsm.Quote("test")})
		a, err = holder.sendKeepalive(1, "i1", e)
		require.NoError(t, err, "revoked")
		require.False(t, a.Held, "revoked: %+v", a)
		require.True(t, a.Lease.Revoked, "revoked: %+v", a)
	})
}

// TestKeepaliveOfAnotherNode checks that a node cannot send a keepalive in another node's name.
func TestKeepaliveOfAnotherNode(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1)
		_, err := all[1].Keepalive(t.Context(), lease.Keepalive{Node: all[0].id})
		require.Error(t, err, "b sent a keepalive for a")
	})
}

func TestKeepaliveRemovedAndUnknown(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		nonMember := h.open("s", "host-s:7400") // has a certificate, but never joined
		nonMember.run()
		a, err := nonMember.sendKeepalive(0, "i", fsm.Epoch{})
		require.NoError(t, err, "non-member")
		require.False(t, a.Held, "non-member: %+v", a)
		require.False(t, a.Removed, "non-member: %+v", a)
		gone := all[2]
		h.kill(gone) // The node does not see its own removal.
		h.submit(all[0], fsm.NodeRemove{Node: gone.id})
		h.eventually(10*time.Second, "the server is gone",
			func() bool { _, ok := h.leader().Status().Suffrage[gone.id]; return !ok })
		h.restart(gone)
		h.eventually(10*time.Second, "the node learns that it was removed", func() bool {
			a, err := gone.sendKeepalive(2, "i", fsm.Epoch{})
			return err == nil && a.Removed
		})
	})
}

// TestNonVotersCannotConfirmLeadership checks that a leader that reaches every non-voter but no other voter renews no
// lease. Raft's VerifyLeader succeeds in that situation, so it cannot be used.
func TestNonVotersCannotConfirmLeadership(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0, 1, 1, 1, 2, 2, 2)
		l := h.leader()
		holder := l
		for _, p := range all {
			if l.Status().Suffrage[p.id] == "nonvoter" {
				holder = p
			}
		}
		g := l.State().Nodes[holder.id].Group
		e := h.grant(holder, g, "i")
		a, err := holder.sendKeepalive(g, "i", e)
		require.NoError(t, err, "before the cut")
		require.True(t, a.Held, "before the cut: %+v", a)
		rf := l.raft.Load()
		term := l.term.Load()
		for _, p := range others(all, l) {
			if l.Status().Suffrage[p.id] == "voter" {
				h.fake.Cut(l.addr, p.addr)
				h.fake.Cut(p.addr, l.addr)
			}
		}
		cut := time.Now()
		verified := 0
		for rf.State() == raft.Leader {
			if rf.VerifyLeader().Error() == nil {
				verified++
			}
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			a, err := term.keepalive(ctx, lease.Keepalive{Node: holder.id, Instance: "i", Group: g, Epoch: e})
			cancel()
			if err == nil {
				t.Errorf("%s after the cut: %+v", time.Since(cut), a)
			}
			if time.Since(cut) > 5*time.Second {
				t.Fatal("the isolated leader does not step down")
			}
		}
		if verified == 0 {
			t.Error("VerifyLeader never succeeded, so this test proves nothing: the library may now count only voters")
		}
	})
}

// TestRenewalWaitsForMajority checks that a renewal is answered only after a majority has confirmed the leader.
func TestRenewalWaitsForMajority(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		// Long timeouts keep the leader from stepping down during the test.
		h.timing.Lease, h.timing.Heartbeat, h.timing.Election = 4*time.Second, 4*time.Second, 4*time.Second
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		g := l.State().Nodes[l.id].Group
		e := h.grant(l, g, "i")
		for _, p := range others(all, l) {
			h.fake.Cut(l.addr, p.addr)
		}
		type answer struct {
			a   lease.KeepaliveAnswer
			err error
		}
		got := make(chan answer, 1)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			a, err := l.Keepalive(ctx, lease.Keepalive{Node: l.id, Instance: "i", Group: g, Epoch: e})
			got <- answer{a, err}
		}()
		select {
		case a := <-got:
			t.Fatalf("answered without a majority: %+v", a)
		case <-time.After(time.Second):
		}
		h.fake.HealAll()
		a := <-got
		require.NoError(t, a.err, "after the cut is healed")
		require.True(t, a.a.Held, "after the cut is healed: %+v", a.a)
	})
}

// TestExpireAfterTTL checks that a lease expires no earlier than one TTL after the last keepalive, and not much later.
func TestExpireAfterTTL(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		e := h.grant(all[1], 1, "i")
		var last time.Time
		for range 30 {
			last = time.Now()
			a, err := all[1].sendKeepalive(1, "i", e)
			require.NoError(t, err)
			require.True(t, a.Held, a)
			time.Sleep(500 * time.Millisecond)
		}
		h.eventually(time.Minute, "the lease is free", func() bool { return !all[0].State().Groups[1].HasHolder() })
		if took := time.Since(last); took < 5*time.Second || took > 5200*time.Millisecond {
			t.Errorf("expired after %s", took)
		}
	})
}

type writerFunc func([]byte)

func (f writerFunc) Write(b []byte) (int, error) { f(b); return len(b), nil }

// TestExpireDuringTransfer checks that the leader does not retry the expiry of a lease in a busy loop. During a
// leadership transfer, Raft refuses every entry immediately.
func TestExpireDuringTransfer(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		var tried atomic.Int32
		h.log = slog.New(slog.NewTextHandler(writerFunc(func(line []byte) {
			if bytes.Contains(line, []byte("expiring the primary's lease")) && tried.Add(1) == 10000 {
				panic("the leader retries in a busy loop")
			}
		}), nil))
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		var others []*peer
		for _, p := range all {
			if p != l {
				others = append(others, p)
			}
		}
		h.grant(others[0], 1, "i")
		time.Sleep(4900 * time.Millisecond)
		h.fake.Cut(l.addr, others[1].addr)
		id := others[1].id
		err := l.term.Load().rf.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id)).Error()
		n := tried.Load()
		require.Error(t, err)
		require.NotZero(t, n)
		require.True(t, n <= 40, n)
		h.fake.Heal(l.addr, others[1].addr)
		h.eventually(time.Minute, "the lease is free", func() bool { return !h.leader().State().Groups[1].HasHolder() })
	})
}

// TestNewLeaderGivesFullTTL checks that a new leader gives every lease a full TTL, however long its holder was silent.
func TestNewLeaderGivesFullTTL(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		holder := all[1]
		h.grant(holder, 1, "i")
		time.Sleep(3 * time.Second)
		h.kill(h.leader())
		l := h.leader()
		ready := l.term.Load().ready
		h.eventually(time.Minute, "the lease is free", func() bool { return !l.State().Groups[1].HasHolder() })
		if took := time.Since(ready); took < 5*time.Second || took > 5200*time.Millisecond {
			t.Errorf("expired %s after the new leader was ready", took)
		}
	})
}

// TestLeaseKeepsItsGrantedTTL checks that a lease keeps the TTL with which it was granted, even if the setting changes.
func TestLeaseKeepsItsGrantedTTL(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		settings := all[0].State().Cluster.Settings
		settings.TTL = 8 * time.Second
		h.submit(all[0], fsm.SettingsPut{Settings: settings})
		e := h.grant(all[1], 1, "i")
		settings.TTL = 4 * time.Second
		h.submit(all[0], fsm.SettingsPut{Settings: settings})
		sent := time.Now()
		a, err := all[1].sendKeepalive(1, "i", e)
		require.NoError(t, err)
		require.Equal(t, 8*time.Second, a.Lease.TTL, a)
		h.eventually(time.Minute, "the lease is free", func() bool { return !all[0].State().Groups[1].HasHolder() })
		if took := time.Since(sent); took < 8*time.Second {
			t.Errorf("expired after %s", took)
		}
	})
}

// TestLeaseClock checks that leases expire by Config.Clock, and not by Go's own clock.
func TestLeaseClock(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.startCluster(0)[0]
		h.grant(p, 0, "i")
		stop := time.Now().Add(20 * time.Second)
		for time.Now().Before(stop) { // Stop the lease clock.
			p.skew.Add(-int64(100 * time.Millisecond))
			time.Sleep(100 * time.Millisecond)
		}
		if !p.State().Groups[0].HasHolder() {
			t.Error("expired though the lease clock was stopped")
		}
		h.eventually(6*time.Second, "expired by the lease clock",
			func() bool { return !p.State().Groups[0].HasHolder() })
	})
}

// TestIdleTicks checks that seven idle nodes keep their leases and their states current without any log entry.
func TestIdleTicks(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.ttl = 20 * time.Second
		all := h.startCluster(0, 0, 0, 1, 1, 2, 2)
		for g, p := range map[fsm.GroupID]*peer{0: all[0], 1: all[3], 2: all[5]} {
			e := h.grant(p, g, "i")
			defer p.startKeepalives(g, "i", e)()
		}
		for _, p := range []*peer{all[1], all[2], all[4], all[6]} {
			time.Sleep(70 * time.Millisecond) // Start outside the common schedule.
			defer p.startKeepalives(p.State().Nodes[p.id].Group, "i", fsm.Epoch{})()
		}
		l := h.leader()
		time.Sleep(5 * time.Second)
		before := l.State().Index
		time.Sleep(30 * time.Second)
		if n := l.State().Index - before; n != 0 {
			t.Errorf("%d entries in 30 s, want none", n)
		}
		for _, p := range all {
			require.Less(t, time.Since(p.Status().ConfirmedAt), 1100*time.Millisecond, p.id)
		}
		for _, g := range l.State().Groups {
			if !g.HasHolder() {
				t.Errorf("group %d lost its lease", g.ID)
			}
		}
	})
}

// TestReports checks that a changed report is replicated immediately, and a change of WAL positions only later.
func TestReports(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		p := h.startCluster(0)[0]
		send := func(r fsm.Report) fsm.Report {
			t.Helper()
			_, err := p.Keepalive(t.Context(), lease.Keepalive{Node: p.id, Report: r})
			require.NoError(t, err)
			time.Sleep(2 * tickWindow)
			got := p.State().Nodes[p.id].Report
			got.At = time.Time{}
			return got
		}
		first := fsm.Report{State: "running", Receive: 10}
		if got := send(first); !reflect.DeepEqual(got, first) {
			t.Errorf("first report: %+v", got)
		}
		if got := send(fsm.Report{State: "running", Receive: 20}); !reflect.DeepEqual(got, first) {
			t.Errorf("positions too soon: %+v", got)
		}
		changed := fsm.Report{State: "stopped", Receive: 21}
		if got := send(changed); !reflect.DeepEqual(got, changed) {
			t.Errorf("change of state: %+v", got)
		}
		time.Sleep(5100 * time.Millisecond)
		moved := fsm.Report{State: "stopped", Receive: 30}
		if got := send(moved); !reflect.DeepEqual(got, moved) {
			t.Errorf("positions after 5 s: %+v", got)
		}
		l := Leadership{t: p.term.Load()}
		live, ok := l.LastKeepalive(p.id)
		if !ok || !reflect.DeepEqual(live.Report, moved) {
			t.Errorf("live report: %+v", live)
		}
		time.Sleep(time.Second)
		ago, ok := l.SinceKeepalive(p.id)
		require.True(t, ok)
		require.GreaterOrEqual(t, ago, time.Second)
		require.LessOrEqual(t, ago, 2*time.Second)
		if ago, ok := l.SinceKeepalive("unknown"); ok || ago > time.Since(l.t.ready) {
			t.Errorf("an unknown node was last seen %s ago", ago)
		}
	})
}

// TestProgressSharesTheRenewalTicks checks that new WAL positions are replicated without log entries of their own.
func TestProgressSharesTheRenewalTicks(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.ttl = 20 * time.Second
		all := h.startCluster(0, 0, 0)
		l := h.leader()
		holder, standby := others(all, l)[0], others(all, l)[1]
		defer holder.startKeepalives(0, "i", h.grant(holder, 0, "i"))()
		report := fsm.Report{State: fsm.StateStreaming}
		advance := func(steps int) {
			for range steps {
				report.Receive++
				k := lease.Keepalive{Node: standby.id, Report: report}
				answer, err := standby.Keepalive(t.Context(), k)
				require.NoError(t, err)
				time.Sleep(answer.NextIn)
			}
		}
		advance(10)
		before := l.State().Index
		for range 40 {
			advance(1)
			if got := l.State().Nodes[standby.id].Report.Receive; got+4 < report.Receive {
				t.Fatalf("the state has position %d, and the standby is at %d", got, report.Receive)
			}
		}
		if n := l.State().Index - before; n > 21 {
			t.Errorf("%d entries in 40 s, want 20", n)
		}
	})
}

func TestMaxCommitTime(t *testing.T) {
	runInBubble(t, func(t *testing.T, _ *harness) {
		var s maxCommitTime
		for _, d := range []time.Duration{3, 9, 2, 5, 1} {
			s.record(d * time.Second)
			time.Sleep(time.Second)
		}
		if got := s.get(); got != 9*time.Second {
			t.Errorf("slowest %s", got)
		}
		time.Sleep(58 * time.Second) // The 9 s sample is now older than a minute, but the 5 s sample is not.
		if got := s.get(); got != 5*time.Second {
			t.Errorf("slowest after a while %s", got)
		}
		time.Sleep(2 * time.Minute)
		if got := s.get(); got != 0 {
			t.Errorf("slowest without samples %s", got)
		}
	})
}

// TestHungLogWriteChangesLeader checks that a leader with a hung disk is replaced, although it could send heartbeats.
// Its commands must then reach the new leader, because its keepalives do: otherwise it could never release a lease.
func TestHungLogWriteChangesLeader(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		holder := others(all, l)[0]
		g := l.State().Nodes[holder.id].Group
		e := h.grant(holder, g, "i")
		hang := make(chan struct{})
		release := sync.OnceFunc(func() { close(hang) })
		defer release()
		l.hang.Store(&hang)
		defer holder.startKeepalives(g, "i", e)()
		rest := others(all, l)
		began := time.Now()
		h.eventually(10*time.Second, "another leader",
			func() bool { return rest[0].isLeading() || rest[1].isLeading() })
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("another leader after %s", took)
		}
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})
		release()
		h.eventually(10*time.Second, "the old leader follows",
			func() bool { return l.hasToken("new") && !l.isLeading() })
		if !l.State().Groups[g].HasHolder() {
			t.Error("a healthy holder lost its lease")
		}
	})
}

func TestHungStateMachineChangesLeader(t *testing.T) {
	runInBubble(t, func(_ *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		rest := others(all, l)
		defer l.applies.begin()()
		h.eventually(10*time.Second, "another leader",
			func() bool { return rest[0].isLeading() || rest[1].isLeading() })
	})
}

// TestCloneProgressIsReplicatedPeriodically checks that the progress of a clone is replicated, although no WAL position
// moves.
func TestCloneProgressIsReplicatedPeriodically(t *testing.T) {
	s := fsm.NewState()
	s.Nodes["a"] = fsm.Node{Report: fsm.Report{State: "creating replica", Copied: 1, ToCopy: 9}}
	var b lease.Keepalive
	b.Node, b.Report = "a", s.Nodes["a"].Report
	due, early := &term{}, &term{lsnAt: map[fsm.NodeID]time.Time{"a": time.Now().Add(time.Hour)}}
	if due.isProgressDue(s, b) {
		t.Error("the same report is replicated again")
	}
	b.Report.Copied++
	if !due.isProgressDue(s, b) || early.isProgressDue(s, b) {
		t.Errorf("replicated when it is due: %v, before: %v", due.isProgressDue(s, b), early.isProgressDue(s, b))
	}
}

func TestUnprintableReportIsReplicatedOnce(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0)
		leader := h.leader()
		sender := others(all, leader)[0]
		stored := func() fsm.Report { return leader.State().Nodes[sender.id].Report }
		send := func() {
			message := "one\ntwo\x1b" + strings.Repeat("x", 100_000)
			report := fsm.Report{Conditions: fsm.Conditions{fsm.ActionFailed.With(message)}}
			_, err := sender.Keepalive(t.Context(), lease.Keepalive{Node: sender.id, Report: report})
			require.NoError(t, err)
		}
		send() // The answer does not wait for the Raft log.
		h.eventually(time.Second, "the report is replicated", func() bool { return len(stored().Conditions) > 0 })
		first := stored()
		if why := first.Conditions[0].Args[0]; !strings.HasPrefix(why, "one; two x") || len(why) > 4096 {
			t.Errorf("the state has %d bytes: %.20q", len(why), why)
		}
		send()
		time.Sleep(100 * tickWindow) // On the bubble's clock, no entry takes this long.
		if !stored().At.Equal(first.At) {
			t.Error("the unchanged report was replicated again")
		}
	})
}

// leaseChecker checks that no two nodes consider their lease of one group valid at the same time.
type leaseChecker struct {
	t      *testing.T
	mu     sync.Mutex
	claims map[fsm.GroupID]map[fsm.NodeID]leaseClaim
}

type leaseClaim struct {
	epoch fsm.Epoch
	until time.Time
}

func (b *leaseChecker) extend(g fsm.GroupID, n fsm.NodeID, e fsm.Epoch, until time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.claims[g] == nil {
		b.claims[g] = map[fsm.NodeID]leaseClaim{}
	}
	for other, o := range b.claims[g] {
		if other != n && time.Now().Before(o.until) && time.Now().Before(until) {
			b.t.Errorf("group %d: %s holds %s until %s while %s holds %s until %s", g, n, e, until, other, o.epoch,
				o.until)
		}
	}
	b.claims[g][n] = leaseClaim{e, until}
}

// runAgent renews any lease that the state grants to the node, as a real agent does, and reports each deadline to b.
func (p *peer) runAgent(ctx context.Context, g fsm.GroupID, b *leaseChecker, started time.Time, rng *rand.Rand) {
	instance := fmt.Sprint("i", p.id, rng.Int())
	holder := lease.NewHolder(instance)
	wait := time.Duration(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		var e fsm.Epoch
		if l := p.State().Groups[g].Lease; l.Holder == p.id && l.Instance == instance {
			e = l.Epoch
		}
		now := time.Since(started)
		sent := lease.Stamp{Raw: now, Boot: now}
		a, err := p.sendKeepalive(g, instance, e)
		wait = 100 * time.Millisecond
		if err != nil {
			continue
		}
		wait = a.NextIn
		if a.Held && holder.Renew(sent, instance, a.Lease.Epoch, a.Lease.TTL) {
			_, until, _ := holder.Until()
			b.extend(g, p.id, a.Lease.Epoch, started.Add(until.Raw))
		}
	}
}

// grantFreeLeases returns a Config.Lead function that grants every free lease to a random node with a recent keepalive.
func grantFreeLeases(rng func(int) int) func(context.Context, Leadership) {
	return func(ctx context.Context, l Leadership) {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(100 * time.Millisecond):
			}
			s := l.State()
			for _, g := range s.Groups {
				if g.HasHolder() || g.SystemID == "" {
					continue
				}
				m := s.Members(g.ID)
				n := m[rng(len(m))]
				if h, ok := l.LastKeepalive(n.ID); ok && time.Since(h.At) < time.Second {
					_, _ = l.Propose(ctx, fsm.GrantLease{
						Group: g.ID, Prev: g.Epoch, Holder: n.ID, Instance: h.Instance,
						TTL: s.Cluster.Settings.TTL, Reason: fsm.Quote("chaos"),
					})
				}
			}
		}
	}
}

// TestNeverTwoHolders checks that no two nodes hold a group's lease at the same time under partitions, freezes,
// crashes and hung disks, and that every group has a holder after the faults end. CONSENSUS_SEED replays one seed, and
// CONSENSUS_SEEDS sets the number of seeds.
func TestNeverTwoHolders(t *testing.T) {
	seeds := full.Limit(t, 1, []uint64{1, 2, 3})
	if n, err := strconv.ParseUint(os.Getenv("CONSENSUS_SEEDS"), 10, 64); err == nil {
		seeds = nil
		for i := range n {
			seeds = append(seeds, 100+i)
		}
	}
	if n, err := strconv.ParseUint(os.Getenv("CONSENSUS_SEED"), 10, 64); err == nil {
		seeds = []uint64{n}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			runInBubble(t, func(t *testing.T, h *harness) { injectRandomFaults(t, h, seed) })
		})
	}
}

func injectRandomFaults(t *testing.T, h *harness, seed uint64) {
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(seed, seed))
	pick := func(n int) int {
		mu.Lock()
		defer mu.Unlock()
		return rng.IntN(n)
	}
	h.lead, h.leaderAvoid = grantFreeLeases(pick), true
	all := h.startCluster(0, 0, 1, 1, 2)
	h.fake.Seed(seed)
	h.fake.SetDefaultDelay(time.Millisecond, 3*time.Millisecond)
	for i, g := range []fsm.GroupID{0, 1} {
		p := all[2*i]
		h.submit(all[0], fsm.Claim{Group: g, Node: p.id})
		h.submit(all[0], fsm.Initialised{Group: g, Node: p.id, SystemID: "sys", Timeline: 1})
	}
	b := &leaseChecker{t: t, claims: map[fsm.GroupID]map[fsm.NodeID]leaseClaim{}}
	stops, groups := map[*peer]func(){}, map[*peer]fsm.GroupID{}
	for _, p := range all {
		groups[p] = p.State().Nodes[p.id].Group
	}
	start := func(p *peer) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		r := rand.New(rand.NewPCG(seed, uint64(pick(1<<30))))
		go func() { defer close(done); p.runAgent(ctx, groups[p], b, h.started, r) }()
		stops[p] = func() { cancel(); <-done }
	}
	for _, p := range all {
		start(p)
	}
	for range 25 {
		p, q := all[pick(5)], all[pick(5)]
		hold := time.Duration(100+pick(6000)) * time.Millisecond
		switch pick(6) {
		case 0:
			h.fake.Isolate(p.addr)
			time.Sleep(hold)
		case 1:
			h.fake.Cut(p.addr, q.addr)
			time.Sleep(hold)
		case 2:
			h.fake.Freeze(p.addr)
			time.Sleep(hold)
			h.fake.Thaw(p.addr)
		case 3:
			stops[p]()
			h.kill(p)
			time.Sleep(hold)
			h.restart(p)
			start(p)
		case 4:
			c := make(chan struct{})
			p.hang.Store(&c)
			time.Sleep(hold)
			p.hang.Store(nil)
			close(c)
		case 5:
			h.fake.Drop(p.addr, q.addr)
			time.Sleep(hold / 4)
		}
		if pick(2) == 0 {
			h.fake.HealAll()
		}
	}
	h.fake.HealAll()
	h.eventually(time.Minute, "every group has a valid lease", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, g := range []fsm.GroupID{0, 1} {
			ok := false
			for _, o := range b.claims[g] {
				ok = ok || time.Now().Before(o.until)
			}
			if !ok {
				return false
			}
		}
		return true
	})
	for _, stop := range stops {
		stop()
	}
}

func TestPresenceDatesTheSilenceOfAbsentMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fsm.NewState()
		for _, id := range []fsm.NodeID{"alive", "silent", "unknown"} {
			s.Nodes[id] = fsm.Node{ID: id, Name: string(id), Postgres: "host:5432"}
		}
		leader := &term{lastKeepalives: map[fsm.NodeID]ReceivedKeepalive{
			"alive": {At: time.Now()}, "silent": {At: time.Now().Add(-time.Minute)},
		}}
		present, silences := leader.listPresence(s, 0)
		require.Equal(t, []fsm.NodeID{"alive"}, present)
		require.Equal(t, map[fsm.NodeID]time.Duration{"silent": time.Minute}, silences)
	})
}

// TestIdleLeaderWithHungDiskIsReplaced checks that the fault is found before a failover needs the log.
func TestIdleLeaderWithHungDiskIsReplaced(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.ttl = 20 * time.Second
		all := h.startCluster(0, 0, 0)
		l := h.leader()
		rest := others(all, l)
		defer rest[0].startKeepalives(0, "i", fsm.Epoch{})()
		time.Sleep(10 * time.Second)
		hang := make(chan struct{})
		defer close(hang)
		l.hang.Store(&hang)
		h.eventually(7*time.Second, "another leader", func() bool { return rest[0].isLeading() || rest[1].isLeading() })
		h.eventually(unwritableAfter, "a report", func() bool { return l.LogCondition().Is(fsm.RaftLogHangs) })
	})
}

func TestStateReachesTheIndexOfAnAnswerAfterABarrier(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		l := h.startCluster(0)[0]
		e := h.grant(l, 0, "i")
		defer l.startKeepalives(0, "i", e)()
		time.Sleep(10 * time.Second)
		require.NoError(t, l.raft.Load().Barrier(time.Second).Error())
		answer, err := l.sendKeepalive(0, "i", e)
		require.NoError(t, err)
		h.eventually(time.Second, "the state is as new", func() bool { return l.State().Index >= answer.Index })
	})
}

func TestOlderNodesStillGetEmptyTicks(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.protocol = quietLogProtocol - 1
		l := h.startCluster(0)[0]
		defer l.startKeepalives(0, "i", fsm.Epoch{})()
		time.Sleep(10 * time.Second)
		before := l.State().Index
		time.Sleep(2 * lease.MaxRenewalInterval)
		require.Greater(t, l.State().Index, before)
	})
}
