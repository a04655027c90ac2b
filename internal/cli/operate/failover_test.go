package operate

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

// newFailoverFake returns a cluster in which the function after determines each status once a failover is submitted.
func newFailoverFake(after func(st *view.Status, op fsm.Operation, polls int)) *clitest.Fake {
	f := clitest.NewFake()
	var op *fsm.Operation
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) {
		op = new(r.(fsm.OperationPut).Operation)
		f.ClusterCalls = 0
		return fsm.Result{OK: true}, nil
	}
	f.OnCluster = func(n int) view.Status {
		st := viewtest.Status(viewtest.Coord1)
		if op != nil {
			after(&st, *op, n)
		}
		return st
	}
	return f
}

func TestFailover(t *testing.T) {
	f := newFailoverFake(func(st *view.Status, op fsm.Operation, polls int) {
		g := st.State.Groups[1]
		switch {
		case polls < 2:
			g.Op = &op
		case polls < 3: // The lease is granted, but the new primary does not accept writes yet.
			g.Epoch = fsm.Epoch{Inc: 1, N: 3}
			g.Lease = fsm.Lease{Holder: op.To, Epoch: g.Epoch}
		default:
			g.Epoch = fsm.Epoch{Inc: 1, N: 3}
			g.Lease = fsm.Lease{Holder: op.To, Epoch: g.Epoch}
			g.Sync.Confirmed = g.Epoch
			g.Grants = append(g.Grants, fsm.Grant{Epoch: g.Epoch, Holder: op.To, Timeline: 3, Parent: 2})
		}
		st.State.Groups[1] = g
	})
	got := clitest.Invoke(t, f, "yes\n", "failover", "--group", "1", "-o", "json")
	var v map[string]any
	err := json.Unmarshal([]byte(got.Out), &v)
	require.NoError(t, err)
	require.Zero(t, got.Code, got)
	require.Equal(t, "work1-1", v["primary"], v)
	require.Equal(t, "work1-2", v["from"])
	require.Equal(t, "1.3", v["epoch"])
	require.Equal(t, 3.0, v["timeline"])
	op := f.Submitted[0].(fsm.OperationPut).Operation
	require.Equal(t, viewtest.Work1, op.To,
		"the best standby was not chosen as the candidate, or the operation is incomplete: %+v", op)
	require.EqualValues(t, "failover", op.Kind)
	require.NotEmpty(t, op.ID)
	require.Equal(t, fsm.AuthorAccount, op.By.Kind)
	require.NotEmpty(t, op.By.Host)
	if f.ClusterCalls < 3 {
		t.Errorf("success was reported after %d polls, before the primary accepted writes", f.ClusterCalls)
	}
}

func TestFailoverQuestionWarnsOfAsynchronousLoss(t *testing.T) {
	st := viewtest.Healthy()
	g, op := st.State.Groups[1], fsm.Operation{Kind: fsm.Failover, To: viewtest.Work1}
	require.NotContains(t, failoverQuestion(st, g, op), "LOST")
	g.Mode = fsm.Off
	require.Contains(t, failoverQuestion(st, g, op), "commits that the new primary has not received will be LOST")
}

func TestFailoverAborted(t *testing.T) {
	f := newFailoverFake(func(st *view.Status, op fsm.Operation, _ int) {
		op.Ending = fsm.EndingOf(fsm.Quote("work1-1 is missing commits"))
		viewtest.ChangeGroup(st, 1, func(g *fsm.Group) { g.Op, g.LastOp = nil, &op })
	})
	got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--candidate", "work1-1", "--yes")
	if got.Code != 1 || !strings.Contains(got.Err, "failover was aborted: work1-1 is missing commits") {
		t.Error(got)
	}
}

func TestFailoverTimeout(t *testing.T) {
	f := newFailoverFake(func(st *view.Status, op fsm.Operation, _ int) {
		g := st.State.Groups[1]
		g.Op = &op
		st.State.Groups[1] = g
	})
	got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--yes", "--wait", "250ms")
	if got.Code != 1 || !strings.Contains(got.Err, "still pending\nDETAIL:  work1-2 holds epoch 1.2") {
		t.Error(got)
	}
}

func TestTimeoutWithdrawsConsentToLoss(t *testing.T) {
	for isElected, want := range map[bool]string{false: "the failover was withdrawn", true: "still pending"} {
		f := clitest.NewFake()
		f.OnSubmit = func(c fsm.Command) (fsm.Result, error) {
			_, isDrop := c.(fsm.OperationDrop)
			return fsm.Result{OK: !isDrop || !isElected}, nil
		}
		got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--candidate", "work1-1", "--accept-data-loss",
			"--yes", "--wait", "250ms")
		require.Equal(t, 1, got.Code)
		require.Contains(t, got.Err, want)
		require.Len(t, f.Submitted, 2)
		require.Equal(t, f.Submitted[0].(fsm.OperationPut).Operation.ID, f.Submitted[1].(fsm.OperationDrop).ID)
	}
}

func TestFailoverReelectsSamePrimary(t *testing.T) {
	f := newFailoverFake(func(st *view.Status, _ fsm.Operation, _ int) {
		g := st.State.Groups[1]
		g.Epoch = fsm.Epoch{Inc: 1, N: 3}
		g.Lease.Epoch, g.Sync.Confirmed = g.Epoch, g.Epoch
		st.State.Groups[1] = g
	})
	got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--yes")
	if got.Code != 1 || !strings.Contains(got.Err, "work1-2 was elected again") {
		t.Error(got)
	}
}

