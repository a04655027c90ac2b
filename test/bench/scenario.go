package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/poll"
)

const (
	calmBefore   = 2 * time.Second        // baseline period before the event
	calmAfter    = 2 * time.Second        // minimum period after the event
	steadyOps    = 30                     // consecutive successes after which a client counts as recovered
	outageWait   = 150 * time.Second      // how long clients may take to recover
	respawnDelay = 200 * time.Millisecond // delay before a service manager restarts a killed agent
	// failureSpacing is the minimum time between two failures of one group. Repeated failures behave differently.
	failureSpacing = 31 * time.Second
	dirtyMB        = 50
)

// scenario is one event under load.
type scenario struct {
	Name         string
	Title        string
	group        int
	kinds        []kind
	hasOneWriter bool // only the first of the usual clients runs
	dirty        int  // megabytes of buffers to dirty before the event
	kill         string
	freezesFirst bool          // suspend the node's processes, and kill them only when the clients have recovered
	isRaftLeader bool          // make the target node the Raft leader first
	hold         time.Duration // suspend the agent with SIGSTOP for this long instead of killing it
	watch        time.Duration // minimum time to observe after the event
}

// These values of scenario.kill select all of a node's processes, or none.
const everything, nothing = "node", "nothing"

// causesFailover reports whether the group loses its primary unexpectedly.
func (sc scenario) causesFailover() bool { return sc.kill == "postmaster" || sc.kill == everything }

func (sc scenario) listKinds() []kind {
	if sc.hasOneWriter {
		return kinds()[:1]
	}
	return append(kinds(), sc.kinds...)
}

func scenarios() []scenario {
	return []scenario{
		{Name: "worker-switchover", Title: "worker switchover", group: targetWorker},
		{
			Name: "worker-switchover-dirty", Title: fmt.Sprintf("worker switchover, %d MB of dirty buffers", dirtyMB),
			group: targetWorker, dirty: dirtyMB,
		},
		{
			Name: "worker-switchover-busy", Title: "worker switchover with 20 ms transactions", group: targetWorker,
			kinds: busyKinds(),
		},
		{
			Name: "worker-switchover-single", Title: "worker switchover, one writer", group: targetWorker,
			hasOneWriter: true,
		},
		{Name: "coordinator-switchover", Title: "coordinator switchover", group: coordinator},
		{
			Name: "postmaster-kill", Title: "postmaster of a worker primary killed", group: targetWorker,
			kill: "postmaster",
		},
		{
			Name: "coordinator-node-kill", Title: "node of the coordinator primary killed", group: coordinator,
			kill: everything,
		},
		{Name: "worker-node-kill", Title: "node of a worker primary killed", group: targetWorker, kill: everything},
		{
			Name: "worker-node-freeze", Title: "node of a worker primary frozen", group: targetWorker,
			kill: everything, freezesFirst: true,
		},
		{
			Name: "coordinator-leader-kill", Title: "node of the coordinator primary killed, also the Raft leader",
			group: coordinator, kill: everything, isRaftLeader: true,
		},
		{
			Name: "worker-leader-kill", Title: "node of a worker primary killed, also the Raft leader",
			group: targetWorker, kill: everything, isRaftLeader: true,
		},
		{
			Name: "agent-kill", Title: "agent of a worker primary killed, restarted after 200 ms", group: targetWorker,
			kill: "agent", watch: 8 * time.Second,
		},
		{
			Name: "agent-stop", Title: "agent of a worker primary stopped by SIGSTOP for 2 s", group: targetWorker,
			kill: "agent", hold: 2 * time.Second, watch: 8 * time.Second,
		},
	}
}

// selectScenarios returns the named scenarios, or all of them if names is empty.
func selectScenarios(names string) ([]scenario, error) {
	all := scenarios()
	if names == "" {
		return all, nil
	}
	var out []scenario
	for name := range strings.FieldsFuncSeq(names, func(r rune) bool { return r == ',' || r == ' ' }) {
		i := slices.IndexFunc(all, func(s scenario) bool { return s.Name == name })
		if i < 0 {
			var known []string
			for _, s := range all {
				known = append(known, s.Name)
			}
			return nil, fmt.Errorf("unknown scenario %q: must be one of %s", name, strings.Join(known, ", "))
		}
		out = append(out, all[i])
	}
	return out, nil
}

