package env

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// loopProbe is a loop that shows whether it runs.
type loopProbe struct{ isRunning atomic.Bool }

func (p *loopProbe) run(ctx context.Context) error {
	p.isRunning.Store(true)
	defer p.isRunning.Store(false)
	<-ctx.Done()
	return nil
}

func TestLoopsRunOnlyInTheirPeriods(t *testing.T) {
	for _, isPostponed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m := NewManagement()
			if isPostponed {
				m.Postpone()
			}
			var agent, idle loopProbe
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			ended := make(chan error, 2)
			go func() { ended <- m.RunWhileActive(ctx, agent.run) }()
			go func() { ended <- m.RunWhileInactive(ctx, idle.run) }()
			expectActive := func(want bool) {
				t.Helper()
				synctest.Wait()
				require.Equal(t, want, m.IsActive())
				require.Equal(t, want, agent.isRunning.Load())
				require.Equal(t, !want, idle.isRunning.Load())
				require.Empty(t, ended)
			}
			expectActive(!isPostponed)
			m.Begin()
			expectActive(true)
			m.End()
			require.False(t, agent.isRunning.Load(), "End did not wait for the loop")
			expectActive(false)
			cancel()
			require.NoError(t, <-ended)
			require.NoError(t, <-ended)
		})
	}
}

func TestRunWhileActiveReturnsErrorOfLoop(t *testing.T) {
	err := NewManagement().RunWhileActive(t.Context(), func(context.Context) error { return io.EOF })
	require.ErrorIs(t, err, io.EOF)
}
