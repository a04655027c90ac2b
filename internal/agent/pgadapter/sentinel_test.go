package pgadapter

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/fence"
	"matriarch/test/harness/pgtest"
)

// asSentinel is the environment variable that makes the test binary run as a sentinel on the given socket.
const asSentinel = "MATRIARCH_TEST_SENTINEL"

func TestMain(m *testing.M) {
	if socket := os.Getenv(asSentinel); socket != "" {
		if err := fence.Run(context.Background(), fence.Config{Socket: socket}); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	pgtest.Main(m)
}

// TestReplacementIsNoTakeover replaces the sentinel while the agent's loop keeps pinging it, so that both may connect.
// The agent must not treat its own second connection as another agent's, or it would exit.
func TestReplacementIsNoTakeover(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	self, err := os.Executable()
	require.NoError(t, err)
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	s := &Sentinel{
		cfg: SentinelConfig{
			Spawn: fence.SpawnConfig{
				Executable: self, Args: []string{"sentinel", socket}, Env: append(os.Environ(), asSentinel+"="+socket),
				LogFile: filepath.Join(dir, "log"), Socket: socket,
			},
			DataDir: filepath.Join(dir, "data"),
		},
		events: make(chan struct{}, 1), superseded: make(chan struct{}),
	}
	require.NoError(t, fence.Spawn(t.Context(), s.cfg.Spawn))
	require.NoError(t, s.dial(t.Context()))
	t.Cleanup(func() { killSentinel(s.Status().SentinelPID, socket) })
	ctx, stop := context.WithCancel(t.Context())
	pingsDone := make(chan struct{})
	go func() {
		defer close(pingsDone)
		for ctx.Err() == nil {
			_, _ = s.Ping(ctx)
			time.Sleep(time.Millisecond)
		}
	}()
	for range 20 {
		require.NoError(t, s.KillAndReplace(t.Context()))
	}
	stop()
	<-pingsDone
	select {
	case <-s.Superseded():
		t.Error("the agent treated its own connection as another agent's")
	default:
	}
	_, err = s.Ping(t.Context())
	require.NoError(t, err)
}

func TestWatchdogTimeoutMustFitTheLease(t *testing.T) {
	idle := fence.WatchdogStatus{State: fence.WatchdogIdle, TimeoutMS: 30000}
	require.Equal(t, fence.WatchdogFailed, checkWatchdogTimeout(idle, 20*time.Second).State)
	require.Equal(t, idle, checkWatchdogTimeout(idle, time.Minute))
	require.Equal(t, idle, checkWatchdogTimeout(idle, 0))
}
