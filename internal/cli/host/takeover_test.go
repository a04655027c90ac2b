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

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/ops"
)

func TestInterruptedTakeoverGivesHint(t *testing.T) {
	f := &cmdutil.Factory{Ops: &ops.Runner{}}
	defer signal.Reset(syscall.SIGINT, syscall.SIGTERM)
	err := runInterruptibly(t.Context(), f, errBeginInterrupted, func(ctx context.Context, r *ops.Runner) error {
		if err := errors.Join(r.Confirmf("Begin?"), syscall.Kill(os.Getpid(), syscall.SIGINT)); err != nil {
			t.Fatal(err)
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if !errors.Is(err, errBeginInterrupted) {
		t.Errorf("after SIGINT: got %v", err)
	}
	err = runInterruptibly(t.Context(), f, errBeginInterrupted, func(context.Context, *ops.Runner) error {
		return io.EOF
	})
	if !errors.Is(err, io.EOF) {
		t.Errorf("without a signal: got %v", err)
	}
}

func TestCheckConfigDigest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "digest")
	if checkConfigDigest(file, "a") == nil {
		t.Error("a missing file was accepted")
	}
	if err := errors.Join(saveConfigDigest(file, "a"), checkConfigDigest(file, "a")); err != nil {
		t.Error(err)
	}
	if checkConfigDigest(file, "b") == nil {
		t.Error("a changed configuration was accepted")
	}
}
