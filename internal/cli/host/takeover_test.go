package host

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
)

func TestInterruptedTakeoverGivesHint(t *testing.T) {
	f := &cmdutil.Factory{Ops: &ops.Runner{}}
	defer signal.Reset(syscall.SIGINT, syscall.SIGTERM)
	err := runInterruptibly(t.Context(), f, errBeginInterrupted, func(ctx context.Context, r *ops.Runner) error {
		require.NoError(t, errors.Join(r.Confirmf("Begin?"), syscall.Kill(os.Getpid(), syscall.SIGINT)))
		<-ctx.Done()
		return ctx.Err()
	})
	require.ErrorIs(t, err, errBeginInterrupted, "after SIGINT")
	err = runInterruptibly(t.Context(), f, errBeginInterrupted, func(context.Context, *ops.Runner) error {
		return io.EOF
	})
	require.ErrorIs(t, err, io.EOF, "without a signal")
}

func TestCheckConfigDigest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "digest")
	require.Error(t, checkConfigDigest(file, "a"), "a missing file was accepted")
	require.NoError(t, errors.Join(saveConfigDigest(file, "a"), checkConfigDigest(file, "a")))
	require.Error(t, checkConfigDigest(file, "b"), "a changed configuration was accepted")
}
