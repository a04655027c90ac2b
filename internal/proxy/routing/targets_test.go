package routing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/proxy"
)

var currentEpoch = fsm.Epoch{Inc: 1, N: 2}

// newCitusState returns the state of a healthy Citus cluster, with the given changes applied. The coordinator group has
// three members and the primary c1. The worker group has two members and the primary w1.
func newCitusState(changes ...func(*fsm.State)) *fsm.State {
	s := fsm.NewState()
	s.Cluster.Settings = fsm.DefaultSettings()
	s.Cluster.Settings.TTL = 5 * time.Second
	at := time.Unix(1000, 0)
	for i, x := range []struct {
		id    fsm.NodeID
		group fsm.GroupID
	}{{"c1", 0}, {"c2", 0}, {"c3", 0}, {"w1", 1}, {"w2", 1}} {
		r := fsm.Report{At: at, State: "streaming", Role: "standby", Epoch: currentEpoch, Open: true, Replay: 1000}
		if x.id[1] == '1' {
			r.State, r.Role = "running", "primary"
		}
		s.Nodes[x.id] = fsm.Node{
			ID: x.id, Name: string(x.id), Group: x.group, Postgres: string(x.id) + ":5432",
			Joined: uint64(i), Report: r,
		}
	}
	for g, primary := range []fsm.NodeID{"c1", "w1"} {
		id := fsm.GroupID(g)
		s.Groups[id] = fsm.Group{
			ID: id, Epoch: currentEpoch, Lease: fsm.Lease{Holder: primary, Epoch: currentEpoch},
			Sync: fsm.SyncState{Confirmed: currentEpoch},
		}
	}
	for _, change := range changes {
		change(s)
	}
	return s
}

func editGroup(id fsm.GroupID, change func(*fsm.Group)) func(*fsm.State) {
	return func(s *fsm.State) {
		g := s.Groups[id]
		change(&g)
		s.Groups[id] = g
	}
}

func editReport(id fsm.NodeID, change func(*fsm.Report)) func(*fsm.State) {
	return func(s *fsm.State) {
		n := s.Nodes[id]
		change(&n.Report)
		s.Nodes[id] = n
	}
}

func newTestTargets(standby config.ProxyStandby) *targets {
	return newTargets(nil, nil, nil, standby)
}

// formatTargets formats the target lists as text, with draining servers in parentheses. A last resort has a star.
func formatTargets(lists map[proxy.Kind][]proxy.Target) string {
	text := ""
	for _, k := range []proxy.Kind{proxy.Primary, proxy.Worker, proxy.Standby} {
		for _, t := range lists[k] {
			if t.IsLastResort {
				t.Name += "*"
			}
			if t.Draining {
				text += "(" + t.Name + ") "
			} else {
				text += t.Name + " "
			}
		}
		text += "| "
	}
	return text
}

