package consensus

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

// A node checks its disk with the first keepalive after this time without a write, so every 2 or 5 s. The leader does
// so more often, because no failover is possible while its disk hangs.
const (
	leaderDiskCheckInterval   = 1750 * time.Millisecond
	followerDiskCheckInterval = 4500 * time.Millisecond
)

// requestDiskCheck starts a check of the disk if the store has not been written for the given time, or if the disk was
// full. It never blocks.
func (n *Node) requestDiskCheck(interval time.Duration) {
	if !n.cfg.Volatile && n.store.needsCheck(interval) {
		n.diskCheckDue.Notify()
	}
}

func (s *store) needsCheck(interval time.Duration) bool {
	return s.writes.isIdleFor(interval) || s.health.isOutOfSpace()
}

// check tests for space and flushes the store. Both count as one write, because either may hang.
func (s *store) check(scratch *os.File) error {
	defer s.beginWrite()()
	s.health.recordSpace(s.checkSpace(scratch))
	err := s.write(nil)
	s.health.recordWrite(err, false)
	return err
}

// checkDisk flushes the store and tests for space after each request, until ctx ends. An idle cluster appends no
// entries, and would otherwise notice a failed disk only when a failover needs it.
func (n *Node) checkDisk(ctx context.Context) {
	scratch := openUnnamedFile(n.cfg.Dir)
	defer scratch.Close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.diskCheckDue:
		}
		if !n.store.needsCheck(leaderDiskCheckInterval) {
			continue
		}
		err := n.store.check(scratch)
		if t := n.term.Load(); t != nil && err != nil {
			_, _ = t.read(ctx) // A leader steps down when it cannot write an entry.
		} else if t != nil {
			t.commitTimes.record(max(n.store.writes.getLastDuration(), time.Millisecond)) // Status shows no less.
		}
		if n.store.health.isOutOfSpace() { // Every keepalive now requests a check.
			poll.Sleep(ctx, leaderDiskCheckInterval)
		}
	}
}

// openUnnamedFile returns an empty file on the file system of dir, or nil after an error.
func openUnnamedFile(dir string) (f *os.File) {
	_ = osuser.WithOwnRights(func() (err error) {
		f, err = os.CreateTemp(dir, ".disk-check")
		if err != nil {
			return err
		}
		return os.Remove(f.Name())
	})
	return f
}

// checkSpace returns an error if an empty file cannot grow by a page, because its file system or the quota is full.
// The file may be nil.
func checkSpace(f *os.File) error {
	_, err := f.WriteAt(make([]byte, os.Getpagesize()), 0)
	_ = f.Truncate(0) // After a failure, the next checks merely find no fault.
	if errno, _ := errors.AsType[syscall.Errno](err); errno == syscall.ENOSPC || errno == syscall.EDQUOT {
		return errno
	}
	return nil
}
