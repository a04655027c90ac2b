package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
)

// Before the sentinel's first answer, the agent knows nothing about PostgreSQL and must not act.
func TestStartWaitsForTheSentinel(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("acts without knowing: %v", b.calls)
		}
		b.update(func() { b.sentinelSilent = false })
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("a slow sentinel cost the primary: %v", b.calls)
		}
	})
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(7 * time.Second)
		if b.count("reset") == 0 {
			b.t.Fatal("a sentinel that never answers must be replaced by the end of the lease it remembers")
		}
	})
}

func (refusingHooks) PrePromote(context.Context, Topology, fsm.Epoch) error {
	return errors.New("hook pre_promote: exit status 1")
}

// An agent that is stopped before its sentinel has answered leaves PostgreSQL running.
func TestStoppedBeforeTheFirstAnswer(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		synctest.Wait()
		b.stop()
		synctest.Wait()
		if n := b.count("reset"); n > 0 {
			t.Errorf("it killed PostgreSQL: %v", b.calls)
		}
	})
}
