package ops

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

// statusClient is a Client that only answers Cluster.
type statusClient struct {
	Client
	status func() view.Status
}

func (c statusClient) Cluster(context.Context) (view.Status, error) { return c.status(), nil }

// TestCheckIsRetriedAfterElection checks that nothing is refused only because a new Raft leader has not received a
// node's keepalive yet.
func TestCheckIsRetriedAfterElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full, calls := viewtest.Status(viewtest.Coord1), 0
		r := &Runner{Client: statusClient{status: func() view.Status {
			if calls++; calls > 3 {
				return full
			}
			return view.Status{}
		}}}
		check := func(st view.Status) error {
			if isSilent(st, viewtest.Work1) {
				return errors.New("it does not answer")
			}
			return nil
		}
		if err := r.CheckWithRetries(t.Context(), view.Status{}, check); err != nil {
			t.Error(err)
		}
		full = view.Status{}
		began := time.Now()
		if r.CheckWithRetries(t.Context(), full, check) == nil || time.Since(began) != keepaliveTimeout {
			t.Errorf("a dead node is detected after %s", time.Since(began))
		}
	})
}

// TestTimeoutDoesNotChangeRefusal lets the timeout end during a read, whose status would pass the check.
func TestTimeoutDoesNotChangeRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Runner{Client: statusClient{status: func() view.Status {
			time.Sleep(keepaliveTimeout + time.Second)
			return view.Status{Name: "incomplete"}
		}}}
		err := r.CheckWithRetries(t.Context(), view.Status{}, func(st view.Status) error {
			return map[string]error{"": errors.New("the reason")}[st.Name]
		})
		if err == nil || err.Error() != "the reason" {
			t.Errorf("got %v", err)
		}
	})
}

func TestNoReadReturnsAStateOlderThanASubmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := viewtest.Status(viewtest.Coord1)
		r := &Runner{Client: laggingClient{status: st}}
		if err := r.Submit(t.Context(), fsm.SlotDrop{}); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadCluster(t.Context(), r); err == nil {
			t.Error("ReadCluster accepts the older state")
		}
		if r.awaitCluster(t.Context(), time.Minute, func(view.Status) bool { return true }) == nil {
			t.Error("awaitCluster accepts the older state")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if r.WatchCluster(ctx, func(view.Status) (bool, error) { return true, nil }) == nil {
			t.Error("WatchCluster accepts the older state")
		}
		st.State.Index++
		if _, err := ReadCluster(t.Context(), r); err != nil {
			t.Errorf("after the node has caught up: %v", err)
		}
	})
}