func TestComputeTargets(t *testing.T) {
	limit := config.ProxyStandby{Groups: "coordinator", MaxLagBytes: 100}
	for name, tc := range map[string]struct {
		state   *fsm.State
		standby config.ProxyStandby
		want    string
	}{
		"all healthy":         {newCitusState(), limit, "c1 | w1 | c1* c2 c3 | "},
		"standbys of workers": {newCitusState(), config.ProxyStandby{Groups: "workers"}, "c1 | w1 | w1* w2 | "},
		"standbys of all": {
			newCitusState(), config.ProxyStandby{Groups: "all"}, "c1 | w1 | c1* c2 c3 w1* w2 | ",
		},
		"about to stop": {newCitusState(editGroup(0, func(g *fsm.Group) {
			g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote, From: "c1", To: "c2", Epoch: currentEpoch}
		})), limit, "(c1) | w1 | (c1*) c2 c3 | "},
		"clients pause": {newCitusState(editGroup(0, func(g *fsm.Group) {
			g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Pause, From: "c1", To: "c2", Epoch: currentEpoch}
		})), limit, "c1 | w1 | c1* c2 c3 | "},
		"switched over, clients resuming": {newCitusState(editGroup(0, func(g *fsm.Group) {
			g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Resume, From: "c2", To: "c1", Epoch: currentEpoch}
		})), limit, "c1 | w1 | c1* c2 c3 | "},
		"lease free": {
			newCitusState(editGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })), limit, "| w1 | (c1) c2 c3 | ",
		},
		"lease revoked": {
			newCitusState(editGroup(1, func(g *fsm.Group) { g.Lease.Revoked = true })), limit, "c1 | | c1* c2 c3 | ",
		},
		"epoch not acknowledged": {
			newCitusState(editGroup(0, func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{Inc: 1, N: 1} })), limit,
			"| w1 | (c1*) c2 c3 | ",
		},
		"primary not accepting clients yet": {
			newCitusState(editReport("c1", func(r *fsm.Report) { r.Open = false })), limit,
			"(c1) | w1 | (c1*) c2 c3 | ",
		},
		"primary's report from an earlier epoch": {
			newCitusState(editReport("c1", func(r *fsm.Report) { r.Epoch.N-- })), limit, "(c1) | w1 | c1* c2 c3 | ",
		},
		"primary still reports as standby": {
			newCitusState(editReport("w1", func(r *fsm.Report) { r.Role = "standby" })), limit,
			"c1 | (w1) | c1* c2 c3 | ",
		},
		"standby in an earlier epoch": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Epoch.N-- })), limit, "c1 | w1 | c1* (c2) c3 | ",
		},
		"standby not streaming": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.State = "running" })), limit,
			"c1 | w1 | c1* (c2) c3 | ",
		},
		"standby not accepting clients": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Open = false })), limit, "c1 | w1 | c1* (c2) c3 | ",
		},
		"standby stopped": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.State = "stopped" })), limit, "c1 | w1 | c1* c3 | ",
		},
		"standby hangs": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Conditions.Add(fsm.FaultStopped.With()) })), limit,
			"c1 | w1 | c1* c3 | ",
		},
		"standby without a report": {
			newCitusState(editReport("c2", func(r *fsm.Report) { *r = fsm.Report{} })), limit, "c1 | w1 | c1* c3 | ",
		},
		"standby at the limit": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Replay = 900 })), limit, "c1 | w1 | c1* c2 c3 | ",
		},
		"standby lags": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Replay = 899 })), limit, "c1 | w1 | c1* (c2) c3 | ",
		},
		"standby lags, no limit": {
			newCitusState(editReport("c2", func(r *fsm.Report) { r.Replay = 1 })),
			config.ProxyStandby{Groups: "coordinator"},
			"c1 | w1 | c1* c2 c3 | ",
		},
		"tag noloadbalance": {newCitusState(func(s *fsm.State) {
			n := s.Nodes["c3"]
			n.Tags.NoLoadBalance = true
			s.Nodes["c3"] = n
		}), limit, "c1 | w1 | c1* c2 (c3*) | "},
		"standbys are cloned after an upgrade": {newCitusState(
			editGroup(0, func(g *fsm.Group) { g.Former.AwaitsFirstStandby = true }),
			editReport("c2", func(r *fsm.Report) { r.State = fsm.StateCloning }),
			editReport("c3", func(r *fsm.Report) { r.State = fsm.StateStopped }),
		), limit, "c1 | w1 | c1* (c2) | "},
		"primary with the tag noloadbalance": {newCitusState(func(s *fsm.State) {
			n := s.Nodes["c1"]
			n.Tags.NoLoadBalance = true
			s.Nodes["c1"] = n
		}), limit, "c1 | w1 | (c1*) c2 c3 | "},
		"node gone": {newCitusState(func(s *fsm.State) { delete(s.Nodes, "c1") }), limit, "| w1 | c2 c3 | "},
		"empty":     {fsm.NewState(), limit, "| | | "},
	} {
		t.Run(name, func(t *testing.T) {
			lists := newTestTargets(tc.standby).computeTargets(tc.state, time.Unix(1000, 0))
			if got := formatTargets(lists); got != tc.want {
				t.Errorf("%s, want %s", got, tc.want)
			}
		})
	}
}

