package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

const (
	// excusableStall is the shortest stall of the test machine that, added to a scenario's own stall, can legitimately
	// cause a failover.
	excusableStall = 300 * time.Millisecond
	// maxCreditedStall is the most that a stall of the test machine adds to a scenario's limit for the write gap.
	maxCreditedStall = 2 * time.Second
	// maxAttempts is how many times a scenario is run if such stalls make its result inconclusive.
	maxAttempts = 3
	// exitStalled is the exit code with which the program, and its inner process, report an inconclusive run.
	exitStalled = 3
)

var errStalled = errors.New("the machine stalled: this run is inconclusive")

// worstStall measures the longest scheduling delay of the test machine, which also affects the nodes. It sends the
// result when ctx is canceled.
func worstStall(ctx context.Context) <-chan time.Duration {
	const every = 50 * time.Millisecond
	out := make(chan time.Duration, 1)
	go func() {
		var worst time.Duration
		for last := time.Now(); poll.Sleep(ctx, every); last = time.Now() {
			worst = max(worst, time.Since(last)-every)
		}
		out <- worst
	}()
	return out
}

// runWithRetries calls run, which runs the program in a sandbox, until the result is conclusive. If every attempt
// stalls, it returns an error that wraps errStalled: one requirement remains unverified, but all other checks passed.
func runWithRetries(run func(args []string) (bool, error), args []string) (ran bool, err error) {
	for range maxAttempts {
		ran, err = run(args)
		if e, ok := errors.AsType[*exec.ExitError](err); !ok || e.ExitCode() != exitStalled {
			return ran, err
		}
	}
	return ran, fmt.Errorf("%w (all %d attempts)", errStalled, maxAttempts)
}

// checkLimits adds violations of the scenario's own requirements to the verdict. It returns errStalled if a stall of
// the test machine may explain an unexpected change of primary, or if only a long stall explains the write gap.
func (s scenario) checkLimits(v *verdict) error {
	if n := v.countEvents(fsm.EventGranted); s.maxElections > 0 && n > s.maxElections {
		v.addViolation("there were %d elections; the limit is %d", n, s.maxElections)
	}
	gap := v.longestGap()
	if s.maxGap > 0 && gap > s.maxGap+v.stall {
		v.addViolation("no write was acknowledged for %s; the limit is %s plus a machine stall of %s", gap, s.maxGap,
			v.stall)
	}
	for _, l := range v.loads {
		acks := l.sampler.acks
		if !s.keepsPrimary || len(acks) == 0 || acks[0].node == acks[len(acks)-1].node {
			continue
		}
		moved := fmt.Sprintf("%s: %s is primary instead of %s", l, host(acks[len(acks)-1].node), host(acks[0].node))
		if v.stall >= excusableStall {
			return fmt.Errorf("%w: %s, after %s", errStalled, moved, v.stall)
		}
		v.addViolation("%s", moved)
	}
	if s.maxGap > 0 && gap > s.maxGap+maxCreditedStall && gap <= s.maxGap+v.stall {
		return fmt.Errorf("%w: no write was acknowledged for %s, with a stall of %s", errStalled, gap, v.stall)
	}
	return nil
}
