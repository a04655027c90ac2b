package ops

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

func errorOf[T any](_ T, err error) error { return err }

func TestInvalidOptions(t *testing.T) {
	ctx, st := t.Context(), viewtest.Status(viewtest.Coord1)
	r, g, n := &Runner{Client: &votersClient{status: st}}, st.State.Groups[0], st.State.Nodes[viewtest.Coord2]
	failover := func(o FailoverOptions) error { return errorOf(r.PlanFailover(ctx, st, g, o)) }
	twoSources := agent.ReinitRequest{From: viewtest.Coord3, FromBackup: true}
	for name, err := range map[string]error{
		"negative wait for moves":  errorOf(r.PlanSwitchover(g, SwitchoverOptions{WaitMoves: -1})),
		"long wait for moves":      errorOf(r.PlanSwitchover(g, SwitchoverOptions{WaitMoves: maxWaitMoves + 1})),
		"trust without candidate":  failover(FailoverOptions{Trust: true}),
		"loss without candidate":   failover(FailoverOptions{AcceptLoss: true}),
		"loss and trust":           failover(FailoverOptions{Candidate: n.ID, AcceptLoss: true, Trust: true}),
		"maintenance without time": errorOf(r.PlanMaintenanceBegin(ctx, st.State, g, MaintenanceOptions{})),
		"trial without time":       r.BeginTrial(ctx, st, n, TrialOptions{}),
		"two sources":              errorOf(r.PlanReinit(ctx, st.State, n, twoSources)),
	} {
		if !IsError[OptionError](err) {
			t.Errorf("%s: got %v, want an OptionError", name, err)
		}
	}
}

func TestRestartRequirements(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*fsm.Group)
		dead   fsm.NodeID
		o      RestartOptions
		want   error // nil stands for a RefusedError
	}{
		"paused": {
			func(g *fsm.Group) { g.AutoFailoverOff = true }, "",
			RestartOptions{RequireUnpaused: true},
			ErrPaused,
		},
		"scheduled": {
			func(g *fsm.Group) { g.Scheduled = &fsm.Operation{Kind: fsm.Restart} }, "",
			RestartOptions{RequireUnscheduled: true},
			ErrAlreadyScheduled,
		},
		"no primary": {func(g *fsm.Group) { g.Lease = fsm.Lease{} }, "", RestartOptions{RequireHealthy: true}, nil},
		"operation": {
			func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Failover} }, "",
			RestartOptions{RequireHealthy: true},
			nil,
		},
		"unreachable standby": {func(*fsm.Group) {}, viewtest.Coord2, RestartOptions{RequireHealthy: true}, nil},
	} {
		st := viewtest.Status(viewtest.Coord1)
		g := st.State.Groups[0]
		tc.change(&g)
		st.State.Groups[0] = g
		r := &Runner{Client: &votersClient{status: st, dead: tc.dead}}
		plan := func(o RestartOptions) error {
			o.Groups, o.Node = []fsm.GroupID{0}, viewtest.Coord2
			return errorOf(r.PlanRestart(t.Context(), st.State, o))
		}
		err := plan(tc.o)
		if tc.want != nil && !errors.Is(err, tc.want) || tc.want == nil && !IsError[*RefusedError](err) {
			t.Errorf("%s: got %v", name, err)
		}
		// A standby whose agent does not respond cannot be restarted with any options.
		if err := plan(RestartOptions{}); (err != nil) != (tc.dead != "") {
			t.Errorf("%s, without the option: %v", name, err)
		}
	}
}

