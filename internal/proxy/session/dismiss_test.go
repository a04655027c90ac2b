package session

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestDismissalSparesDelayedStatement covers the stop of a primary's node. Its proxy dismisses the sessions just when
// the switchover releases them, so a statement may still wait for its turn.
func TestDismissalSparesDelayedStatement(t *testing.T) {
	for _, isWaiting := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := New(nil, "", "")
			s.progress.onReadyForQuery('I')
			s.lastReadyAt = time.Now().Add(-2 * validatedIdleTime)
			s.hasDelayedMessage = isWaiting
			ctx, cancel := context.WithTimeout(t.Context(), DismissalGrace/2)
			defer cancel()
			s.Dismiss(ctx, "")
			require.Equal(t, isWaiting, s.admit('Q') == nil, "the statement is admitted")
		})
	}
}
