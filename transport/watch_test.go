package transport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWatchLastsUntilThePeerStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newMuxFixture(t, ServerConfig{})
		time.AfterFunc(time.Hour, func() { _ = b.mux.Close() })
		began := time.Now()
		wasOpen, err := b.dialer.Watch(t.Context(), addrS, nodeS)
		require.True(t, wasOpen, err)
		require.GreaterOrEqual(t, time.Since(began), time.Hour)

		wasOpen, err = b.dialer.Watch(t.Context(), addrS, nodeS)
		require.False(t, wasOpen, err)
		require.Empty(t, b.logs.String())
	})
}
