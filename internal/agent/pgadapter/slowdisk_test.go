package pgadapter

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager/host"
)

func TestSlowDiskDetector(t *testing.T) {
	for name, c := range map[string]struct{ isWaiting, hasFlushed, hasDiskWritten, isSlow bool }{
		"one flush lasts, and the disk works": {isWaiting: true, hasDiskWritten: true, isSlow: true},
		"many short flushes":                  {isWaiting: true, hasFlushed: true, hasDiskWritten: true},
		"the disk hangs":                      {isWaiting: true},
		"the walreceiver is suspended":        {hasDiskWritten: true},
	} {
		var d slowDiskDetector
		var flushed fsm.LSN
		var writes uint64
		now, countWrites := time.Now(), func() uint64 { return writes }
		receiver := host.Process{IsWaitingForDisk: c.isWaiting}
		require.Zero(t, d.check(now, receiver, flushed, countWrites), name)
		if c.hasFlushed {
			flushed++
		}
		if c.hasDiskWritten {
			writes++
		}
		require.Equal(t, c.isSlow, d.check(now.Add(time.Second), receiver, flushed, countWrites).Is(fsm.DiskSlow), name)
		require.Zero(t, d.check(now.Add(2*decide.SlownessLifetime), receiver, flushed, countWrites), name)
	}
}

func TestReceiverHangsOnlyWithoutWork(t *testing.T) {
	for name, c := range map[string]struct {
		signs           receiverSigns
		isReady, isHung bool
	}{
		"it waits for WAL":               {signs: receiverSigns{wakeups: 1}, isReady: true},
		"it is a new process":            {signs: receiverSigns{pid: 2, wakeups: 1}},
		"it has run":                     {signs: receiverSigns{wakeups: 2}},
		"it waits for a disk that works": {signs: receiverSigns{wakeups: 1, diskWrites: 1}},
		"it stands still":                {signs: receiverSigns{wakeups: 1}, isHung: true},
	} {
		var d slowDiskDetector
		now, isReady := time.Now(), func() bool { return c.isReady }
		require.Zero(t, d.measureHang(now, receiverSigns{wakeups: 1}, isReady), name)
		require.Equal(t, c.isHung, d.measureHang(now.Add(time.Second), c.signs, isReady) == time.Second, name)
	}
}

func TestEachHangOfAReceiverGetsItsOwnTimeToExit(t *testing.T) {
	var d slowDiskDetector
	now := time.Now()
	require.Zero(t, d.recordTermination(now))
	require.Equal(t, time.Second, d.recordTermination(now.Add(time.Second)))
	d.measureHang(now, receiverSigns{pid: 2}, nil)
	require.Zero(t, d.recordTermination(now.Add(time.Hour)))
}
