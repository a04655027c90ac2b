package logs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
)

const (
	rotationBytes = 100 << 20
	// maxCopyBytes excludes a log that has grown for long without rotation. Copying it would load the disk, and later
	// rotations would delete a history that the operator may need.
	maxCopyBytes = 1 << 30
	keptCopies   = 4
	// Any role can flood PostgreSQL's log. Up to maxCopies are therefore kept for recentAge, if half of the disk is
	// free.
	maxCopies = 20
	recentAge = 24 * time.Hour

	sizeCheckInterval  = 2 * time.Second
	rotationRetryDelay = time.Minute
)

var errCopyTooLarge = errors.New("a copy would take more than 1 GB, or more than half of the free disk space")

// Rotator limits the size of the logs of PostgreSQL and the sentinel. These programs never reopen their output, so it
// copies and truncates the files.
type Rotator struct {
	StateDir  string
	ServerLog string         // It is rotated only if it is in StateDir. Elsewhere, it belongs to the operator's tools.
	Server    osuser.Account // This account owns ServerLog.
	Log       *slog.Logger

	failures atomic.Pointer[fsm.Conditions]
	lastLoss atomic.Pointer[logLoss]
}

// logLoss records that a rotation has deleted a recent copy.
type logLoss struct {
	path string
	at   time.Time
}

// Run rotates the logs until ctx ends. It blocks while the disk hangs, so the caller should not wait for it.
func (r *Rotator) Run(ctx context.Context) {
	_ = poll.Every(ctx, sizeCheckInterval, func() {
		r.rotateLogs(rotationBytes)
		if len(r.ListFailures()) > 0 {
			poll.Sleep(ctx, rotationRetryDelay)
		}
	})
}

// ListFailures returns a condition for each log that is too large and could not be rotated.
func (r *Rotator) ListFailures() fsm.Conditions {
	if failures := r.failures.Load(); failures != nil {
		return *failures
	}
	return nil
}

// ListConditions adds to ListFailures that a recent copy was deleted within the last day.
func (r *Rotator) ListConditions() fsm.Conditions {
	found := slices.Clone(r.ListFailures())
	if loss := r.lastLoss.Load(); loss != nil && time.Since(loss.at) < recentAge {
		found.Add(fsm.LogDiscarded.With(loss.path))
	}
	return found
}

// rotateLogs rotates each log that has reached the size limit.
func (r *Rotator) rotateLogs(limit int64) {
	var failures fsm.Conditions
	rotateIfFull := func(path string, owner osuser.Account) {
		// Root's rights are not used for this frequent check, because they cost a new thread each time.
		if info, err := r.Server.Stat(path); err != nil || info.Size() < limit {
			return
		}
		if err := r.rotateFile(path, owner); err != nil {
			failures.Add(fsm.LogNotRotated.With(path, err))
		}
	}
	if filepath.Dir(r.ServerLog) == filepath.Clean(r.StateDir) {
		rotateIfFull(r.ServerLog, r.Server)
	}
	rotateIfFull(filepath.Join(r.StateDir, "sentinel.log"), osuser.Account{})
	r.failures.Store(&failures)
}

// rotateFile moves the content of a log to a new file with the suffix ".1". It skips a log that another process has
// locked, as the entry point of a container does.
func (r *Rotator) rotateFile(path string, owner osuser.Account) error {
	if err := osuser.CheckOnlyRootCanChange(filepath.Dir(path)); err != nil {
		return err
	}
	var log *os.File
	err := owner.Do(func() (err error) {
		log, err = os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
		return err
	})
	if err != nil {
		return err
	}
	defer log.Close()
	if errors.Is(syscall.Flock(int(log.Fd()), syscall.LOCK_EX|syscall.LOCK_NB), syscall.EWOULDBLOCK) {
		return nil
	}
	var disk syscall.Statfs_t
	info, err := log.Stat()
	if err := errors.Join(err, syscall.Fstatfs(int(log.Fd()), &disk)); err != nil {
		return err
	}
	content := &io.LimitedReader{R: log, N: min(maxCopyBytes, int64(disk.Bavail)*disk.Bsize/2)}
	if info.Size() >= content.N {
		return errCopyTooLarge
	}
	return osuser.WithOwnRights(func() error {
		if err := r.renumberCopies(path, disk.Bavail > disk.Blocks/2); err != nil {
			return err
		}
		if err := copyAndTruncate(log, info, content); err != nil {
			_ = os.Remove(path + rotatedSuffix) // The log still has every line.
			return err
		}
		return nil
	})
}

// renumberCopies frees the suffix ".1", and deletes the copies that are too many. It does nothing if that suffix is
// free, so that repeated failures do not delete one copy after another.
func (r *Rotator) renumberCopies(path string, hasRoom bool) error {
	if _, err := os.Lstat(path + rotatedSuffix); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for n := maxCopies; n > 0; n-- {
		name := fmt.Sprintf("%s.%d", path, n)
		info, err := os.Lstat(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		isRecent := err == nil && time.Since(info.ModTime()) < recentAge
		if n < keptCopies || isRecent && hasRoom && n < maxCopies {
			err = os.Rename(name, fmt.Sprintf("%s.%d", path, n+1))
		} else {
			err = os.Remove(name)
			if err == nil && isRecent {
				r.Log.Warn("deleted a copy of a log that was less than a day old", "file", name,
					"until", info.ModTime())
				r.lastLoss.Store(&logLoss{path, time.Now()})
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyAndTruncate writes the log's content to a new file with the same owner and mode, and then empties the log.
func copyAndTruncate(log *os.File, info fs.FileInfo, content *io.LimitedReader) error {
	out, err := os.OpenFile(log.Name()+rotatedSuffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	owner := info.Sys().(*syscall.Stat_t)
	if err := errors.Join(out.Chmod(info.Mode().Perm()), out.Chown(int(owner.Uid), int(owner.Gid))); err != nil {
		return err
	}
	if _, err := io.Copy(out, content); err != nil {
		return err
	}
	if err := out.Sync(); err != nil {
		return err
	}
	// This copies the lines that arrived during the flush. Only lines between this step and the truncation are lost.
	if _, err := io.Copy(out, content); err != nil {
		return err
	}
	if content.N == 0 {
		return errCopyTooLarge
	}
	return log.Truncate(0)
}
