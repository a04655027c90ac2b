package leader

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// recordedPause records how a pause ended.
type recordedPause struct {
	Pause
	ending string
}

func (p *recordedPause) Resume(context.Context, *fsm.State) error { p.ending += "resumed"; return nil }
func (p *recordedPause) Cancel()                                  { p.ending += "cancelled" }
func (p *recordedPause) Lost() <-chan struct{}                    { return nil }

// TestAbortedPauseWaitsForConfirmation checks that clients are not sent to a primary that is open only in the cluster
// state.
func TestAbortedPauseWaitsForConfirmation(t *testing.T) {
	for want, confirmsAfter := range map[string]time.Duration{"resumed": time.Second, "cancelled": time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began, pause := time.Now(), &recordedPause{}
			waitOpen := func(context.Context, *fsm.State, fsm.GroupID) error {
				if time.Since(began) < confirmsAfter {
					return errors.New("no answer")
				}
				return nil
			}
			leader := &term{
				Leader:  New(Config{WaitOpen: waitOpen, Log: slog.New(slog.DiscardHandler)}),
				results: make(chan func()), abortedPauses: map[fsm.GroupID]*heldPause{},
				operations: map[fsm.GroupID]*operationState{
					0: {op: "aborted", pause: &heldPause{Pause: pause, epoch: epoch(1), began: began}},
				},
			}
			g := fsm.Group{Epoch: epoch(2), Lease: fsm.Lease{Holder: "a"}, Sync: fsm.SyncState{Confirmed: epoch(2)}}
			for leader.trackOperation(t.Context(), nil, g); len(leader.abortedPauses) > 0; {
				leader.trackAbortedPause(t.Context(), nil, g)
				leader.handleNextEvent(t.Context(), time.After(decideInterval))
			}
			leader.wg.Wait()
			if waited := time.Since(began); pause.ending != want || waited < min(confirmsAfter, decide.MaxPause) {
				t.Errorf("the pause was %q after %s, want %q", pause.ending, waited, want)
			}
		})
	}
}
