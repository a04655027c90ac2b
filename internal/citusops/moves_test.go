package citusops

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
)

func progressOf(database string, id int64, state string, errs ...plan.Finding) Answer {
	job := &citus.Job{ID: id, State: state, Errors: errs}
	return Answer{Database: database, Progress: &citus.Progress{Job: job}}
}

func TestJobsAreStartedOrActive(t *testing.T) {
	answers := Answers{
		{Database: "a", Job: 1},
		progressOf("b", 2, "running"),
		progressOf("c", 3, "finished"),
		{Database: "d"},
	}
	if got := answers.Jobs(); !maps.Equal(got, Jobs{"a": 1, "b": 2}) {
		t.Error(got)
	}
}

func TestHaveJobsEnded(t *testing.T) {
	for name, c := range map[string]struct {
		answers Answers
		want    bool
	}{
		"finished":     {Answers{progressOf("app", 5, "finished")}, true},
		"running":      {Answers{progressOf("app", 5, "running")}, false},
		"an older job": {Answers{progressOf("app", 4, "finished")}, false},
		"no answer":    {nil, false},
	} {
		if got := haveJobsEnded(c.answers, Jobs{"app": 5}); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestFailedJobIsAnError(t *testing.T) {
	finished := progressOf("a", 1, "finished")
	require.NoError(t, checkJobsFinished(Answers{finished}))
	failed := progressOf("b", 2, "failed", plan.TaskFailed.With(3, 30, "no such host"))
	err := checkJobsFinished(Answers{finished, failed})
	const want = "database b: rebalance job 2 ended in state failed: " +
		"rebalance task 3 failed (retries: 30): no such host"
	if _, ok := errors.AsType[DatabaseErrors](err); !ok || err.Error() != want {
		t.Error(err)
	}
}

func TestEveryFailedDatabaseIsNamed(t *testing.T) {
	require.ErrorContains(t, DatabaseErrors(strings.Split("abcdefghijkl", "")), "\n  - l")
}
