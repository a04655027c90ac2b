package routing

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/proxy"
	"matriarch/internal/util/poll"
)

// situation is what a node knows of its surroundings.
type situation struct {
	isLogStuck, cannotCommit, hasNoPrimary bool
	lost                                   fsm.NodeID
}

func TestProxyThatCannotServeRefusesClients(t *testing.T) {
	const all, noPrimary = "c1 | w1 | c1* c2 c3 | ", "| w1 | (c1*) c2 c3 | "
	const withdrawn = "| w1 | c2 c3 | "
	for name, tc := range map[string]struct {
		situation
		lasts   time.Duration
		want    string
		refuses bool
	}{
		"healthy":                       {situation{}, time.Minute, all, false},
		"pause":                         {situation{isLogStuck: true, cannotCommit: true}, 4 * time.Second, all, false},
		"isolated":                      {situation{true, true, false, ""}, 8 * time.Second, withdrawn, true},
		"stale, but the primary works":  {situation{isLogStuck: true}, time.Minute, all, false},
		"strict group without standbys": {situation{cannotCommit: true}, time.Minute, all, false},
		"election":                      {situation{hasNoPrimary: true}, time.Minute, noPrimary, false},
		"isolated in an election":       {situation{true, false, true, ""}, 6 * time.Second, noPrimary, true},
		"failover is about to begin":    {situation{lost: "c1"}, time.Second, all, false},
		"link to the primary is cut":    {situation{lost: "c1"}, 3 * time.Second, withdrawn, true},
		"standby is lost":               {situation{lost: "c2"}, 3 * time.Second, "c1 | w1 | c1* c3 | ", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var now atomic.Pointer[situation]
			now.Store(&tc.situation)
			ts, refuses := startTargets(t, now.Load)
			expect := func(when, want string, wantRefusal bool) {
				synctest.Wait()
				routes, _ := ts.Routes()
				if got := formatTargets(routes.Targets); got != want || refuses.Load() != wantRefusal {
					t.Errorf("%s, %s: routes %q, refuses %t", name, when, got, refuses.Load())
				}
			}
			time.Sleep(tc.lasts)
			expect("during", tc.want, tc.refuses)
			_, changed := ts.Routes()
			now.Store(&situation{})
			ts.onStateChange()
			expect("afterwards", all, false)
			if _, next := ts.Routes(); (next != changed) != (tc.want != all) {
				t.Errorf("%s: the proxy must be notified exactly if its routes change", name)
			}
		})
	}
}

// startTargets computes the routes of a primary port and a standby port. The flag shows whether a port refuses clients.
func startTargets(t *testing.T, now func() *situation) (ts *targets, refuses *atomic.Bool) {
	state := func() *fsm.State {
		return newCitusState(editGroup(0, func(g *fsm.Group) { g.Lease.Revoked = now().hasNoPrimary }))
	}
	status := func() (st consensus.Status) {
		if !now().isLogStuck {
			st.ConfirmedAt = time.Now().Truncate(time.Second)
		}
		return st
	}
	ts, refuses = newTargets(state, nil, status, config.ProxyStandby{Groups: "coordinator"}), new(atomic.Bool)
	ts.listeners = []proxy.Listener{{Kind: proxy.Primary}, {Kind: proxy.Standby}}
	ts.setRefusals = func(why map[proxy.Kind]error) error {
		refuses.Store(why[proxy.Primary] != nil || why[proxy.Standby] != nil)
		return errors.Join(why[proxy.Primary], why[proxy.Standby])
	}
	ts.withdrawal = &withdrawal{isLost: func(id fsm.NodeID) bool { return id == now().lost }}
	ts.withdrawal.confirm = func(context.Context, proxy.Target, time.Duration) error {
		if now().cannotCommit {
			return errors.New("it cannot commit")
		}
		return nil
	}
	go func() { _ = ts.run(t.Context()) }()
	return ts, refuses
}

