package ops

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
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
			op.Outcome, op.Reason = outcome, fsm.Quote("the reason")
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
		"switchover aborted":               {fsm.Switchover, ended(fsm.Failed), &AbortedError{}},
		"switchover running":               {fsm.Switchover, running, &UnfinishedError{}},
		"switchover with only a new epoch": {fsm.Switchover, opened, &UnfinishedError{}},
		"failover done":                    {fsm.Failover, opened, nil},
		"failover elected, not writable":   {fsm.Failover, granted, &UnfinishedError{}},
		"failover after another election": {fsm.Failover, func(g *fsm.Group, op fsm.Operation) {
			opened(g, op)
			running(g, op)
		}, &UnfinishedError{}},
		"failover aborted": {fsm.Failover, ended(fsm.Failed), &AbortedError{}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				st, op := viewtest.Status(viewtest.Coord1), NewOperation(tc.kind, fsm.UserAuthor("anna"), viewtest.Now)
				before, after := st.State.Groups[1], st.State.Groups[1]
				tc.change(&after, op)
				st.State.Groups[1] = after
				reads := 0
				read := func() (view.Status, error) {
					reads++
					if reads == 1 { // No node answers at first.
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

// laggingClient accepts every command, and keeps reporting a state that is older than the command.
type laggingClient struct {
	Client
	status view.Status
}

// Submit passes its result through JSON, as the CLI's connection does.
func (c laggingClient) Submit(context.Context, fsm.Command) (res fsm.Result, err error) {
	data, _ := json.Marshal(fsm.Result{OK: true, Index: c.status.State.Index + 1})
	err = json.Unmarshal(data, &res)
	return res, err
}

func (c laggingClient) Cluster(context.Context) (view.Status, error) { return c.status, nil }

func TestEarlierElectionIsNotTheResultOfFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := viewtest.Status(viewtest.Coord1)
		before := st.State.Groups[1]
		before.Epoch.N-- // The group was read before its latest election.
		r := &Runner{Client: laggingClient{status: st}, Now: time.Now}
		_, err := r.planOperation(before, fsm.Failover, time.Minute).Run(t.Context())
		if _, isUnfinished := errors.AsType[*UnfinishedError](err); !isUnfinished {
			t.Errorf("got %v, want an UnfinishedError", err)
		}
	})
}

func TestAbortNamesTheNextPrimary(t *testing.T) {
	for want, electedAfter := range map[string]time.Duration{
		"Writes were interrupted, and coord-3 is the primary now":  5 * time.Second,
		"Writes were interrupted, and there is no new primary yet": time.Hour,
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			read := func() (view.Status, error) {
				st := viewtest.Status(viewtest.Coord1)
				viewtest.ChangeGroup(&st, 0, func(g *fsm.Group) {
					g.Lease.Holder = ""
					if time.Since(began) > electedAfter {
						g.Lease.Holder = viewtest.Coord3
					}
				})
				return st, nil
			}
			st, _ := read()
			res := OperationResult{Operation: fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Promote}, State: st.State}
			if err := awaitPrimaryAfterAbort(t.Context(), read, &res); !strings.Contains(err.Error(), want) {
				t.Errorf("got %q, want %q", err, want)
			}
		})
	}
}
