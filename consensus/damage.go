package consensus

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	berrors "go.etcd.io/bbolt/errors"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

// These names are defined by the Raft library and by raft-boltdb.
const (
	snapshotDir  = "snapshots"
	stableBucket = "conf"
	logBucket    = "logs"
)

// lockRetryInterval is the time between two attempts to lock the store.
const lockRetryInterval = 50 * time.Millisecond

// DamageError means that a Raft directory cannot be used, because a file in it is damaged. SetAsideDamaged resolves it.
type DamageError struct {
	Path   string
	Defect error
}

// Describe returns the message without the remedy.
func (e *DamageError) Describe() string {
	return fmt.Sprintf("the Raft store is damaged: %s: %v", e.Path, e.Defect)
}

func (e *DamageError) Error() string { return e.text().Line }

// MessageParts returns the hint of the error.
func (e *DamageError) MessageParts() []message.Parts { return e.text().Parts }

func (e *DamageError) text() message.Text {
	return message.Format("%s;\nHINT: run 'matriarch reset-raft' on this host, which keeps PostgreSQL's data",
		e.Describe())
}

// Verify returns a *DamageError if the Raft directory of a stopped node is damaged, and ErrRunning if the node is
// running. A missing or empty directory is not damaged. The term, the vote and the entries of earlier releases have no
// checksum, so Verify does not detect a change that leaves them well-formed.
func Verify(dir string) error {
	_, err := verifyDir(dir)
	return err
}

// verifyDir is Verify, and also reports whether the store has been initialized.
func verifyDir(dir string) (isInitialized bool, err error) {
	err = withLockedStore(dir, syscall.LOCK_SH, func(file *os.File) error {
		c, err := checkDir(dir, file)
		isInitialized = c.isInitialized
		if err == nil && c.damage != nil {
			return c.damage
		}
		return err
	})
	return isInitialized, err
}

// SetAside describes the result of SetAsideDamaged.
type SetAside struct {
	Dir         string // the directory that now contains the files
	HasSnapshot bool   // An intact snapshot remains, from which Recover can rebuild the state.
}

// SetAsideDamaged moves a stopped node's store and its unreadable snapshots into a new subdirectory of dir, which may
// be a mount point. It returns an error if nothing is damaged. The node then starts with a missing log, and so does not
// vote until a leader has refilled the log (design/raft.md#lost-logs).
func SetAsideDamaged(dir string, now time.Time) (result SetAside, err error) {
	err = withLockedStore(dir, syscall.LOCK_EX, func(file *os.File) error {
		c, err := checkDir(dir, file)
		if err != nil {
			return err
		}
		if c.damage == nil {
			return fmt.Errorf("the Raft store in %s is not damaged: nothing was changed", dir)
		}
		var names []string
		for _, id := range c.unreadableSnapshots {
			names = append(names, filepath.Join(snapshotDir, id))
		}
		if file != nil { // The store is moved last, because its lock keeps the agent from starting.
			names = append(names, storeFile)
		}
		aside := "damaged-" + now.UTC().Format("20060102T150405")
		result = SetAside{Dir: filepath.Join(dir, aside), HasSnapshot: c.snapshot != nil}
		if err := moveInto(dir, aside, names); err != nil {
			return fmt.Errorf("could not move the damaged Raft store to %s: %w", result.Dir, err)
		}
		return nil
	})
	return result, err
}

// moveInto creates the subdirectory to, and moves files into it. All paths are relative to dir, and cannot leave it.
// The renames need no fsync: if a crash undoes them, the damage is reported again.
func moveInto(dir, to string, names []string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, name := range names {
		if err := root.Rename(name, filepath.Join(to, filepath.Base(name))); err != nil {
			return err
		}
	}
	return nil
}

// withLockedStore calls f while it holds the lock that bbolt uses. The file is nil if the store does not exist.
func withLockedStore(dir string, mode int, f func(*os.File) error) error {
	var file *os.File
	err := osuser.WithOwnRights(func() (err error) {
		file, err = os.Open(filepath.Join(dir, storeFile))
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return f(nil)
	}
	if err != nil {
		return storeError(dir, err)
	}
	defer file.Close()
	retry := time.NewTicker(lockRetryInterval) // flock has no timeout.
	defer retry.Stop()
	for deadline := time.Now().Add(lockWait); ; <-retry.C {
		switch err := syscall.Flock(int(file.Fd()), mode|syscall.LOCK_NB); {
		case err == nil:
			// A child process that is being started may share the descriptor, so closing it is not enough.
			defer syscall.Flock(int(file.Fd()), syscall.LOCK_UN) //nolint:errcheck // Closing also unlocks.
			return f(file)
		case !errors.Is(err, syscall.EWOULDBLOCK):
			return storeError(dir, err)
		case time.Now().After(deadline):
			return storeError(dir, berrors.ErrTimeout)
		}
	}
}

// dirCheck is the result of checking a Raft directory.
type dirCheck struct {
	damage              *DamageError       // nil if Raft can start
	snapshot            *raft.SnapshotMeta // the newest readable snapshot, or nil
	unreadableSnapshots []string
	isInitialized       bool // The store has its buckets.
}

// checkDir checks the snapshots, the store, and that the log continues where the newest readable snapshot ends.
func checkDir(dir string, file *os.File) (c dirCheck, err error) {
	snapshotDamage, err := c.checkSnapshots(dir)
	if err != nil {
		return c, storeError(dir, err)
	}
	var store storeCheck
	if file != nil {
		store, err = checkStoreFile(file)
		if err != nil {
			return c, fmt.Errorf("could not verify the Raft store in %s: %w", dir, err)
		}
	}
	if store.Defect != "" {
		c.damage = &DamageError{file.Name(), errors.New(store.Defect)}
		return c, nil
	}
	c.isInitialized = store.IsInitialized
	indexes := store.Indexes
	next := uint64(1)
	if c.snapshot != nil {
		next = c.snapshot.Index + 1
	}
	for _, index := range indexes { // Entries that precede the snapshot may have gaps.
		if index == next {
			next++
		}
	}
	hasGap := len(indexes) > 0 && indexes[len(indexes)-1] >= next
	switch {
	case snapshotDamage != nil && (hasGap || c.snapshot == nil):
		c.damage = snapshotDamage
	case hasGap:
		defect := fmt.Errorf("entry %d is neither in %s nor in a readable snapshot", next, storeFile)
		c.damage = &DamageError{dir, defect}
	}
	return c, nil
}

// checkSnapshots verifies the checksum of each snapshot, and returns the damage of the newest unreadable one.
func (c *dirCheck) checkSnapshots(dir string) (damage *DamageError, err error) {
	err = osuser.WithOwnRights(func() error {
		_, err := os.Stat(filepath.Join(dir, snapshotDir))
		return err
	})
	if errors.Is(err, fs.ErrNotExist) { // Opening the snapshot store would create the directory.
		return nil, nil
	}
	snaps, err := openSnapshots(dir, hclog.NewNullLogger())
	if err != nil {
		return nil, err
	}
	list, err := snaps.List()
	for _, meta := range slices.Backward(list) {
		_, r, err := snaps.Open(meta.ID)
		if errors.Is(err, fs.ErrPermission) {
			return nil, err
		}
		if err != nil {
			damage = &DamageError{filepath.Join(dir, snapshotDir, meta.ID), err}
			c.unreadableSnapshots = append(c.unreadableSnapshots, meta.ID)
			continue
		}
		_ = r.Close() // It was only read.
		c.snapshot = meta
	}
	return damage, err
}
