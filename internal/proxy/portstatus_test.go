package proxy

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// requestStatus returns the first status on a connection, and closes it.
func requestStatus(conn io.ReadWriteCloser) (first PortStatus, err error) {
	statuses := make(chan PortStatus, 1)
	go func() {
		defer close(statuses)
		_ = WatchStatus(conn, func(status PortStatus) { _ = conn.Close(); statuses <- status })
	}()
	first, hasStatus := <-statuses
	if !hasStatus {
		return first, io.ErrUnexpectedEOF
	}
	return first, nil
}

func TestWatcherGetsChangesAndTakesNoSlot(t *testing.T) {
	src := newSource()
	p := start(t, src, Listener{Kind: Primary, MaxConns: 1})
	watch := dial(t, p, 0)
	var session string
	err := WatchStatus(watch, func(status PortStatus) {
		switch {
		case !status.CanServe:
			src.set(Primary, newBackend(t, "a").target(1))
		case session == "":
			require.False(t, status.IsFull)
			session = dial(t, p, 0).session()
		case status.IsFull:
			p.Retire()
		}
	})
	require.Equal(t, "a", session)
	require.ErrorIs(t, err, io.EOF, "a retired proxy ends the watch, so that the gateway finds its successor")
}

func TestPortStatus(t *testing.T) {
	src := newSource()
	p := start(t, src, Listener{Kind: Primary})
	want := PortStatus{ClusterID: "cluster", ToleratedSilence: 2 * time.Second}
	expect := func(when string) {
		t.Helper()
		got, err := requestStatus(dial(t, p, 0))
		require.NoError(t, err, when)
		require.Equal(t, want, got, when)
	}
	expect("without a primary")

	primary := newBackend(t, "a").target(1)
	primary.IsLocal = true
	src.set(Primary, primary)
	want.Epoch = primary.Epoch
	want.CanServe, want.IsPrimaryHost, want.IsAfterFailover = true, true, true
	expect("on the primary's host")
	require.Zero(t, p.Stats()[0].Accepted, "status requests count as connections of clients")

	primary.PromotedBy, primary.Draining = "switchover", true
	src.set(Primary, primary)
	want.CanServe, want.IsAfterFailover = false, false
	expect("while a promoted primary opens")

	primary.Draining = false
	src.set(Primary, primary)
	p.Drain()
	want.CanServe, want.IsStopping = true, true
	expect("while the node stops")
}

func TestStandbyPortReportsThePrimarysEpoch(t *testing.T) {
	src := newSource()
	primary := newBackend(t, "a").target(7)
	primary.IsLocal = true
	src.set(Primary, primary)
	status, err := requestStatus(dial(t, start(t, src, Listener{Kind: Standby}), 0))
	require.NoError(t, err)
	require.Equal(t, primary.Epoch, status.Epoch)
	require.False(t, status.IsAfterFailover, "a gateway would end the readers of a node that learns of a failover late")
	require.False(t, status.IsPrimaryHost)
	require.False(t, status.CanServe)
}

func TestFullPortStillReportsItsStatus(t *testing.T) {
	src := newSource()
	src.set(Primary, newBackend(t, "a").target(1))
	p := start(t, src, Listener{Kind: Primary, MaxConns: 1})
	require.Equal(t, "a", dial(t, p, 0).session())
	status, err := requestStatus(dial(t, p, 0))
	require.NoError(t, err)
	require.True(t, status.IsFull && status.CanServe, "%+v", status)
}
