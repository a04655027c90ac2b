package citus

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
)

// jobProgress returns the answer for a job that has the given numbers of finished moves and of all moves.
func jobProgress(state string, finished, total int, moves ...citus.Move) []citusops.Answer {
	job := &citus.Job{ID: 5, State: state, Tasks: map[string]int{"done": finished, "runnable": total - finished}}
	return []citusops.Answer{{Database: "app", Progress: &citus.Progress{Job: job, Moves: moves}}}
}

func newMove(state string, copied int64) citus.Move {
	return citus.Move{
		Table: "facts", Shard: 102008, Bytes: 40 << 20, Copied: copied, State: state, Detail: "Copying Data",
		From: plan.Addr{Host: "10.0.0.5", Port: 5432}, To: plan.Addr{Host: "10.0.0.6", Port: 5432},
	}
}

// TestRebalanceWatchSurvivesFailover checks that --watch survives a failover of the coordinator and a change of the
// Raft leader.
func TestRebalanceWatchSurvivesFailover(t *testing.T) {
	f := clitest.NewFake()
	polls, attempts := 0, 0
	f.OnCitus = func(to fsm.NodeID, call string, r citusops.Request) ([]citusops.Answer, error) {
		switch call {
		case citusops.PlanMoves.Name:
			return []citusops.Answer{{Database: "app", Moves: []citus.Move{newMove("planned", 0)}}}, nil
		case citusops.StartRebalance.Name:
			attempts++
			if attempts == 1 {
				return nil, &transport.Error{Code: transport.CodeNotLeader, Message: "this node is not the Raft leader"}
			}
			if to != viewtest.Coord1 {
				t.Errorf("the rebalance was sent to %s, which is not the leader", to)
			}
			return []citusops.Answer{{Database: "app", Job: 5}}, nil
		}
		polls++
		switch polls {
		case 1:
			return []citusops.Answer{{Database: "app", Progress: &citus.Progress{}}}, nil
		case 2:
			return jobProgress("running", 0, 2, newMove("moving", 10<<20)), nil
		case 3:
			return nil, errors.New("no node of the cluster answered")
		case 4:
			return []citusops.Answer{{Database: "app", Error: "the coordinator has no primary"}},
				nil
		case 5:
			return jobProgress("running", 1, 2, newMove("moving", 30<<20)), nil
		}
		return jobProgress("finished", 2, 2), nil
	}
	got := clitest.Invoke(t, f, "", "citus", "rebalance", "--watch", "--interval", "0.05", "--strategy", "by_disk_size")
	require.Equal(t, 0, got.Code, "exit code of %+v", got)
	require.Regexp(t, `^(planning: .*\n)+$`, got.Err)
	clitest.Golden(t, "citus-rebalance", got.Out)
}

func TestRebalance(t *testing.T) {
	failed := jobProgress("failed", 1, 2)
	failed[0].Progress.Job.Errors = []plan.Finding{plan.TaskFailed.With(3, 30, "no such host")}
	for name, c := range map[string]struct {
		args      string
		progress  []citusops.Answer
		job       int64
		code      int
		wantCalls []string
		wantText  string
	}{
		"plan":          {"--plan", nil, 0, 0, nil, "102008"},
		"started":       {"", nil, 5, 0, []string{citusops.StartRebalance.Name}, "app: rebalance job 5 started"},
		"nothing to do": {"", nil, 0, 0, []string{citusops.StartRebalance.Name}, "no shards need to move"},
		"stop":          {"--stop", nil, 5, 0, []string{citusops.StopMoves.Name}, "cancelled"},
		"stop, no job":  {"--stop", nil, 0, 0, []string{citusops.StopMoves.Name}, "no rebalance is running"},
		"watch a running job": {
			"--watch --interval 0.05", jobProgress("running", 1, 2), 0, 1, nil,
			"job 5 ended in state failed: rebalance task 3 failed (retries: 30): no such host",
		},
		"in json": {"-o json", nil, 5, 0, []string{citusops.StartRebalance.Name}, `"job": 5`},
		"watched, json": {
			"--watch --interval 0.05 -o json", jobProgress("running", 1, 2), 0, 1, nil, `"state": "failed"`,
		},
		"other database": {"--database web", nil, 5, 1, nil, "is not managed"},
	} {
		f := clitest.NewFake()
		polls := 0
		f.OnCitus = func(_ fsm.NodeID, call string, r citusops.Request) ([]citusops.Answer, error) {
			if r.Database == "web" {
				return nil, errors.New(`database "web" is not managed by Matriarch (managed databases: app)`)
			}
			switch call {
			case citusops.PlanMoves.Name:
				return []citusops.Answer{{Database: "app", Moves: []citus.Move{newMove("planned", 0)}}}, nil
			case citusops.ReadProgress.Name:
				polls++
				if polls == 1 {
					return c.progress, nil
				}
				return failed, nil
			}
			return []citusops.Answer{{Database: "app", Job: c.job}}, nil
		}
		got := clitest.Invoke(t, f, "", append([]string{"citus", "rebalance"}, strings.Fields(c.args)...)...)
		require.Equal(t, c.code, got.Code, "%s: %+v", name, got)
		require.Contains(t, got.Out+got.Err, c.wantText, name)
		require.True(t, slices.Equal(f.CitusWrites, c.wantCalls), "%s: %+v", name, f.CitusWrites)
	}
}

func TestMovesShowRateAndTimeLeft(t *testing.T) {
	ms := moveMeters{}
	ms.progressLines(viewtest.Now, jobProgress("running", 0, 2, newMove("moving", 10<<20)))
	got := ms.progressLines(viewtest.Now.Add(10*time.Second), jobProgress("running", 0, 2, newMove("moving", 30<<20)))
	require.Len(t, got, 2)
	require.NotZero(t, got[0].Left)
	require.True(t, strings.HasSuffix(got[1].String(), "75 %, 30.0 of 40.0 MB, 2.0 MB/s, 5 s left"), got)
}

func TestFailingMovesShowNoTimeLeft(t *testing.T) {
	ms := moveMeters{}
	ms.progressLines(viewtest.Now, jobProgress("running", 0, 2, newMove("moving", 10<<20)))
	failing := jobProgress("running", 0, 2, newMove("moving", 40<<20))
	failing[0].Progress.Job.Errors = []plan.Finding{plan.TaskFailed.With(3, 2, "no such host")}
	got := ms.progressLines(viewtest.Now.Add(10*time.Second), failing)
	require.Len(t, got, 3)
	require.Zero(t, got[0].Left)
	require.NotContains(t, got[1].String(), "100 %")
}
