// Package logs keeps a copy of the agent's log in the state directory, rotates the logs of PostgreSQL and the sentinel,
// and reads the logs of the agent and of PostgreSQL for 'matriarch logs'.
package logs

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"

	"matriarch/internal/config"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

// Source names the program whose log is read.
type Source string

// These are the programs whose logs can be read.
const (
	Agent      Source = "agent"
	PostgreSQL Source = "postgresql"
)

const (
	maxLines           = 10000
	maxConcurrentReads = 8 // The limit keeps a disk that hangs from blocking ever more threads.
)

// Request asks for the last lines of a log, or for the lines that follow an earlier answer. It contains no path.
type Request struct {
	Source Source  `json:"source"`
	Lines  int     `json:"lines"` // Lines is ignored if After is set.
	After  *Cursor `json:"after,omitempty"`
}

// Validate returns an error if the source or the number of lines is invalid.
func (r Request) Validate() error {
	if r.Source != Agent && r.Source != PostgreSQL {
		return fmt.Errorf("invalid source %.40q: must be %s or %s", r.Source, Agent, PostgreSQL)
	}
	if r.Lines < 0 || r.Lines > maxLines {
		return fmt.Errorf("invalid number of lines %d: must be from 0 to %d", r.Lines, maxLines)
	}
	return nil
}

// Cursor has the positions in a program's own log file and in the file of its logging collector. PostgreSQL uses both,
// because it reports a failed start before the collector runs. The client stores the cursor, which therefore stays
// valid when the agent restarts.
type Cursor [2]Position

// Excerpt is the answer to a Request.
type Excerpt struct {
	Text    []byte `json:"text"` // Text is untrusted, and may contain control characters.
	Next    Cursor `json:"next"`
	HasMore bool   `json:"has_more,omitempty"` // The next request need not wait for new lines.
	// IsTruncated reports that the size limit has left fewer lines than were requested.
	IsTruncated bool `json:"is_truncated,omitempty"`
}

var runningReads atomic.Int32

// ReadExcerpt answers a request from the files of the node that cfg describes.
func ReadExcerpt(cfg config.Config, r Request) (Excerpt, error) {
	defer runningReads.Add(-1)
	if runningReads.Add(1) > maxConcurrentReads {
		return Excerpt{}, message.Errorf("too many reads of the logs are in progress:\nHINT: try again later")
	}
	if err := r.Validate(); err != nil {
		return Excerpt{}, err
	}
	files, err := findLogFiles(cfg, r.Source)
	if err != nil {
		return Excerpt{}, err
	}
	if r.After != nil {
		return readNewLines(files, *r.After)
	}
	return readLastLines(files, r.Lines)
}

// findLogFiles returns the files of a source in the order of a Cursor. Each file is read as the account that can
// redirect its path, so that this account cannot make root read another file.
func findLogFiles(cfg config.Config, source Source) ([]logFile, error) {
	if source == Agent {
		return []logFile{{path: filepath.Join(cfg.StateDir, agentFileName), open: osuser.OpenConfigured}}, nil
	}
	if cfg.Node.Arbiter {
		return nil, errors.New("an arbiter has no PostgreSQL log")
	}
	pg := cfg.PostgreSQL
	as, err := host.AccountFor(pg.User, pg.DataDir)
	if err != nil {
		return nil, err
	}
	files := []logFile{{path: pg.LogFile, open: as.Open}}
	if path, _ := settings.FindServerLog(as, pg.DataDir, pg.LogFile); path != pg.LogFile {
		files = append(files, logFile{path: path, open: as.Open, readDir: as.ReadDir})
	}
	return files, nil
}

func readNewLines(files []logFile, after Cursor) (Excerpt, error) {
	out := Excerpt{Next: after}
	for i, file := range files {
		c, err := file.readAfter(after[i])
		if errors.Is(err, fs.ErrNotExist) { // A rotation has not created the new file yet.
			continue
		} else if err != nil {
			return Excerpt{}, err
		}
		out.Text = append(out.Text, c.text...)
		out.Next[i] = c.end
		out.HasMore = out.HasMore || c.hasMore
	}
	return out, nil
}

// readLastLines returns the last lines of the files, of which the most recently modified one comes last.
func readLastLines(files []logFile, count int) (out Excerpt, err error) {
	var chunks []chunk
	// The rotated file is optional. It supplies the missing lines just after a rotation.
	if c, err := files[0].readTail(files[0].path + rotatedSuffix); err == nil {
		chunks = append(chunks, c)
	}
	for i, file := range files {
		c, err := file.readTail(file.path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return Excerpt{}, err
		} else if err == nil {
			chunks, out.Next[i] = append(chunks, c), c.end
		}
	}
	if len(chunks) == 0 {
		return Excerpt{}, fmt.Errorf("log file %s does not exist", files[0].path)
	}
	slices.SortStableFunc(chunks, func(a, b chunk) int { return a.modified.Compare(b.modified) })
	var lines [][]byte
	for _, c := range chunks {
		if c.omitsStart { // Earlier lines would be followed by a gap.
			lines, out.IsTruncated = nil, true
		}
		lines = slices.AppendSeq(lines, bytes.Lines(c.text))
	}
	out.Text = bytes.Join(lines[max(0, len(lines)-count):], nil)
	out.IsTruncated = out.IsTruncated && len(lines) < count
	return out, nil
}