func TestRestartOfNodeWithoutPostgresIsRefused(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	n := st.State.Nodes[viewtest.Coord2]
	n.Postgres = ""
	st.State.Nodes[n.ID] = n
	r := &Runner{Client: &votersClient{status: st, dead: n.ID}}
	_, err := r.PlanRestart(t.Context(), st.State, RestartOptions{
		Groups: []fsm.GroupID{0}, Node: n.ID, RequireHealthy: true,
	})
	if !IsError[*RefusedError](err) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestPausedGroup(t *testing.T) {
	r := &Runner{Now: time.Now}
	for _, isPaused := range []bool{false, true} {
		g := fsm.Group{AutoFailoverOff: isPaused}
		for _, flag := range []bool{false, true} {
			_, err := r.PlanSwitchover(g, SwitchoverOptions{RequireUnpaused: flag})
			if errors.Is(err, ErrPaused) != (isPaused && flag) {
				t.Errorf("paused %t, RequireUnpaused %t: %v", isPaused, flag, err)
			}
			if _, err := PlanAutomaticFailover(r, g, flag); (err == nil) != (isPaused == flag) {
				t.Errorf("paused %t, automatic failover %t: %v", isPaused, flag, err)
			}
		}
	}
}

func TestOperationOutcome(t *testing.T) {
	for name, tc := range map[string]struct {
		kind           fsm.OperationKind // A switchover is aborted.
		elected        fsm.NodeID
		awaitsElection bool
		want           PrimaryAfter
	}{
		"candidate":               {fsm.Failover, viewtest.Coord2, false, RequestedPrimary},
		"other standby":           {fsm.Failover, viewtest.Coord3, false, OtherPrimary},
		"elected again":           {fsm.Failover, viewtest.Coord1, false, SamePrimary},
		"abort":                   {fsm.Switchover, viewtest.Coord3, false, OtherPrimary},
		"election after an abort": {fsm.Switchover, viewtest.Coord3, true, OtherPrimary},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := viewtest.Status(viewtest.Coord1)
			g := st.State.Groups[0]
			p := (&Runner{Client: &votersClient{status: st}, Now: time.Now}).planOperation(g, tc.kind, time.Minute)
			p.Operation.To, p.awaitsElection = viewtest.Coord2, tc.awaitsElection
			g.Epoch.N++
			g.Lease.Holder, g.Lease.Epoch, g.Sync.Confirmed = tc.elected, g.Epoch, g.Epoch
			g.LastOp = &fsm.Operation{ID: p.Operation.ID}
			g.LastOp.Outcome = fsm.Failed
			st.State.Groups[0] = g
			res, err := p.Run(t.Context())
			wantsError := tc.kind == fsm.Switchover && !tc.awaitsElection
			require.Equal(t, tc.want, res.PrimaryAfter, name)
			require.Equal(t, wantsError, err != nil, name)
			require.Equal(t, tc.awaitsElection, res.Abort != nil, "%s: %+v", name, res.Abort)
		})
	}
}

func TestFailoverToFormerPrimarySucceeds(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	g := st.State.Groups[0]
	p := (&Runner{Client: &votersClient{status: st}, Now: time.Now}).planOperation(g, fsm.Failover, time.Minute)
	p.Operation.To = g.Lease.Holder
	g.Epoch.N++
	g.Lease.Epoch, g.Sync.Confirmed = g.Epoch, g.Epoch
	st.State.Groups[0] = g
	if res, err := p.Run(t.Context()); err != nil || res.PrimaryAfter != RequestedPrimary {
		t.Errorf("got %d and error %v, want RequestedPrimary", res.PrimaryAfter, err)
	}
}

// idleClient accepts every call and command, and never changes its state.
type idleClient struct{ votersClient }

func (*idleClient) Send(context.Context, fsm.Node, *rpc.Method, any, any) error { return nil }

func TestConfigureWaits(t *testing.T) {
	st := viewtest.Status(viewtest.Coord1)
	settings := st.State.Cluster.Settings
	settings.Databases = append(settings.Databases, "more")
	for _, c := range []fsm.ConfigChange{
		{Settings: new(st.State.Cluster.ReplaceSettings(settings, fsm.UserAuthor("anna")))},
		{SlotPuts: []fsm.SlotPut{{Slot: fsm.Slot{Name: "more", Type: fsm.Physical}}}},
	} {
		for _, noWait := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				r := &Runner{Client: &idleClient{votersClient{status: st}}}
				_, err := r.Configure(t.Context(), st, ConfigOptions{
					Edit:   func(*fsm.State) (fsm.ConfigChange, error) { return c, nil },
					NoWait: noWait, SlotTimeout: time.Second,
				})
				if noWait && err != nil || !noWait && !IsError[*UnfinishedError](err) {
					t.Errorf("%+v, NoWait %t: %v", c, noWait, err)
				}
			})
		}
	}
}
