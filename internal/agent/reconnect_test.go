package agent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// reconnectScene is a worker group whose primary changes, as a coordinator's tracker sees it.
type reconnectScene struct {
	tracker reconnectTracker
	group   fsm.Group
	now     time.Time
	applied uint64
}

// hasReconnectedAfter lets time pass, and reports whether the sessions have reconnected since the previous call.
func (c *reconnectScene) hasReconnectedAfter(d time.Duration) bool {
	s, before := fsm.NewState(), c.applied
	s.Cluster.Settings.Citus, s.Groups[1] = true, c.group
	c.tracker.update(s, c.now)
	c.now = c.now.Add(d)
	c.applied = c.tracker.update(s, c.now)
	return c.applied != before
}

// open makes a node the primary, and ends the running operation.
func (c *reconnectScene) open(id fsm.NodeID) {
	g := &c.group
	g.Epoch.N++
	g.Lease.Holder, g.Sync.Confirmed = id, g.Epoch
	g.Grants = append(g.Grants, fsm.Grant{Epoch: g.Epoch, Holder: id, Timeline: 1})
	if g.Op != nil {
		g.LastOp, g.Op = g.Op, nil
		g.LastOp.Outcome, g.LastOp.Epoch = fsm.Succeeded, g.Epoch
	}
}

func TestSessionsReconnectOnlyWhenNeeded(t *testing.T) {
	c := &reconnectScene{group: fsm.Group{ID: 1}, now: time.Now()}
	begin := func(kind fsm.OperationKind, to fsm.NodeID) {
		c.group.Op = &fsm.Operation{Kind: kind, To: to, Phase: fsm.Demote}
	}
	c.open("a")
	require.False(t, c.hasReconnectedAfter(time.Minute), "the first primary")

	begin(fsm.Switchover, "b")
	require.False(t, c.hasReconnectedAfter(time.Second), "during a switchover")
	c.open("b")
	require.False(t, c.hasReconnectedAfter(time.Minute), "after a switchover")

	begin(fsm.Switchover, "a")
	require.True(t, c.hasReconnectedAfter(0), "before a former primary returns")
	c.open("a")
	require.False(t, c.hasReconnectedAfter(2*staleConnectionLifetime), "after its return")

	begin(fsm.Switchover, "b")
	require.False(t, c.hasReconnectedAfter(time.Second), "before a late return")
	c.open("b")
	require.False(t, c.hasReconnectedAfter(time.Minute), "after a late return")

	begin(fsm.Restart, "b")
	require.True(t, c.hasReconnectedAfter(0), "while a restarted primary is down")
	c.open("b")
	require.False(t, c.hasReconnectedAfter(time.Minute), "after a restart")

	c.open("c")
	require.False(t, c.hasReconnectedAfter(time.Second), "just after a failover")
	require.True(t, c.hasReconnectedAfter(reconnectDelay), "after a failover")
}
