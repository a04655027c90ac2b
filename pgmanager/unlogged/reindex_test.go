package unlogged

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFailedIndexIsRepeatedBesideSlowOneAndDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var round rebuildRound
		var waiting int64
		attempts, failure := 0, errors.New("lock timeout")
		err := round.run([]gistIndex{{name: "failing"}, {name: "slow"}}, func(index gistIndex) error {
			if index.name == "failing" {
				attempts++
				return failure
			}
			for range 20 {
				time.Sleep(firstTurn)
				waiting += round.waiting.Load()
			}
			return nil
		})
		require.EqualError(t, err, failure.Error())
		require.Zero(t, waiting)
		require.Greater(t, attempts, 1)
	})
}

func TestQueuedAndInterruptedIndexesWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var round rebuildRound
		ends, done := make(chan error), make(chan error)
		indexes := slices.Repeat([]gistIndex{{}}, maxRebuilds+1)
		go func() { done <- round.run(indexes, func(gistIndex) error { return <-ends }) }()
		for _, result := range append([]error{errTurnEnded}, make([]error, maxRebuilds)...) {
			synctest.Wait()
			require.EqualValues(t, 1, round.waiting.Load())
			ends <- result
		}
		require.ErrorIs(t, <-done, errTurnEnded)
	})
}
