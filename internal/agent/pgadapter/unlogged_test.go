package pgadapter

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/pgmanager"
)

func TestIndexesAreRebuiltOnceInAnEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls, failure := 0, errors.New("deadlock")
		b := &IndexRebuilder{jobs: new(jobwatch.Tracker), epochs: make(chan fsm.Epoch, 1)}
		b.rebuild = func(context.Context, func(error)) error {
			calls++
			return failure
		}
		go b.Run(t.Context())
		observe := func(epoch uint64, inRecovery bool) int {
			b.notify(fsm.Group{Epoch: fsm.Epoch{Inc: 1, N: epoch}}, decide.Conf{Phase: decide.Open},
				pgmanager.Observation{Reachable: true, InRecovery: inRecovery})
			time.Sleep(reindexRetryDelay)
			synctest.Wait()
			return calls
		}
		require.Equal(t, 0, observe(1, true))
		require.Equal(t, 1, observe(1, false))
		failure = nil
		require.Equal(t, 2, observe(1, false))
		require.Equal(t, 2, observe(1, false))
		require.Equal(t, 3, observe(2, false))
	})
}
