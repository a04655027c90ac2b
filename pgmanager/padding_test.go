package pgmanager_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/test/harness/pgtest"
)

func TestPaddingFillsTheSegmentUnseenByConsumers(t *testing.T) {
	const mb = 1 << 20
	n := pgtest.Primary(t)
	n.SQL("SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')")
	n.SQL("SELECT pg_switch_wal()")
	n.SQL("CHECKPOINT")
	end, err := n.Server.PadSegment(n.Ctx())
	require.NoError(t, err)
	require.InDelta(t, 14.5*mb, int64(end%(16*mb)), 0.6*mb)
	require.Zero(t, pgtest.Value[int](n,
		"SELECT count(*) FROM pg_logical_slot_peek_changes('consumer', NULL, NULL, 'skip-empty-xacts', 'on')"))
}

func TestPaddingLeavesRoomForClients(t *testing.T) {
	const mb, stepTime = 1 << 20, 10 * time.Millisecond
	for bytesPerSecond, wantRoom := range map[int64]float64{0: 1, 4 * mb: 5, 100 * mb: 14} {
		nextStep := pgmanager.PlanPadding(16 * mb)
		var position int64
		for elapsed := time.Duration(0); ; elapsed += stepTime {
			size := nextStep(position, elapsed)
			if size == 0 {
				break
			}
			position += size + size/256 + bytesPerSecond/int64(time.Second/stepTime)
		}
		require.InDelta(t, wantRoom, float64(16*mb-position)/mb, 0.1, "at %d bytes a second", bytesPerSecond)
	}
}