// TestFailoverChoosesHealthyStandby checks that an unhealthy standby is not a candidate, and that the error gives the
// reasons if there is no candidate.
func TestFailoverChoosesHealthyStandby(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) {
		g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, viewtest.Coord2, viewtest.Coord3)}
	})
	f.EditNode(viewtest.Coord2, func(n *fsm.Node) { n.Report.Conditions.Add(fsm.FaultDiskFull.With("/data", 32)) })
	runner := &ops.Runner{Client: f, Now: time.Now}
	plan, err := runner.PlanFailover(t.Context(), f.Leader, f.Leader.State.Groups[0], ops.FailoverOptions{})
	require.NoError(t, err)
	require.Equal(t, viewtest.Coord3, plan.Operation.To, plan)
	f.EditNode(viewtest.Coord3, func(n *fsm.Node) { n.Report.State = "starting" })
	got := clitest.Invoke(t, f, "", "failover", "--group", "0", "--yes")
	want := "coord-2: it is unhealthy: " + fsm.FaultDiskFull.With("/data", 32).String() +
		"; coord-3: it is not streaming"
	require.Equal(t, 1, got.Code, got)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Err, want)
	// No standby streams from a dead primary, so any standby that has all commits may be elected.
	f.Leader.SinceKeepalive[viewtest.Coord1] = time.Minute
	got = clitest.Invoke(t, f, "", "failover", "--group", "0", "--yes", "--wait", "50ms")
	if len(f.Submitted) != 1 || f.Submitted[0].(fsm.OperationPut).Operation.To != "" {
		t.Errorf("with an unreachable primary: %+v, %+v", got, f.Submitted)
	}
}

// TestFailoverReportsDataLoss checks that the prompt estimates the lost bytes, and that nothing is submitted without
// confirmation.
func TestFailoverReportsDataLoss(t *testing.T) {
	f := clitest.NewFake()
	f.EditNode(viewtest.Work1, func(n *fsm.Node) { n.Report.Receive, n.Report.Replay = 1000, 900 })
	f.EditNode(viewtest.Work2, func(n *fsm.Node) { n.Report.Receive, n.Report.Replay = 1500, 1500 })
	got := clitest.Invoke(t, f, "no\n", "failover", "--group", "1", "--candidate", "work1-1", "--accept-data-loss")
	require.NotZero(t, got.Code, got)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Out+got.Err, "work1-1 is missing 500 bytes of WAL that work1-2 has")
	for _, args := range [][]string{
		{"--accept-data-loss"},
		{"--accept-data-loss", "--trust", "--candidate", "work1-1"},
	} {
		got := clitest.Invoke(t, f, "", append([]string{"failover", "--group", "1", "--yes"}, args...)...)
		if got.Code == 0 || len(f.Submitted) != 0 {
			t.Errorf("%v: %+v", args, got)
		}
	}
}

func TestDescribeDataLoss(t *testing.T) {
	at := func(tl fsm.Timeline, lsn fsm.LSN) fsm.Report { return fsm.Report{Timeline: tl, Receive: lsn} }
	for name, tc := range map[string]struct {
		candidate, other fsm.Report
		want             string
	}{
		"behind":           {at(2, 100), at(2, 160), "missing 60 bytes"},
		"caught up":        {at(2, 100), at(2, 100), "missing 0 bytes"},
		"another timeline": {at(2, 100), at(3, 160), "60 bytes or more"},
		"nothing reported": {at(0, 0), at(2, 160), "is unknown"},
	} {
		s := fsm.NewState()
		s.Nodes["b"] = fsm.Node{ID: "b", Name: "b", Report: tc.other}
		s.Nodes["c"] = fsm.Node{ID: "c", Name: "c", Report: tc.candidate}
		if got := describeDataLoss(s, fsm.Group{}, "c"); !strings.Contains(got, tc.want) {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestFailoverToADeadNode(t *testing.T) {
	f := clitest.NewFake()
	f.Leader.SinceKeepalive[viewtest.Work1] = time.Minute
	got := clitest.Invoke(t, f, "", "failover", "--yes", "--group", "1", "--candidate", "work1-1")
	require.Equal(t, 1, got.Code, got)
	require.Empty(t, f.Submitted)
	require.Contains(t, got.Err, "work1-1 is unreachable")
}

func TestFailoverRefusesCandidateWithoutData(t *testing.T) {
	f := clitest.NewFake()
	f.Nodes[viewtest.Work1].Self.HasNoUsableData = true
	got := clitest.Invoke(t, f, "", "failover", "--group", "1", "--candidate", "work1-1", "--accept-data-loss", "--yes")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "no complete data directory")
	require.Empty(t, f.Submitted)
	if !strings.Contains(got.Err, "matriarch reinit work1-1") || strings.Contains(got.Err, "matriarch restore") {
		t.Errorf("another member has data: %s", got.Err)
	}
	f.Nodes[viewtest.Work2].Self.HasNoUsableData = true
	got = clitest.Invoke(t, f, "", "failover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	if !strings.Contains(got.Err, "matriarch restore") {
		t.Errorf("no member has data: %s", got.Err)
	}
}
