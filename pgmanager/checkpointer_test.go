package pgmanager_test

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/pgtest"
)

func TestCheckpointProgress(t *testing.T) {
	n := pgtest.Primary(t)
	n.SQL("CREATE TABLE public.dirty AS SELECT generate_series(1, 100000)")
	n.Must(n.Checkpointer.Await(n.Ctx(), time.Hour, func(ctx context.Context) error {
		require.Zero(t, n.Checkpointer.ReadProgress().Written)
		err := n.Checkpointer.PrepareShutdown(ctx)
		require.Greater(t, n.Checkpointer.ReadProgress().Written, int64(100_000))
		return err
	}))
	require.Zero(t, n.Checkpointer.ReadProgress())

	pids, err := n.Host.Postmaster.FindChildren("checkpointer")
	n.Must(err)
	n.Must(syscall.Kill(pids[0], syscall.SIGSTOP))
	defer func() { n.Must(syscall.Kill(pids[0], syscall.SIGCONT)) }()
	require.True(t, poll.IsStalled(n.Checkpointer.Await(n.Ctx(), 100*time.Millisecond, n.Checkpointer.Run)))
}
