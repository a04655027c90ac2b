package takeover

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"matriarch/internal/config"
	"matriarch/internal/node/env"
)

func openInPhase(t *testing.T, phase Phase) *Job {
	t.Helper()
	dir := t.TempDir()
	saveErr := Record{Phase: phase}.Save(dir)
	j, err := OpenJob(&env.Env{Config: config.Config{StateDir: dir}}, nil)
	if err := errors.Join(saveErr, err); err != nil {
		t.Fatal(err)
	}
	return j
}

// loopProbe is a Loop that shows whether it runs.
type loopProbe struct{ isRunning atomic.Bool }

func (p *loopProbe) run(ctx context.Context) error {
	p.isRunning.Store(true)
	defer p.isRunning.Store(false)
	<-ctx.Done()
	return nil
}

func TestLoopsRunOnlyInTheirPhases(t *testing.T) {
	for _, phase := range []Phase{
		StandingBy, PatroniStopped, Managed, Released, Returned,
	} {
		synctest.Test(t, func(t *testing.T) {
			var agent, idle loopProbe
			j, ended := openInPhase(t, phase), make(chan error, 2)
			go func() { ended <- j.WhileManaging(agent.run)(t.Context()) }()
			go func() { ended <- j.WhileNotManaging(idle.run)(t.Context()) }()
			expectManaging := func(want bool) {
				t.Helper()
				synctest.Wait()
				if a, i := agent.isRunning.Load(), idle.isRunning.Load(); a != want || i == want || len(ended) > 0 {
					t.Errorf("started in %s: managing %t, idle %t, %d loops have ended", phase, a, i, len(ended))
				}
			}
			expectManaging(phase == Managed)
			j.beginManaging()
			expectManaging(true)
			if j.managingLoops.TryLock() {
				t.Error("an undo would not wait for the loop")
			}
			j.endManaging()
			expectManaging(false)
			if !j.managingLoops.TryLock() {
				t.Error("an undo would wait forever")
			}
		})
	}
}

func TestWhileManagingReturnsErrorOfLoop(t *testing.T) {
	loop := openInPhase(t, Managed).WhileManaging(func(context.Context) error { return io.EOF })
	if err := loop(t.Context()); !errors.Is(err, io.EOF) {
		t.Errorf("got %v", err)
	}
}
