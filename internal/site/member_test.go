package site

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunUnlessStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var segments atomic.Int64
		readSlowly := func(context.Context) error {
			for range 5 {
				time.Sleep(stepTimeout / 2)
				segments.Add(1)
			}
			return nil
		}
		require.NoError(t, runUnlessStalled(t.Context(), segments.Load, readSlowly))

		disk := make(chan error)
		defer close(disk)
		hang := func(context.Context) error { return <-disk }
		require.ErrorContains(t, runUnlessStalled(t.Context(), segments.Load, hang), "no progress")
	})
}