func TestTargetsHaveNodeAndAddress(t *testing.T) {
	ts := newTestTargets(config.ProxyStandby{Groups: "coordinator"})
	lists := ts.computeTargets(newCitusState(), time.Unix(1000, 0))
	want := map[proxy.Kind][]proxy.Target{
		proxy.Primary: {{Node: "c1", Name: "c1", Addr: "c1:5432", Epoch: currentEpoch, HasWorkers: true}},
		proxy.Worker:  {{Node: "w1", Name: "w1", Addr: "w1:5432", Epoch: currentEpoch, Group: 1, HasWorkers: true}},
		proxy.Standby: {
			{Node: "c1", Name: "c1", Addr: "c1:5432", IsLastResort: true},
			{Node: "c2", Name: "c2", Addr: "c2:5432"},
			{Node: "c3", Name: "c3", Addr: "c3:5432"},
		},
	}
	if diff := cmp.Diff(want, lists); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestPrimaryGetsClientsAfterGracePeriod checks that a primary that never reports that it accepts connections still
// gets clients after a delay. Until then it is listed as draining, so that no session is terminated.
func TestPrimaryGetsClientsAfterGracePeriod(t *testing.T) {
	r, at := newTestTargets(config.ProxyStandby{Groups: "coordinator"}), time.Unix(1000, 0)
	silent := newCitusState(editReport("c1", func(r *fsm.Report) { r.Open = false }))
	lists := r.computeTargets(silent, at)
	if !lists[proxy.Primary][0].Draining {
		t.Errorf("at first: %s", formatTargets(lists))
	}
	lists = r.computeTargets(silent, at.Add(700*time.Millisecond))
	if !lists[proxy.Primary][0].Draining {
		t.Errorf("after 700 ms: %s", formatTargets(lists))
	}
	lists = r.computeTargets(silent, at.Add(openGrace))
	if lists[proxy.Primary][0].Draining {
		t.Errorf("after %s: %s", openGrace, formatTargets(lists))
	}
	r.computeTargets(newCitusState(editGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} })),
		at.Add(2*openGrace))
	if len(r.openSince) != 1 {
		t.Errorf("%d primaries remembered, want only the worker's", len(r.openSince))
	}
}

// TestIsLagging checks the comparison of reports from different times. A slightly older report of the standby neither
// proves a lag nor clears an earlier one.
func TestIsLagging(t *testing.T) {
	at := func(s int, replay fsm.LSN) fsm.Report {
		return fsm.Report{At: time.Unix(int64(1000+s), 0), Replay: replay}
	}
	for _, tc := range []struct {
		primary, standby fsm.Report
		before, want     bool
	}{
		{at(0, 500), at(1, 450), true, false},
		{at(0, 500), at(1, 300), false, true},
		{at(0, 500), at(0, 300), false, true},
		{at(4, 500), at(0, 300), false, false},
		{at(4, 500), at(0, 300), true, true},
		{at(16, 500), at(0, 300), false, true},
		{at(0, 300), at(1, 500), true, false},
	} {
		if got := isLagging(tc.primary, tc.standby, 100, tc.before); got != tc.want {
			t.Errorf("%+v: %t", tc, got)
		}
	}
}

