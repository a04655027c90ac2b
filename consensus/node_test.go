package consensus

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/transport"
)

func TestElectProposeForward(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0, 1)
		for _, p := range all {
			h.submit(p, fsm.TokenPut{Token: fsm.Token{ID: "by-" + string(p.id), Uses: 1}})
		}
		for _, p := range all {
			s, err := p.Read(t.Context())
			require.NoError(t, err)
			if len(s.Tokens) != 5 {
				t.Errorf("%s knows tokens %v", p.id, s.Tokens)
			}
		}
	})
}

// TestSubmitRefusals checks that a refusal by the state machine is a result and not an error, and that no node can
// submit a command that is reserved for the leader.
func TestSubmitRefusals(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0)
		for _, p := range all {
			r, err := p.Submit(t.Context(), fsm.TokenDrop{ID: "unknown"})
			if err != nil || r.OK || r.Reason == "" {
				t.Errorf("%s: %+v, %v", p.id, r, err)
			}
			for _, c := range []fsm.Command{
				fsm.Expire{}, fsm.Tick{}, fsm.Recovered{Incarnation: 9}, fsm.Bootstrap{}, fsm.ColdStart{},
			} {
				if r, err := p.Submit(t.Context(), c); err == nil {
					t.Errorf("%s: %s was accepted: %+v", p.id, c.Kind(), r)
				}
			}
		}
		var e *transport.Error
		err := all[1].book.call(t.Context(), all[1].cfg.Client.Call, "a", "propose",
			ProposeRequest{encode(fsm.Expire{})}, nil)
		if !errors.As(err, &e) || e.Code != transport.CodeRefused {
			t.Errorf("an Expire from another node: %v", err)
		}
	})
}

func TestPartitionAndHeal(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		old := h.leader()
		h.fake.Isolate(old.addr)
		rest := others(all, old)
		h.eventually(5*time.Second, "another leader",
			func() bool { return slices.ContainsFunc(rest, (*peer).isLeading) })
		h.submit(rest[0], fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}})

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if r, err := old.Submit(ctx, fsm.TokenPut{Token: fsm.Token{ID: "lost", Uses: 1}}); err == nil {
			t.Errorf("an isolated leader answered %+v", r)
		}
		h.fake.Rejoin(old.addr)
		h.eventually(10*time.Second, "the old leader follows", func() bool { return old.hasToken("new") })
	})
}

func TestRequestsFailWithoutMajority(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		h.kill(all[1])
		h.kill(all[2])
		time.Sleep(3 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, err := all[0].Submit(ctx, fsm.TokenPut{Token: fsm.Token{ID: "x"}}); !errors.Is(err, ErrNoLeader) &&
			!errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("without a majority: %v", err)
		}
		_, err := all[0].Read(ctx)
		require.Error(t, err, "a linearizable read succeeded without a majority")
	})
}

// TestRequestOnceAcrossLeaders checks that a request is applied once, although the leader fails before its answer
// arrives.
func TestRequestOnceAcrossLeaders(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		old := h.leader()
		follower := others(all, old)[0]
		h.submit(follower, fsm.TokenPut{Token: fsm.Token{ID: "warm", Uses: 1}}) // opens the connection
		before := old.State().Tokens["tok"].Uses
		// The request arrives and is committed with the third node, but the answer is lost.
		h.fake.Cut(old.addr, follower.addr)
		got := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			r, err := follower.Submit(ctx, fsm.Join{Node: node("z", "host-z:7400", 0), Token: "tok"})
			if err == nil && !r.OK {
				err = errors.New(r.Reason)
			}
			got <- err
		}()
		h.eventually(5*time.Second, "the request is committed",
			func() bool { _, ok := old.State().Nodes["z"]; return ok })
		h.kill(old)
		h.fake.HealAll()
		require.NoError(t, <-got)
		s, err := follower.Read(t.Context())
		require.NoError(t, err)
		if used := before - s.Tokens["tok"].Uses; used != 1 {
			t.Errorf("the token was used %d times", used)
		}
	})
}