func TestUndoneTakeoverClosesPorts(t *testing.T) {
	s := newCitusState(func(s *fsm.State) { s.Cluster.Takeover.UndoneFrom = fsm.TakeoverBegun })
	ts := newTargets(func() *fsm.State { return s }, nil, nil, config.ProxyStandby{Groups: "all"})
	ts.listeners = []proxy.Listener{{Kind: proxy.Primary}, {Kind: proxy.Worker}, {Kind: proxy.Standby}}
	ts.withdrawal = &withdrawal{isLost: func(fsm.NodeID) bool { return false }, state: s}
	var refusals map[proxy.Kind]error
	ts.setRefusals = func(all map[proxy.Kind]error) error { refusals = all; return nil }
	lists := ts.computeTargets(s, time.Now())
	ts.withdrawUnusable(t.Context(), lists)
	for _, l := range ts.listeners {
		if len(lists[l.Kind]) > 0 || !errors.Is(refusals[l.Kind], errUndone) {
			t.Errorf("port %s has the servers %v, and the refusal %v", l.Kind, lists[l.Kind], refusals[l.Kind])
		}
	}
}

func TestCertificatesAreReadAgainOnAnIdleCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCitusState()
		status := func() consensus.Status { return consensus.Status{} }
		ts := newTargets(func() *fsm.State { return s }, nil, status, config.ProxyStandby{Groups: "all"})
		ts.withdrawal = &withdrawal{isLost: func(fsm.NodeID) bool { return false }}
		ts.setRefusals = func(map[proxy.Kind]error) error { return nil }
		var version atomic.Uint64
		var changes poll.Broadcast
		ts.nextTLSChange = changes.Next
		ts.readCertificates = func(*fsm.State) (proxy.CertificateFiles, error) {
			return proxy.CertificateFiles{CRLs: fmt.Sprint("list ", version.Load())}, nil
		}
		go func() { _ = ts.run(t.Context()) }()
		synctest.Wait()
		version.Add(1)
		_, changed := ts.Routes()
		changes.Notify()
		synctest.Wait()
		if routes, next := ts.Routes(); routes.Certificates.CRLs != "list 1" || next == changed {
			t.Errorf("the proxy has %q, and was notified: %t", routes.Certificates.CRLs, next != changed)
		}
	})
}

func TestUnhealthyPrimaryWithStaleStateIsGivenUpAtOnce(t *testing.T) {
	w := &withdrawal{
		isLost: func(fsm.NodeID) bool { return false }, isUnhealthy: func(fsm.NodeID) bool { return true },
		state: newCitusState(),
	}
	primary := proxy.Target{Node: "c1", Name: "c1", Epoch: fsm.Epoch{N: 1}}
	if err := w.check(t.Context(), primary); err != nil {
		t.Errorf("with a current state, the clients wait for the successor: %v", err)
	}
	w.isStale = true
	if w.check(t.Context(), primary) == nil {
		t.Error("the primary is still in use")
	}
}

func TestCutOffPrimaryKeepsItsSessionsUntilItsLeaseEnds(t *testing.T) {
	for name, tc := range map[string]struct {
		change                     func(*fsm.Group)
		mayBeReplaced, outlastsTTL bool
	}{
		"default":               {func(*fsm.Group) {}, true, false},
		"no early failover":     {func(g *fsm.Group) { g.EarlyFailoverOff = true }, false, false},
		"no automatic failover": {func(g *fsm.Group) { g.AutoFailoverOff = true }, false, false},
		"maintenance":           {func(g *fsm.Group) { g.Maintenance = new(fsm.Maintenance) }, false, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newCitusState(editGroup(0, func(g *fsm.Group) {
				g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c2", "c3")}
				tc.change(g)
			}))
			w := &withdrawal{isLost: func(fsm.NodeID) bool { return false }, state: s, isStale: true}
			w.confirm = func(context.Context, proxy.Target, time.Duration) error { return errors.New("suspended") }
			primary := proxy.Target{Node: "c1", Epoch: currentEpoch, IsLocal: true}
			listed := []proxy.Target{primary}
			_, err := w.filter(t.Context(), listed)
			require.NoError(t, err, name)

			time.Sleep(withdrawAfter)
			kept, err := w.filter(t.Context(), listed)
			require.Error(t, err, "%s: the port must refuse new clients", name)
			primary.Draining, primary.MayBeReplaced = true, tc.mayBeReplaced
			require.Equal(t, []proxy.Target{primary}, kept, name)

			time.Sleep(s.Cluster.Settings.TTL)
			kept, _ = w.filter(t.Context(), listed)
			require.Equal(t, tc.outlastsTTL, len(kept) == 1, name)

			w.isStale = false
			kept, _ = w.filter(t.Context(), listed)
			require.Equal(t, listed, kept, name)
		})
	}
}