// TestStoppingAsksTheLeader checks that a new connection waits for the Raft leader's state during a switchover or
// restart, and causes no request to the leader at other times.
func TestStoppingAsksTheLeader(t *testing.T) {
	phase := func(p fsm.OperationPhase) *fsm.State {
		return newCitusState(editGroup(0,
			func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: p, Epoch: currentEpoch} }))
	}
	released := newCitusState(editGroup(0, func(g *fsm.Group) { g.Lease = fsm.Lease{} }))
	primary := proxy.Target{Node: "c1", Epoch: currentEpoch}
	for name, tc := range map[string]struct {
		local, leader *fsm.State // leader is nil if the Raft leader does not answer
		target        proxy.Target
		want          bool
		reads         int
	}{
		"no operation":         {newCitusState(), newCitusState(), primary, false, 0},
		"still checking":       {phase(fsm.Check), phase(fsm.Check), primary, false, 1},
		"demotion ordered":     {phase(fsm.Check), phase(fsm.Demote), primary, true, 1},
		"stopped":              {phase(fsm.Pause), released, primary, true, 1},
		"the leader is silent": {phase(fsm.Check), nil, primary, false, 1},
		"another group": {
			phase(fsm.Check), phase(fsm.Demote), proxy.Target{Node: "w1", Epoch: currentEpoch}, false, 0,
		},
		"a reader": {phase(fsm.Check), phase(fsm.Demote), proxy.Target{Node: "c2"}, false, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			state, reads := tc.local, 0
			r := newTargets(func() *fsm.State { return state }, func(ctx context.Context) (*fsm.State, error) {
				reads++
				if tc.leader == nil {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				state = tc.leader
				return state, nil
			}, nil, config.ProxyStandby{})
			if got := r.Stopping(t.Context(), tc.target); got != tc.want || reads != tc.reads {
				t.Errorf("%s: stopping %t after %d reads, want %t after %d", name, got, reads, tc.want, tc.reads)
			}
		})
	}
}

func TestProxyListeners(t *testing.T) {
	c := config.Default().Proxy
	if got := proxyListeners(c); len(got) != 0 {
		t.Errorf("the default configuration has proxy listeners: %v", got)
	}
	c.Worker.Listen, c.Standby.Listen, c.MaxPerClient, c.ProxyProtocol = ":6434", ":6435", 7, true
	limits := proxy.Listener{
		MaxConns: 1000, MaxPerClient: 7, WaitLimit: 10 * time.Second,
		ConnectTimeout: 3 * time.Second, ProxyProtocol: true,
	}
	worker, standby := limits, limits
	worker.Kind, worker.Addr, worker.Setting = proxy.Worker, ":6434", "proxy.worker.listen"
	standby.Kind, standby.Addr, standby.Setting = proxy.Standby, ":6435", "proxy.standby.listen"
	if diff := cmp.Diff([]proxy.Listener{worker, standby}, proxyListeners(c)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestFindOperations(t *testing.T) {
	before, now := fsm.Epoch{Inc: 1, N: 1}, fsm.Epoch{Inc: 1, N: 2}
	running := func(phase fsm.OperationPhase) *fsm.Operation {
		return &fsm.Operation{ID: "running", Kind: fsm.Switchover, Phase: phase, Epoch: now}
	}
	succeeded := func(kind fsm.OperationKind, epoch fsm.Epoch) *fsm.Operation {
		return &fsm.Operation{ID: "last", Kind: kind, Epoch: epoch, Outcome: fsm.Succeeded}
	}
	for name, tc := range map[string]struct {
		op, last            *fsm.Operation
		running, promotedBy string
	}{
		"no operation":                {},
		"pausing":                     {op: running(fsm.Pause), running: "running"},
		"demoting":                    {op: running(fsm.Demote), running: "running"},
		"promoting":                   {op: running(fsm.Promote), running: "running", promotedBy: "running"},
		"resuming":                    {running(fsm.Resume), succeeded(fsm.Restart, before), "running", "running"},
		"restarted":                   {last: succeeded(fsm.Restart, now), promotedBy: "last"},
		"next switchover":             {running(fsm.Check), succeeded(fsm.Switchover, now), "running", "last"},
		"failover after a switchover": {last: succeeded(fsm.Switchover, before)},
		"manual failover":             {last: succeeded(fsm.Failover, now)},
		"unsuccessful switchover":     {last: &fsm.Operation{ID: "last", Kind: fsm.Switchover, Epoch: now}},
	} {
		running, promotedBy := findOperations(fsm.Group{Epoch: now, Op: tc.op, LastOp: tc.last})
		if running != tc.running || promotedBy != tc.promotedBy {
			t.Errorf("%s: got %q and %q, want %q and %q", name, running, promotedBy, tc.running, tc.promotedBy)
		}
	}
}