func TestColdStartAnyOrder(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.timing.SnapshotThreshold, h.timing.TrailingLogs = 20, 10
		all := h.startCluster(0, 0, 0, 1, 1, 2, 2)
		for i := range 30 {
			h.submit(all[i%7], fsm.TokenPut{Token: fsm.Token{ID: "last", Uses: i + 1}})
		}
		for _, p := range all {
			h.kill(p)
		}
		for _, i := range []int{6, 4, 5, 2, 0, 3, 1} {
			h.restart(all[i])
			time.Sleep(200 * time.Millisecond)
		}
		h.leader()
		for _, p := range all {
			s, err := p.Read(t.Context())
			require.NoError(t, err)
			if s.Tokens["last"].Uses != 30 || len(s.Nodes) != 7 {
				t.Errorf("%s came back with %d nodes and token %+v", p.id, len(s.Nodes), s.Tokens["last"])
			}
		}
	})
}

// TestCommittedStateSurvivesRestart restarts a node that finds no leader, so that it applies nothing.
func TestCommittedStateSurvivesRestart(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "committed", Uses: 1}})
		h.fake.Isolate(l.addr)
		_, err := l.term.Load().propose(t.Context(), encode(fsm.TokenDrop{ID: "committed"}))
		require.Error(t, err, "an isolated leader has committed an entry")
		for _, p := range all {
			h.kill(p)
		}
		h.restart(l)
		if l.hasToken("committed") || l.NewestState().Tokens["committed"].Uses != 0 {
			t.Fatal("the node has applied its log, or the log does not have the uncommitted entry")
		}
		if l.CommittedState().Tokens["committed"].Uses != 1 {
			t.Error("the committed state does not have the token")
		}
	})
}

func TestStateDoesNotReturnToTheSnapshot(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		require.NoError(t, l.raft.Load().Snapshot().Error())
		h.submit(l, fsm.TokenPut{Token: fsm.Token{ID: "later", Uses: 1}})
		synctest.Wait() // The node records its applied index.
		for _, p := range all {
			h.kill(p)
		}
		h.restart(l)
		h.eventually(time.Second, "the snapshot is restored", func() bool { return l.State().Index > 0 })
		if !l.hasToken("later") {
			t.Error("the state is older than before the restart")
		}
	})
}

func TestUnknownCommandStopsNode(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.startCluster(0, 1, 2)
		l := h.leader()
		_, err := l.term.Load().propose(t.Context(), []byte(`{"v":9,"type":"from the future","body":{}}`))
		require.Error(t, err, "the unknown command succeeded")
		err = <-l.done // The other nodes may never learn that the entry is committed.
		l.cancel = nil
		if err == nil || !strings.Contains(err.Error(), "install a newer version") {
			t.Errorf("%s stopped with %v", l.id, err)
		}
	})
}

// TestLeadBeginsAndEnds checks that Config.Lead starts after the Raft barrier, and returns before it runs again on the
// same node.
func TestLeadBeginsAndEnds(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		var runs, ended atomic.Int32
		running := map[*Node]*atomic.Bool{}
		h.lead = func(ctx context.Context, l Leadership) {
			b := running[l.t.n]
			if b != nil && !b.CompareAndSwap(false, true) {
				t.Error("Lead runs twice concurrently on one node")
			}
			runs.Add(1)
			if _, err := l.Read(ctx); err != nil && ctx.Err() == nil {
				t.Errorf("read in term %d: %v", l.Term, err)
			}
			<-ctx.Done()
			time.Sleep(500 * time.Millisecond) // Simulate a slow shutdown.
			if b != nil {
				b.Store(false)
			}
			ended.Add(1)
		}
		all := h.startCluster(0, 1, 2)
		for _, p := range all {
			running[p.Node] = &atomic.Bool{}
		}
		for range 3 {
			l := h.leader()
			h.fake.Isolate(l.addr)
			time.Sleep(3 * time.Second)
			h.fake.HealAll()
			h.leader()
		}
		for _, p := range all {
			h.stop(p)
		}
		if runs.Load() < 4 || runs.Load() != ended.Load() {
			t.Errorf("Lead began %d times and ended %d times", runs.Load(), ended.Load())
		}
	})
}

// TestCleanStopTransfersLeadership checks that a leader that stops cleanly spares the other nodes an election timeout.
func TestCleanStopTransfersLeadership(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2)
		l := h.leader()
		rest := others(all, l)
		began := time.Now()
		l.cancel()
		h.eventually(time.Second, "a new leader", func() bool { return slices.ContainsFunc(rest, (*peer).isLeading) })
		if took := time.Since(began); took > 400*time.Millisecond {
			t.Errorf("the next leader was elected after %s, as slowly as after a crash", took)
		}
	})
}

