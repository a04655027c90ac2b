package proxy

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/proxy/session"
)

func TestDryRunDelaysFewSessionsAtATime(t *testing.T) {
	l := startMoveLab(t, "")
	l.connectIdle(5 * maxInspections)
	l.connect("", "LISTEN news")
	sessions := l.proxy.listeners[0].holds.list(func(*movableConn, targetKey) bool { return true })
	done := make(chan HoldResult, 1)
	go func() { done <- l.hold(Inspect) }()
	holds := l.proxy.listeners[0].holds
	for len(done) == 0 {
		delayed := 0
		holds.mu.Lock() // No further session gets the hold during the count.
		for _, c := range sessions {
			if c.session.Status().Phase != session.Running {
				delayed++
			}
		}
		holds.mu.Unlock()
		require.LessOrEqual(t, delayed, maxInspections)
	}
	result := <-done
	require.Len(t, result.Unmovable, 1)
	require.Equal(t, "it uses LISTEN", result.Unmovable[0].Reason)
}
