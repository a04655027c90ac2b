package logs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/internal/util/osuser"
)

const (
	agentFileName    = "agent.log"
	maxFileBytes     = 4 << 20
	maxEntryBytes    = 16 << 10
	maxQueuedEntries = 1024
	closeTimeout     = time.Second
)

// Writer appends the agent's log to a file in the state directory, and rotates that file. It drops entries rather than
// block or fail, because the agent must keep working if the disk hangs or is full.
type Writer struct {
	path    string
	queue   chan []byte // A nil entry ends the goroutine that writes.
	done    chan struct{}
	dropped atomic.Int64
	file    *os.File
}

// NewWriter returns a Writer, which the caller must close.
func NewWriter(stateDir string) *Writer {
	w := &Writer{
		path: filepath.Join(stateDir, agentFileName), queue: make(chan []byte, maxQueuedEntries),
		done: make(chan struct{}),
	}
	go w.drainQueue()
	return w
}

// Write queues one entry, which ends with a newline.
func (w *Writer) Write(p []byte) (int, error) {
	entry := bytes.Clone(p[:min(len(p), maxEntryBytes)])
	if !bytes.HasSuffix(entry, []byte("\n")) {
		entry = append(entry, "...\n"...)
	}
	select {
	case w.queue <- entry:
	default:
		w.dropped.Add(1)
	}
	return len(p), nil
}

// Close waits a short time for the queued entries to be written. Later entries are dropped.
func (w *Writer) Close() {
	go func() { w.queue <- nil }()
	select {
	case <-w.done:
	case <-time.After(closeTimeout):
	}
}

func (w *Writer) drainQueue() {
	defer close(w.done)
	defer w.closeFile()
	for entry := <-w.queue; entry != nil; entry = <-w.queue {
		dropped := w.dropped.Swap(0)
		if dropped > 0 {
			entry = fmt.Appendf(entry, "log entries that could not be written to this file: %d\n", dropped)
		}
		if w.appendEntry(entry) != nil {
			w.dropped.Add(dropped + 1)
		}
	}
}

func (w *Writer) appendEntry(entry []byte) error {
	if w.file != nil {
		info, err := w.file.Stat()
		if err != nil || info.Size() >= maxFileBytes || info.Sys().(*syscall.Stat_t).Nlink == 0 {
			w.closeFile()
		}
	}
	if w.file == nil {
		if err := w.openFile(); err != nil {
			return err
		}
	}
	_, err := w.file.Write(entry)
	return err
}

// openFile opens the log file, and first rotates it if it is full.
func (w *Writer) openFile() error {
	if err := osuser.CheckOnlyRootCanChange(w.path); err != nil {
		return err
	}
	return osuser.WithOwnRights(func() (err error) {
		if info, err := os.Stat(w.path); err == nil && info.Size() >= maxFileBytes {
			if err := os.Rename(w.path, w.path+rotatedSuffix); err != nil {
				return err
			}
		}
		w.file, err = os.OpenFile(w.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
		return err
	})
}

func (w *Writer) closeFile() {
	_ = w.file.Close() // Closing a nil file only returns an error.
	w.file = nil
}