// run is the result of one event.
type run struct {
	System   string           `json:"system"`
	Scenario string           `json:"scenario"`
	N        int              `json:"n"`
	At       time.Time        `json:"at"`
	Victim   string           `json:"victim"`
	Load     load             `json:"load"`
	TookMS   float64          `json:"took_ms,omitempty"` // duration of the operator's command
	Switched switchoverResult `json:"switched,omitzero"`
	Failover []step           `json:"failover,omitempty"` // milestones, relative to the event
	// WholeMS is the time until redundancy was restored, from the event or from the restart of the killed node.
	WholeMS float64 `json:"whole_ms,omitempty"`
	// LateMS is the time from the cluster becoming healthy until all acknowledged rows were readable.
	LateMS  float64        `json:"late_ms"`
	Clients []clientResult `json:"clients,omitempty"`
	Failed  string         `json:"failed,omitempty"` // the error, if the run failed

	samples [][]sample // per client, for the chart
	shown   time.Duration
}

// testCluster is a running cluster with the benchmark's tables.
type testCluster struct {
	system
	name  string
	coord []string // proxy addresses for the coordinator's primary, if any
	// holdingProxies make the coordinator's clients wait during its switchover, as the manual switchover does.
	holdingProxies []string
	slots          []int
	citus          string
	runs           int64
	lastFailure    map[int]time.Time

	redundant <-chan time.Duration // receives the recovery time of the current run
}

// runScenario performs one run. It starts the clients, triggers the event, waits for the clients to recover, repairs
// the cluster and counts lost rows.
func (st *testCluster) runScenario(ctx context.Context, sc scenario, n int) (r run, err error) {
	r = run{System: st.name, Scenario: sc.Name, N: n}
	if err := st.prepareRun(ctx, sc); err != nil {
		return r, err
	}
	r.Victim, err = st.primary(ctx, sc.group)
	if err != nil {
		return r, err
	}
	st.runs++
	first := st.runs * perClient * 100
	clients, err := st.clients(sc, first)
	if err != nil {
		return r, err
	}
	for _, c := range clients {
		c.start(ctx)
	}
	stop := func() {
		for _, c := range clients {
			c.cancel()
		}
		for _, c := range clients {
			c.stop()
		}
	}
	defer stop()
	if err := waitSteady(ctx, clients, calmBefore); err != nil {
		return r, fmt.Errorf("before the event: %w", err)
	}
	if sc.isRaftLeader {
		if err := st.transferLeadership(ctx, r.Victim); err != nil {
			return r, err
		}
	}
	if h, ok := st.system.(*manualSwitchover); ok {
		if err := h.prepare(ctx, sc.group); err != nil {
			return r, err
		}
		h.clients = clients
	}
	r.Load, r.At = readLoad(), time.Now()
	if err := st.triggerEvent(ctx, sc, &r); err != nil {
		return r, err
	}
	err = waitSteady(ctx, clients, max(calmAfter, sc.watch))
	ended := time.Now()
	stop()
	if err != nil {
		return r, fmt.Errorf("after the event: %w", err)
	}
	for _, c := range clients {
		r.Clients = append(r.Clients, c.result(r.At, ended))
		r.samples = append(r.samples, c.samples)
	}
	r.shown = ended.Sub(r.At)
	return r, st.finishRun(ctx, sc, &r, clients, first)
}

// prepareRun waits until the cluster is healthy and the group's last failure is long enough ago, and then prepares what
// the scenario needs.
func (st *testCluster) prepareRun(ctx context.Context, sc scenario) error {
	if err := st.waitHealthy(ctx); err != nil {
		return err
	}
	if hit, ok := st.lastFailure[sc.group]; ok && !poll.Sleep(ctx, failureSpacing-time.Since(hit)) {
		return ctx.Err()
	}
	if sc.isRaftLeader {
		if err := st.placeVoter(ctx, sc.group); err != nil {
			return err
		}
	}
	if sc.dirty == 0 {
		return nil
	}
	dsn, err := st.dsn(st.hosts(sc.group))
	if err != nil {
		return err
	}
	if err := dirtyPages(ctx, dsn, sc.dirty); err != nil {
		return err
	}
	return st.waitHealthy(ctx)
}

// placeVoter switches over if the group's primary is not a Raft voter, because only a voter can become the Raft leader.
func (st *testCluster) placeVoter(ctx context.Context, group int) error {
	p, err := st.primary(ctx, group)
	if err != nil {
		return err
	}
	if ok, err := st.isVoter(ctx, p); ok || err != nil {
		return err
	}
	if _, err := st.switchover(ctx, group); err != nil {
		return err
	}
	return st.waitHealthy(ctx)
}

