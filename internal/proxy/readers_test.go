package proxy

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReadersPauseDuringAWorkersOperation(t *testing.T) {
	l := startLabOfKind(t, Standby, "")
	open, listening := l.connect("", "BEGIN"), l.connect("", "LISTEN news")
	l.target.Operation = "of a worker"
	l.set(Standby, l.target)
	park := func() HoldResult {
		result, err := l.proxy.Hold(t.Context(),
			HoldRequest{Action: Park, Group: 1, Operation: l.target.Operation, Limit: time.Minute})
		require.NoError(t, err)
		return result
	}
	require.Equal(t, HoldResult{Busy: 1}, park())
	l.expect("the open transaction", l.query(open, "COMMIT"), "COMMIT")
	require.Zero(t, park())

	result := l.queryLater(listening, "SELECT 1")
	l.server.Eventually("the query waits", func(context.Context) bool {
		return len(l.proxy.listeners[0].holds.list(func(c *movableConn, _ targetKey) bool {
			return c.session.Status().IsClientWaiting
		})) == 1
	})
	l.target.Operation = ""
	l.set(Standby, l.target)
	l.expect("the query", <-result, "1")
}
