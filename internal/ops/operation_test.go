package ops

import (
	"context"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestAwaitOperation(t *testing.T) {
	running := func(g *fsm.Group, op fsm.Operation) { g.Op = &op }
	ended := func(outcome fsm.Outcome) func(*fsm.Group, fsm.Operation) {
		return func(g *fsm.Group, op fsm.Operation) {
			op.Outcome, op.Detail = outcome, "the reason"
			g.LastOp = &op
		}
	}
	granted := func(g *fsm.Group, _ fsm.Operation) { g.Epoch.N++ }
	opened := func(g *fsm.Group, _ fsm.Operation) {
		g.Epoch.N++
		g.Lease.Epoch, g.Sync.Confirmed = g.Epoch, g.Epoch
	}
	for name, tc := range map[string]struct {
		kind   fsm.OperationKind
		change func(*fsm.Group, fsm.Operation)
		want   error // of the same type
	}{
		"switchover done":                  {fsm.Switchover, ended(fsm.Succeeded), nil},
		"switchover given up":              {fsm.Switchover, ended(fsm.Failed), &AbortedError{}},
		"switchover running":               {fsm.Switchover, running, &UnfinishedError{}},
		"switchover with only a new epoch": {fsm.Switchover, opened, &UnfinishedError{}},
		"failover done":                    {fsm.Failover, opened, nil},
		"failover granted, but not open":   {fsm.Failover, granted, &UnfinishedError{}},
		"failover after another election": {fsm.Failover, func(g *fsm.Group, op fsm.Operation) {
			opened(g, op)
			running(g, op)
		}, &UnfinishedError{}},
		"failover given up": {fsm.Failover, ended(fsm.Failed), &AbortedError{}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				st, op := viewtest.Status(viewtest.Coord1), NewOperation(tc.kind, "anna", viewtest.Now)
				before, after := st.State.Groups[1], st.State.Groups[1]
				tc.change(&after, op)
				st.State.Groups[1] = after
				reads := 0
				read := func() (view.Status, error) {
					if reads++; reads == 1 { // No node answers at first.
						return view.Status{}, nil
					}
					return st, nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				_, err := AwaitOperation(ctx, read, before, op, nil)
				if reflect.TypeOf(err) != reflect.TypeOf(tc.want) {
					t.Errorf("got %T: %[1]v, want %T", err, tc.want)
				}
			})
		})
	}
}
