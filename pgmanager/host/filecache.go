package host

import (
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

const (
	// minFileAge is how long ago a file must have changed for a further change to give it another timestamp.
	minFileAge = 2 * time.Second
	// maxCacheAge limits the effect of a change that the timestamps do not show.
	maxCacheAge = 10 * time.Second
)

// fileCache holds a value that is computed from some files, which the agent would otherwise read in every round. The
// zero value is empty. It is safe for concurrent use.
type fileCache[T any] struct {
	last atomic.Pointer[cachedValue[T]]
}

type cachedValue[T any] struct {
	value    T
	versions []fileVersion
	readAt   time.Time
}

// fileVersion changes whenever a file is written or replaced, or gets other permissions.
type fileVersion struct {
	device, inode uint64
	size          int64
	changedAt     unix.Timespec
}

// get returns the cached value if none of the files has changed, and otherwise calls read. It caches only a value that
// read calls normal, so that every fault is examined again.
func (c *fileCache[T]) get(as osuser.Account, read func() (value T, isNormal bool), paths ...string) T {
	now := time.Now()
	versions := readSettledVersions(as, now, paths)
	if last := c.last.Load(); last != nil && slices.Equal(last.versions, versions) &&
		now.Sub(last.readAt) < maxCacheAge {
		return last.value
	}
	c.last.Store(nil)
	value, isNormal := read()
	if isNormal && len(versions) == len(paths) {
		c.last.Store(&cachedValue[T]{value, versions, now})
	}
	return value
}

// readSettledVersions returns the versions of the files. It omits those that have just changed, or cannot be examined.
func readSettledVersions(as osuser.Account, now time.Time, paths []string) (versions []fileVersion) {
	_ = as.Do(func() error { // After an error, the files are read, which reports it.
		for _, path := range paths {
			var st unix.Stat_t
			if unix.Stat(path, &st) == nil && now.Sub(time.Unix(st.Ctim.Unix())) >= minFileAge {
				versions = append(versions, fileVersion{st.Dev, st.Ino, st.Size, st.Ctim})
			}
		}
		return nil
	})
	return versions
}
