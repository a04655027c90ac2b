package container

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
)

const (
	logPollInterval = 500 * time.Millisecond
	// retainedLogBytes is how much of a forwarded log stays on the volume, for error messages and support bundles.
	retainedLogBytes = 16 << 20
	logBufferBytes   = 16 * maxLineBytes
	maxLineBytes     = 4000 // With its prefix, a line stays below PIPE_BUF.
)

// logFile is a log of PostgreSQL or the sentinel that is copied to the container's output. These programs do not write
// to that output themselves, because a log collector that stops reading would block them.
type logFile struct {
	file   *os.File
	prefix string // precedes each line, so that a client of PostgreSQL cannot forge a line of the agent
	buffer []byte
	copied int64 // the offset of the first byte that has not been copied
	freed  int64 // the offset before which the file's disk space has been freed
}

// openLogFile creates an empty log file. The file of the previous container gets the suffix ".previous".
func openLogFile(path string) (*logFile, error) {
	if err := os.Rename(path, path+".previous"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("could not rotate a log file: %w", err)
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("could not create a log file: %w", err)
	}
	// The lock keeps the agent from rotating the file, which would remove lines before they are forwarded.
	_ = unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	return &logFile{file: file, prefix: filepath.Base(path) + ": ", buffer: make([]byte, logBufferBytes)}, nil
}

// forward copies new lines to out until ctx ends. It then copies the last lines, and closes the file.
func (l *logFile) forward(ctx context.Context, out io.Writer) {
	defer l.file.Close()
	for poll.Tick(ctx, logPollInterval) {
		l.copyNewLines(out)
	}
	l.copyNewLines(out)
}

// copyNewLines writes each line separately, so that it is not mixed with a line of the agent.
func (l *logFile) copyNewLines(out io.Writer) {
	if info, err := l.file.Stat(); err == nil && info.Size() < l.copied { // The file was truncated.
		l.copied, l.freed = 0, 0
	}
	for {
		size, _ := l.file.ReadAt(l.buffer, l.copied) // The next call repeats a failed read.
		end := bytes.LastIndexByte(l.buffer[:size], '\n') + 1
		if end == 0 && size < len(l.buffer) {
			return
		}
		if end == 0 { // The line is longer than the buffer, and is split.
			end = size
		}
		for line := range bytes.Lines(l.buffer[:end]) {
			l.writeLine(out, line)
		}
		l.copied += int64(end)
		l.freeDiskSpace()
	}
}

// writeLine escapes control characters, and splits a line that is too long for one atomic write to a pipe.
func (l *logFile) writeLine(out io.Writer, line []byte) {
	var escaped bytes.Buffer
	_, _ = tty.Escaping(&escaped).Write(bytes.TrimSuffix(line, []byte("\n")))
	for part := range slices.Chunk(escaped.Bytes(), maxLineBytes) {
		fmt.Fprintf(out, "%s%s\n", l.prefix, part)
	}
}

// freeDiskSpace punches a hole into the copied part of the file. Without support for sparse files it truncates the
// file, which loses the lines that have not been copied yet.
func (l *logFile) freeDiskSpace() {
	if l.copied-l.freed < 2*retainedLogBytes {
		return
	}
	l.freed = l.copied - retainedLogBytes
	if unix.Fallocate(int(l.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, l.freed) != nil {
		_ = l.file.Truncate(0) // After an error, the next attempt follows once the file has grown again.
	}
}
