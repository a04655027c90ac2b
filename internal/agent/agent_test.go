package agent

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestStartWaitsForTheSentinel checks that a new agent takes no action before the sentinel's first answer.
func TestStartWaitsForTheSentinel(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("the agent acted before the sentinel answered: %v", b.calls)
		}
		b.update(func() { b.sentinelSilent = false })
		time.Sleep(3 * time.Second)
		if b.count("reset")+b.count("stop")+b.count("start") > 0 {
			b.t.Fatalf("a slow sentinel made the agent stop or start the primary: %v", b.calls)
		}
	})
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		time.Sleep(7 * time.Second)
		if b.count("reset") == 0 {
			b.t.Fatal("an unresponsive sentinel was not replaced when the lease ended")
		}
	})
}

// TestStoppedBeforeTheFirstAnswer checks that PostgreSQL keeps running if the agent stops before the sentinel has
// answered.
func TestStoppedBeforeTheFirstAnswer(t *testing.T) {
	withAgent(t, "a", func(b *fixture) { asPrimary(b); b.sentinelSilent = true }, func(b *fixture) {
		synctest.Wait()
		b.stop()
		synctest.Wait()
		if n := b.count("reset"); n > 0 {
			t.Errorf("the agent killed PostgreSQL: %v", b.calls)
		}
	})
}
