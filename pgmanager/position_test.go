package pgmanager

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

func TestPositionNeverClaimsATimelineBeforeItsFork(t *testing.T) {
	dir := t.TempDir()
	m := Assemble(&host.Host{DataDir: dir})
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "pg_wal"), 0o700))
	history := filepath.Join(dir, "pg_wal", pgformat.HistoryName(3))
	require.NoError(t, os.WriteFile(history, []byte("1\t0/2000000\tx\n2\t0/3000100\tx\n"), 0o600))
	rapid.Check(t, func(t *rapid.T) {
		checkpoint := fsm.Timeline(rapid.IntRange(1, 3).Draw(t, "checkpoint"))
		r := observedRow{checkpoint: checkpoint, minRecovery: 3, segmentSize: 16 << 20}
		o := Observation{
			InRecovery: true,
			ReceiveLSN: fsm.LSN(rapid.Uint64Range(0, 0x5000000).Draw(t, "receive")),
			ReplayLSN:  fsm.LSN(rapid.Uint64Range(1, 0x5000000).Draw(t, "replay")),
		}
		if rapid.Bool().Draw(t, "receiver") {
			o.Receiver = &Receiver{Timeline: 3}
		}
		require.NoError(t, m.Monitor.fillPosition(&o, r))
		want := fsm.Timeline(3)
		if o.Position <= 0x2000000 {
			want = 1
		} else if o.Position <= 0x3000100 {
			want = 2
		}
		require.GreaterOrEqual(t, o.Position, o.ReplayLSN, o)
		require.GreaterOrEqual(t, o.Position, o.ReceiveLSN)
		require.Equal(t, want, o.Timeline)
	})
}

// TestFlushPositionStaysOnTheOldTimelineInAPromotion observes a standby that has received a part of a record, and has
// just created its new timeline before that part. The part must not count as WAL of the new timeline.
func TestFlushPositionStaysOnTheOldTimelineInAPromotion(t *testing.T) {
	dir := t.TempDir()
	m := Assemble(&host.Host{DataDir: dir})
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "pg_wal"), 0o700))
	history := filepath.Join(dir, "pg_wal", pgformat.HistoryName(2))
	require.NoError(t, os.WriteFile(history, []byte("1\t0/3000100\tx\n"), 0o600))
	o := Observation{InRecovery: true, ReceiveLSN: 0x3008000, ReplayLSN: 0x3000100}
	require.NoError(t, m.Monitor.fillPosition(&o, observedRow{checkpoint: 1, minRecovery: 2, segmentSize: 16 << 20}))
	require.Equal(t, fsm.WALPosition{Timeline: 1, LSN: 0x3000100}, o.Flushed)
}
