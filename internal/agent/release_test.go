package agent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
)

// An immediate shutdown empties the unlogged tables, so a restart avoids it while the checkpoint is being written.
func TestSlowShutdownBecomesImmediate(t *testing.T) {
	for _, tc := range []struct {
		kind          fsm.OperationKind
		checkpointing bool
		wantSecond    string
	}{
		{fsm.Restart, true, "stop immediate=false"},
		{fsm.Restart, false, "stop immediate=true"},
		{fsm.Switchover, true, "stop immediate=true"},
	} {
		withAgent(t, "a", func(b *fixture) {
			asPrimary(b)
			b.checkpointing = tc.checkpointing
			b.hooks["stop"] = func(ctx context.Context) error {
				if b.count("stop") == 1 {
					<-ctx.Done()
				}
				return ctx.Err()
			}
			b.updateGroup(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: tc.kind, Phase: fsm.Demote, Epoch: epochN(1)} })
		}, func(b *fixture) {
			time.Sleep(2 * fastShutdownTimeout)
			synctest.Wait()
			b.assertOrder("stop immediate=false", tc.wantSecond)
			if b.count("stop") != 2 {
				t.Errorf("%+v: %d requests to stop", tc, b.count("stop"))
			}
		})
	}
}
