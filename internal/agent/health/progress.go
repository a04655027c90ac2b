package health

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// maxSlowCheck is for how long the progress of other work excuses a check that does not end. A server whose sessions
// commit may still be unable to accept a client, and a disk may complete some writes and never others.
const maxSlowCheck = time.Minute

// slowWALFlush is the time without a completed flush of WAL after which a login may be waiting for that flush.
const slowWALFlush = 2 * time.Second

// progressTracker remembers when the server last showed that it works, while a health check is slow.
type progressTracker struct {
	last *fsm.ServerActivity

	serverAdvancedAt time.Time // when WAL was last flushed, or its disk completed writes while a process waited
	diskAdvancedAt   time.Time // when the disk that is being checked last completed writes
	lockSeenAt       time.Time // when the health check last waited for a lock
	postmasterRanAt  time.Time // when the postmaster last ran, or waited for a processor or beside a slow disk
	flushedAt        time.Time // when WAL was last flushed
	loginAdvancedAt  time.Time // when a login last ran, or waited for a processor or a slow disk
}

// observeLogins notes whether the logins that have begun since the given time advance. Call it before observe.
//
// A backend that waits for a disk itself counts, because the check of the file systems finds a disk that hangs. One
// that sleeps may need a buffer or a lightweight lock from a process that waits for a disk, if that disk is slow.
func (t *progressTracker) observeLogins(now, since time.Time, a fsm.ServerActivity, isDiskCheckSlow bool) {
	const ageTolerance = 100 * time.Millisecond
	if t.last == nil {
		t.flushedAt = now
		return
	}
	wakeups := map[int]uint64{}
	for _, b := range t.last.NewBackends {
		wakeups[b.PID] = b.Wakeups
	}
	isBackendWorking := slices.ContainsFunc(a.NewBackends, func(b fsm.BackendActivity) bool {
		before, wasSeen := wakeups[b.PID]
		return b.Age <= now.Sub(since)+ageTolerance && (b.IsBusy || wasSeen && b.Wakeups != before)
	})
	if a.Flushed > t.last.Flushed {
		t.flushedAt = now
	}
	isDiskSlow := isDiskCheckSlow || now.Sub(t.flushedAt) >= slowWALFlush
	isPostmasterBusy := a.IsPostmasterRunnable ||
		a.IsPostmasterWaitingForDisk && a.CheckedDiskWrites > t.last.CheckedDiskWrites
	if isBackendWorking || isPostmasterBusy || isDiskSlow && a.IsWaitingForDisk {
		t.loginAdvancedAt = now
	}
}

func (t *progressTracker) observe(now time.Time, a fsm.ServerActivity) {
	if last := t.last; last != nil {
		hasFlushed := last.Flushed != 0 && a.Flushed > last.Flushed
		// Other programs write to the disk too, so its progress counts only if PostgreSQL is waiting for it.
		if hasFlushed || a.IsWaitingForDisk && a.WALDiskWrites > last.WALDiskWrites {
			t.serverAdvancedAt = now
		}
		if a.CheckedDiskWrites > last.CheckedDiskWrites || hasFlushed && a.IsCheckingWALDisk {
			t.diskAdvancedAt = now
		}
		if a.PostmasterWakeups != last.PostmasterWakeups || a.IsPostmasterRunnable ||
			a.IsPostmasterWaitingForDisk && a.CheckedDiskWrites > last.CheckedDiskWrites {
			t.postmasterRanAt = now
		}
	}
	if a.IsWaitingForLock {
		t.lockSeenAt = now
	}
	t.last = &a
}

// mayHaveAccepted reports whether the postmaster may have started a backend for a probe. If it has not, the progress of
// the other processes says nothing about logins.
func (t *progressTracker) mayHaveAccepted(p *probe) bool {
	return p.connectedAt.Load() != nil || !t.postmasterRanAt.Before(p.began)
}

// probeStalledSince returns since when a probe that began at the given time has made no progress. A probe that waits
// for a lock has found a working server, however long it waits. Before the login, the progress of older
// sessions is not enough.
func (t *progressTracker) probeStalledSince(began time.Time, hasLoggedIn bool) time.Time {
	if t.lockSeenAt.After(began) {
		began = t.lockSeenAt
	}
	if !hasLoggedIn && t.loginAdvancedAt.Before(t.serverAdvancedAt) {
		return clampProgress(began, t.loginAdvancedAt)
	}
	return clampProgress(began, t.serverAdvancedAt)
}

// diskCheckStalledSince is like probeStalledSince, for a check of the file systems.
func (t *progressTracker) diskCheckStalledSince(began time.Time) time.Time {
	return clampProgress(began, t.diskAdvancedAt)
}

func clampProgress(began, advancedAt time.Time) time.Time {
	return began.Add(min(max(advancedAt.Sub(began), 0), maxSlowCheck))
}
