package ops

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
			calls++
			if calls > 3 {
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
		require.NoError(t, r.CheckWithRetries(t.Context(), view.Status{}, check))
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
		require.Error(t, err)
		require.Equal(t, "the reason", err.Error())
	})
}

func TestNoReadReturnsAStateOlderThanASubmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := viewtest.Status(viewtest.Coord1)
		r := &Runner{Client: laggingClient{status: st}}
		require.NoError(t, r.Submit(t.Context(), fsm.SlotDrop{}))
		_, err := ReadCluster(t.Context(), r)
		require.Error(t, err, "ReadCluster accepts the older state")
		require.Error(t, r.awaitCluster(t.Context(), time.Minute, func(view.Status) bool { return true }),
			"awaitCluster accepts the older state")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.Error(t, r.WatchCluster(ctx, func(view.Status) (bool, error) { return true, nil }),
			"WatchCluster accepts the older state")
		st.State.Index++
		_, err = ReadCluster(t.Context(), r)
		require.NoError(t, err, "after the node has caught up")
	})
}

func TestChangeOfSettingsOnANodeIsRecorded(t *testing.T) {
	st, root := viewtest.Status(viewtest.Coord1), fsm.Author{Kind: fsm.AuthorAccount, Name: "root"}
	client := &votersClient{status: st}
	r := &Runner{Client: client, By: root, Now: time.Now, RecordsRequests: true}
	require.NoError(t, r.ChangeSettings(t.Context(), st, func(s *fsm.Settings) error {
		s.SyncZone = "other"
		return nil
	}, ConfigOptions{}))
	require.Contains(t, client.submitted,
		fsm.RecordRequest{What: fsm.AuditSettings, Subject: "synchronous_zone_preference", By: root})
}

func TestRemovalAndReinitOnANodeAreRecorded(t *testing.T) {
	st, root := viewtest.Status(viewtest.Coord1), fsm.Author{Kind: fsm.AuthorAccount, Name: "root"}
	n := st.State.Nodes[viewtest.Coord3]
	st.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{viewtest.Coord1: fsm.Voter}
	viewtest.ChangeGroup(&st, 0, func(g *fsm.Group) { g.Sync.Sets = nil })
	removal := fsm.NodeRemove{Node: n.ID, ExpectedRemovedCount: new(len(st.State.Removed))}
	for isOnNode, want := range map[bool][]fsm.Command{
		false: {removal},
		true: {
			fsm.RecordRequest{What: fsm.AuditReinit, Node: n.ID, By: root},
			fsm.RecordRequest{What: fsm.AuditNodeRemoval, Subject: n.Name, By: root},
			removal,
		},
	} {
		client := &votersClient{status: st}
		r := &Runner{Client: client, By: root, Now: time.Now, RecordsRequests: isOnNode}
		require.NoError(t, (&ReinitPlan{r: r, node: n}).Run(t.Context()))
		require.NoError(t, (&RemovalPlan{r, n}).Run(t.Context()))
		require.Equal(t, want, client.submitted)
	}
}

func TestWatchAddsLittleToAShortJobAndSparesALongOne(t *testing.T) {
	for _, took := range []time.Duration{4100 * time.Millisecond, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began, reads := time.Now(), 0
			r := &Runner{Client: statusClient{status: func() view.Status {
				reads++
				return viewtest.Status(viewtest.Coord1)
			}}}
			isDone := func(view.Status) (bool, error) { return time.Since(began) >= took, nil }
			require.NoError(t, r.WatchCluster(t.Context(), isDone))
			require.Less(t, time.Since(began), took+took/10)
			require.Less(t, reads, 100+int(took.Seconds()))
		})
	}
}