func TestStatus(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 1, 2, 2)
		l := h.leader()
		for _, p := range all {
			st := p.Status()
			require.Equal(t, l.id, st.Leader, "%s: %+v", p.id, st)
			require.Equal(t, l.addr, st.LeaderAddr, p.id)
			require.Equal(t, p == l, st.Leading, p.id)
			require.Len(t, st.Suffrage, 4, p.id)
			require.LessOrEqual(t, st.LastContact, time.Second, p.id)
			require.True(t, st.LastContact >= 0, "%s: %+v", p.id, st)
		}
	})
}

// TestRealNetwork runs three nodes over TCP and mutual TLS. They elect a leader, commit, lose the leader and continue.
func TestRealNetwork(t *testing.T) {
	h := newHarness(t)
	defer h.close()
	all := h.startCluster(0, 1, 2)
	holder := all[1]
	e := h.grant(holder, 1, "i")
	h.eventually(10*time.Second, "a keepalive is answered",
		func() bool { a, err := holder.sendKeepalive(1, "i", e); return err == nil && a.Held })
	old := h.leader()
	h.stop(old)
	rest := others(all, old)
	h.submit(rest[0], fsm.TokenPut{Token: fsm.Token{ID: "after", Uses: 1}})
	h.restart(old)
	h.eventually(10*time.Second, "the old leader follows", func() bool { return old.hasToken("after") })
}

// BenchmarkIdleCost measures the CPU usage of seven idle nodes.
func BenchmarkIdleCost(b *testing.B) {
	h := newHarness(b)
	defer h.close()
	all := h.startCluster(0, 0, 0, 1, 1, 2, 2)
	for g, p := range map[fsm.GroupID]*peer{0: all[0], 1: all[3], 2: all[5]} {
		e := h.grant(p, g, "i")
		defer p.startKeepalives(g, "i", e)()
	}
	for _, p := range []*peer{all[1], all[2], all[4], all[6]} {
		defer p.startKeepalives(p.State().Nodes[p.id].Group, "i", fsm.Epoch{})()
	}
	time.Sleep(3 * time.Second)
	before, index, began := cpuTime(b), all[0].State().Index, time.Now()
	time.Sleep(20 * time.Second)
	took := time.Since(began)
	b.Logf("%.1f %% of a core for all seven, %.1f entries a second, slowest tick %s",
		100*float64(cpuTime(b)-before)/float64(took), float64(all[0].State().Index-index)/took.Seconds(),
		h.leader().Status().SlowestTick)
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// TestOnlyTheMigrationChangesAnOldCluster checks that no entry reaches a node that would drop its newer fields.
func TestOnlyTheMigrationChangesAnOldCluster(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		h.protocol = fsm.OldestProtocol - 1
		l := h.bootstrap("a", h.addr("a", 0), fsm.DefaultSettings())
		h.eventually(5*time.Second, "a leader", l.isLeading)
		put := fsm.TokenPut{Token: fsm.Token{ID: "new", Uses: 1}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := l.Submit(ctx, put)
		require.ErrorContains(t, err, "not migrated")
		_, err = Leadership{t: l.term.Load()}.Propose(ctx, put)
		require.ErrorContains(t, err, "not migrated")
		_, err = l.Keepalive(t.Context(), lease.Keepalive{Node: "a", Report: fsm.Report{State: fsm.StateStreaming}})
		require.NoError(t, err)

		var waiting sync.WaitGroup
		waiting.Go(func() { _, _ = l.Submit(t.Context(), put) })
		time.Sleep(time.Second)
		require.False(t, l.hasToken("new"))
		require.Empty(t, l.State().Nodes["a"].Report.State)
		for _, c := range []fsm.Command{
			fsm.NodePut{Node: node("a", l.addr, 0)}, fsm.ProtocolSet{Version: fsm.OldestProtocol},
		} {
			res, err := l.SubmitMigration(t.Context(), c)
			require.NoError(t, errors.Join(err, res.Err()))
		}
		waiting.Wait()
		require.True(t, l.hasToken("new"))
	})
}
