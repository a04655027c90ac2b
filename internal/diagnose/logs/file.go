package logs

import (
	"bytes"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

const (
	maxChunkBytes = 512 << 10 // One request reads at most this much from each file.
	checksumBytes = 256
	rotatedSuffix = ".1"
)

// Position is the place in a file up to which a client has read.
type Position struct {
	Inode  uint64 `json:"inode"`
	Offset int64  `json:"offset"`
	// Checksum covers the bytes just before Offset. It reveals that a file was truncated and has grown again.
	Checksum uint32 `json:"checksum"`
}

// logFile is the file to which a program currently logs.
type logFile struct {
	path string
	open func(string) (*os.File, error)
	// readDir is set for the logging collector, whose earlier files can have any name in the same directory.
	readDir func(string) ([]fs.DirEntry, error)
}

// chunk holds consecutive lines of one file.
type chunk struct {
	text       []byte
	end        Position
	modified   time.Time
	omitsStart bool // The file has earlier lines.
	hasMore    bool // Later lines can be read at once.
}

// readTail reads the end of a file.
func (l logFile) readTail(path string) (chunk, error) {
	f, info, err := l.openWithInfo(path)
	if err != nil {
		return chunk{}, err
	}
	defer f.Close()
	start := max(0, info.Size()-maxChunkBytes)
	c, err := readChunk(f, info, start)
	c.omitsStart = start > 0
	if c.omitsStart { // The first line may be incomplete.
		_, c.text, _ = bytes.Cut(c.text, []byte("\n"))
	}
	return c, err
}

// readAfter reads the lines that follow a position. After a rotation, it first finishes the former file.
func (l logFile) readAfter(p Position) (chunk, error) {
	f, info, err := l.openWithInfo(l.path)
	if err != nil {
		return chunk{}, err
	}
	defer f.Close()
	if p.isIn(f, info) {
		return readChunk(f, info, p.Offset)
	}
	wasTruncated := p.Inode == inodeOf(info)
	if c := l.readRotated(p, wasTruncated); len(c.text) > 0 {
		c.hasMore = true
		return c, nil
	}
	return readChunk(f, info, 0)
}

// readRotated reads the lines that follow a position in a former file. The chunk is empty if that file was deleted or
// cannot be read. If the position's file was truncated, its lines are looked for in a copy, which has another inode.
func (l logFile) readRotated(p Position, wasTruncated bool) chunk {
	paths, dir := []string{l.path + rotatedSuffix}, filepath.Dir(l.path)
	if l.readDir != nil {
		entries, _ := l.readDir(dir)
		for _, entry := range slices.Backward(entries) { // Most names contain the time, so recent files come first.
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	for _, path := range paths {
		f, info, err := l.openWithInfo(path)
		if err != nil {
			continue
		}
		if wasTruncated && path == l.path+rotatedSuffix {
			p.Inode = inodeOf(info)
		}
		if p.isIn(f, info) {
			c, _ := readChunk(f, info, p.Offset)
			_ = f.Close()
			return c
		}
		_ = f.Close()
	}
	return chunk{}
}

func (l logFile) openWithInfo(path string) (*os.File, fs.FileInfo, error) {
	f, err := l.open(path)
	if err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return f, info, nil
}

// readChunk reads complete lines from an offset. It splits only a line that is longer than a chunk.
func readChunk(f *os.File, info fs.FileInfo, offset int64) (chunk, error) {
	text, err := io.ReadAll(io.NewSectionReader(f, offset, maxChunkBytes))
	if err != nil {
		return chunk{}, err
	}
	isFull := len(text) == maxChunkBytes
	if end := bytes.LastIndexByte(text, '\n') + 1; end > 0 || !isFull {
		text = text[:end]
	}
	end := computePosition(f, info, offset+int64(len(text)))
	return chunk{text: text, end: end, modified: info.ModTime(), hasMore: isFull}, nil
}

// isIn reports whether the position refers to the present content of the file.
func (p Position) isIn(f *os.File, info fs.FileInfo) bool {
	return p.Offset >= 0 && p.Offset <= info.Size() && p == computePosition(f, info, p.Offset)
}

func computePosition(f *os.File, info fs.FileInfo, offset int64) Position {
	before := make([]byte, min(offset, checksumBytes))
	_, _ = f.ReadAt(before, offset-int64(len(before))) // After an error, the checksum does not match.
	return Position{Inode: inodeOf(info), Offset: offset, Checksum: crc32.ChecksumIEEE(before)}
}

func inodeOf(info fs.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }
