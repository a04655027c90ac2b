package switchover

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus/plan"
	"matriarch/fsm"
)

func TestAwaitMoves(t *testing.T) {
	type answer struct {
		moves []plan.Finding
		err   error
	}
	moving := answer{moves: []plan.Finding{plan.JobActive.With(1, "app", "running", 0, 4)}}
	failure := answer{err: errors.New("connection refused")}
	for name, answers := range map[string][]answer{
		"a failure alone is left to the other checks": {failure},
		"a failure does not end the wait for a move":  {moving, failure, {}},
	} {
		require.NoError(t, awaitMoves(t.Context(), time.Hour, func(context.Context) ([]plan.Finding, error) {
			next := answers[0]
			answers = answers[1:]
			return next.moves, next.err
		}), name)
		require.Empty(t, answers, name)
	}
	err := awaitMoves(t.Context(), time.Millisecond, func(context.Context) ([]plan.Finding, error) {
		return moving.moves, nil
	})
	require.ErrorContains(t, err, "rebalance job 1 of database app")
}

func TestPauseForStoppingNodeWaitsForSlowTransactions(t *testing.T) {
	s := fsm.NewState()
	require.Zero(t, choosePauseOptions(s, &fsm.Operation{}).Grace)
	require.Positive(t, choosePauseOptions(s, &fsm.Operation{By: fsm.Author{Kind: fsm.AuthorNodeStop}}).Grace)
}
