package citusjob

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/citus/plan"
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
