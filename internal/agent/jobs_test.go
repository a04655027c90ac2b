package agent

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
)

// TestFencingCancelsRoutineJob checks that a hung job does not delay fencing when the lease ends.
func TestFencingCancelsRoutineJob(t *testing.T) {
	cancelled := time.Duration(0)
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.hooks["ensure-roles"] = func(ctx context.Context) error {
			err := hang(ctx)
			cancelled = time.Since(b.began)
			return err
		}
	}, func(b *fixture) {
		time.Sleep(100 * time.Millisecond)
		b.update(func() { b.leaderSilent = true })
		time.Sleep(6 * time.Second)
		b.assertOrder("ensure-roles", "stop immediate=true", "submit-release")
		b.mu.Lock()
		defer b.mu.Unlock()
		if at := b.callTimes["stop"][0]; at < 4400*time.Millisecond || at > 4800*time.Millisecond || cancelled > at {
			b.t.Errorf("job canceled at %s, server stopped at %s; the lease ended at 4.49s", cancelled, at)
		}
	})
}

func TestFailuresBackOff(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster = 0
		b.hooks["start"] = func(context.Context) error { return errors.New("no disk") }
	}, func(b *fixture) {
		time.Sleep(time.Minute)
		b.mu.Lock()
		defer b.mu.Unlock()
		at := b.callTimes["start"]
		if len(at) < 8 || len(at) > 16 {
			b.t.Fatalf("%d attempts in a minute: %v", len(at), at)
		}
		for i := 2; i < len(at); i++ {
			if gap, before := at[i]-at[i-1], at[i-1]-at[i-2]; gap+10*time.Millisecond < before || gap > 11*time.Second {
				b.t.Errorf("gap %s after %s", gap, before)
			}
		}
	})
}

func TestFailedFencingIsRetriedWithShortDelay(t *testing.T) {
	withAgent(t, "a", func(b *fixture) {
		asPrimary(b)
		b.sentinelGone = true
		b.hooks["reset"] = func(context.Context) error { return errors.New("no such file") }
	}, func(b *fixture) {
		time.Sleep(10 * time.Second)
		if n := b.count("reset"); n < 50 || n > 150 {
			b.t.Errorf("%d attempts in 10 s", n)
		}
	})
}

func TestJobGetsMoreTimeAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := jobRunner{env: &env{log: slog.New(slog.DiscardHandler)}, done: make(chan error, 1)}
		slow := newShortJob(fsm.StateConfiguring, func(ctx context.Context) error {
			poll.Sleep(ctx, 3*actionTimeout)
			return ctx.Err()
		})
		for attempt, succeeds := range []bool{false, false, true, false} {
			r.start(t.Context(), slow)
			err := <-r.done
			r.finish(err)
			if succeeds != (err == nil) {
				t.Errorf("attempt %d: %v", attempt, err)
			}
		}
	})
}
