package fence

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/osuser"
)

// fileWatch uses inotify to report that a file was deleted, renamed or replaced. A nil fileWatch reports nothing.
type fileWatch struct {
	fd      int
	file    *os.File // wraps fd for Go's poller
	changed chan struct{}
}

func newFileWatch() (*fileWatch, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("could not create an inotify instance: %w", err)
	}
	w := &fileWatch{fd: fd, file: os.NewFile(uintptr(fd), "inotify"), changed: make(chan struct{}, 1)}
	go forwardEvents(w.file, w.changed)
	return w, nil
}

// arm requests one notification of the next change of the file at path, and reports whether the file is now watched.
// The path is resolved with the permissions of the given account.
func (w *fileWatch) arm(as osuser.Account, path string) bool {
	// IN_ATTRIB reports an unlink even while the file is open, or has another link.
	const events = unix.IN_ATTRIB | unix.IN_DELETE_SELF | unix.IN_MOVE_SELF | unix.IN_ONESHOT | unix.IN_DONT_FOLLOW
	return w != nil && as.Do(func() error {
		_, err := unix.InotifyAddWatch(w.fd, path, events)
		return err
	}) == nil
}

func (w *fileWatch) changes() <-chan struct{} {
	if w == nil {
		return nil
	}
	return w.changed
}

func (w *fileWatch) close() {
	if w != nil {
		_ = w.file.Close()
	}
}

// forwardEvents reads and discards the kernel's events from file until the file is closed. After each read, it makes
// sure that the channel notify, which must be buffered, has a value.
func forwardEvents(file *os.File, notify chan<- struct{}) {
	var events [256]byte
	for {
		if _, err := file.Read(events[:]); err != nil {
			return
		}
		select {
		case notify <- struct{}{}:
		default:
		}
	}
}
