package agent

import (
	"context"
	"testing"
	"time"

	"matriarch/fsm"
)

// TestElectionsDoNotShortenStartDelay checks that election requests do not speed up the retries of a failing start.
// Each request cancels the job that would notice that PostgreSQL has exited immediately.
func TestElectionsDoNotShortenStartDelay(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster = 0
	}, func(b *fixture) {
		for range 200 {
			_, _ = b.agent.Recruit(context.Background(), epochN(2))
			time.Sleep(10 * time.Millisecond)
		}
		if n := b.count("start"); n < 3 || n > 9 {
			b.t.Errorf("%d starts in 2 s", n)
		}
	})
}

// TestFailedStartsAreDelayedAndReported checks that failing starts back off and are reported until the server answers.
// PostgreSQL exits each time just after startupGrace.
func TestFailedStartsAreDelayedAndReported(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.sentinel.Postmaster, b.obs.PG.Reachable = 0, false
		b.hooks["start"] = func(context.Context) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.sentinel.Postmaster = 1
			ends := len(b.callTimes["start"]) < 10
			time.AfterFunc(2*startupGrace, func() {
				b.mu.Lock()
				defer b.mu.Unlock()
				b.obs.PG.Reachable = !ends
				if ends {
					b.sentinel.Postmaster = 0
				}
			})
			return nil
		}
	}, func(b *fixture) {
		time.Sleep(10 * time.Second)
		if n := b.count("start"); n < 4 || n > 8 || !b.agent.Snapshot().Report.Conditions.Has(fsm.StartFails) {
			b.t.Errorf("%d starts in 10 s, reported %+v", n, b.agent.Snapshot().Report)
		}
		time.Sleep(time.Minute)
		if n := b.count("start"); n != 10 || b.agent.Snapshot().Report.Conditions.Has(fsm.StartFails) {
			b.t.Errorf("%d starts, reported %+v", n, b.agent.Snapshot().Report)
		}
	})
}
