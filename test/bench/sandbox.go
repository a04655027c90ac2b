package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"matriarch/test/harness"
)

const (
	insideVar = "MATRIARCH_BENCH_INSIDE"
	// parentPipeFD is the read end of a pipe. The outer process closes the write end when it exits or is interrupted.
	parentPipeFD = 3
)

// sandbox re-executes the program in new namespaces, so that its loopback addresses cannot collide with those of other
// programs and all its processes exit together. It reports whether it ran the inner process.
func sandbox() (bool, error) {
	if os.Geteuid() != 0 || os.Getenv(insideVar) != "" {
		return false, nil
	}
	inner, outer, err := os.Pipe()
	if err != nil {
		return false, fmt.Errorf("sandbox: %w", err)
	}
	defer inner.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, func() { _ = outer.Close() })
	cmd, err := harness.Namespaces("true", os.Args[1:]...)
	if err != nil {
		return false, err
	}
	cmd.Env, cmd.ExtraFiles = append(os.Environ(), insideVar+"=1"), []*os.File{inner}
	if err := cmd.Run(); err != nil {
		return true, fmt.Errorf("sandbox: %w", err)
	}
	return true, nil
}

// parentContext returns a context that is canceled when the outer process exits or is interrupted.
func parentContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	if os.Getenv(insideVar) == "" {
		return ctx, cancel
	}
	syscall.CloseOnExec(parentPipeFD)
	go func() {
		_, _ = os.NewFile(parentPipeFD, "lifeline").Read(make([]byte, 1))
		cancel()
	}()
	return ctx, cancel
}
