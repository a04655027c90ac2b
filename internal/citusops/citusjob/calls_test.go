package citusjob

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/citusops"
)

// TestAnswerExplainsLeaderChange checks that the answer for one database says so if a new Raft leader has terminated
// the session.
func TestAnswerExplainsLeaderChange(t *testing.T) {
	out := inEachDatabase([]plan.Wanted{{Database: "app"}, {Database: "other"}},
		func(w plan.Wanted, _ *citusops.Answer) error {
			if w.Database == "other" {
				return nil
			}
			return fmt.Errorf("drain: %w", &pgconn.PgError{Code: adminShutdown, Message: "terminating connection"})
		})
	require.Len(t, out, 2)
	require.Contains(t, out[0].Error, "because the Raft leader changed")
	require.Empty(t, out[1].Error)
}

func TestPlanningEndsWithCoordinator(t *testing.T) {
	var state atomic.Pointer[fsm.State]
	state.Store(&fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {Lease: fsm.Lease{Holder: "c1"}}}})
	out, err := whileCoordinatorStays(t.Context(), state.Load, func(ctx context.Context) ([]citusops.Answer, error) {
		state.Store(&fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}}})
		<-ctx.Done()
		return []citusops.Answer{{Database: "app", Job: 1}, {Database: "other", Error: ctx.Err().Error()}}, nil
	})
	require.NoError(t, err)
	require.Equal(t, citusops.Answer{Database: "app", Job: 1}, out[0])
	require.Contains(t, out[1].Error, "the coordinator's primary changed")
}