func (st *testCluster) clients(sc scenario, first int64) ([]*client, error) {
	var out []*client
	for i, k := range sc.listKinds() {
		dsn, err := st.dsn(st.hosts(k.entry))
		if err != nil {
			return nil, err
		}
		switch {
		case k.entry != coordinator:
		case len(st.coord) > 0:
			dsn = buildProxyDSN(st.coord)
		case len(st.holdingProxies) > 0 && sc.group == coordinator && sc.kill == "":
			dsn = buildProxyDSN(st.holdingProxies)
		}
		out = append(out, &client{
			kind: k, DSN: dsn, Timeout: opTimeout,
			slots: st.slots, first: first + int64(i)*perClient,
		})
	}
	return out, nil
}

// waitSteady waits until every client has had steadyOps consecutive successes and the minimum time has passed.
func waitSteady(ctx context.Context, clients []*client, least time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, outageWait)
	defer cancel()
	for _, c := range clients {
		c.resetStreak()
	}
	for began := time.Now(); ; {
		rough := slices.IndexFunc(clients, func(c *client) bool { return !c.isSteady(steadyOps) })
		if rough < 0 && time.Since(began) >= least {
			return nil
		}
		if !poll.Sleep(ctx, 20*time.Millisecond) {
			if rough < 0 {
				return ctx.Err()
			}
			return fmt.Errorf("client %q has not recovered after %s: %w", clients[rough].name, outageWait, ctx.Err())
		}
	}
}

func (st *testCluster) triggerEvent(ctx context.Context, sc scenario, r *run) (err error) {
	defer func() { r.TookMS = ms(time.Since(r.At)) }()
	switch sc.kill {
	case "":
		r.Switched, err = st.switchover(ctx, sc.group)
		return err
	case nothing:
		return nil
	case "agent":
		if sc.hold > 0 {
			return st.freeze(ctx, r.Victim, sc.hold)
		}
		if err := st.kill(ctx, r.Victim, sc.kill); err != nil {
			return err
		}
		if !poll.Sleep(ctx, respawnDelay) {
			return ctx.Err()
		}
		return st.start(ctx, r.Victim)
	case everything:
		if sc.freezesFirst {
			return st.suspend(ctx, r.Victim)
		}
		return st.kill(ctx, r.Victim, "")
	}
	if err := st.kill(ctx, r.Victim, sc.kill); err != nil {
		return err
	}
	st.redundant = st.watchRecovery(ctx, r.At)
	return nil
}

// watchRecovery sends the time from the given instant until the cluster is healthy again, or 0 if it does not recover.
// It skips the first second, in which the failure may not have been detected yet.
func (st *testCluster) watchRecovery(ctx context.Context, from time.Time) <-chan time.Duration {
	out := make(chan time.Duration, 1)
	go func() {
		poll.Sleep(ctx, time.Second)
		if err := st.waitHealthy(ctx); err != nil {
			out <- 0
			return
		}
		out <- time.Since(from)
	}()
	return out
}

// finishRun restarts a killed node, waits until the cluster is healthy, and counts lost rows.
func (st *testCluster) finishRun(ctx context.Context, sc scenario, r *run, clients []*client, first int64) error {
	if sc.causesFailover() {
		st.lastFailure[sc.group] = r.At
	}
	if sc.freezesFirst {
		if err := st.kill(ctx, r.Victim, ""); err != nil {
			return err
		}
	}
	if sc.kill == everything {
		st.redundant = st.watchRecovery(ctx, time.Now())
		if err := st.start(ctx, r.Victim); err != nil {
			return err
		}
	}
	if err := st.waitHealthy(ctx); err != nil {
		return err
	}
	if sc.causesFailover() {
		r.WholeMS = ms(<-st.redundant)
		if r.WholeMS == 0 {
			return errors.New("the cluster is healthy, but its recovery time could not be measured")
		}
	}
	var err error
	if m, ok := st.system.(*matriarch); ok && sc.causesFailover() {
		r.Failover, err = m.failoverMilestones(r.At)
		if err != nil {
			return err
		}
	}
	if sc.kill == "" {
		r.Switched.Pause, err = st.pauseParts(r.At)
		if err != nil {
			return err
		}
	}
	dsn, err := st.dsn(st.hosts(coordinator))
	if err != nil {
		return err
	}
	late, err := countLost(ctx, dsn, first, clients, r.Clients)
	r.LateMS = ms(late)
	return err
}
