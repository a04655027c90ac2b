package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// programGrace is how long a cancelled program may take to clean up, and how long the output of one that ended is waited for.
	programGrace = 2 * time.Second
	// mostPrograms may run at once. Where a file system hangs each call leaves one behind.
	mostPrograms = 64
)

// RunProgram runs a program that is not PostgreSQL's own, for instance an archive tool, as PostgreSQL's account and in the environment of an
// archive_command, and returns its stdout. PostgreSQL's programs come first in its PATH. Each line of its stderr goes to onLine. An error wraps
// *exec.ExitError, or exec.ErrNotFound or fs.ErrNotExist where the program is not installed.
//
// It returns soon after ctx ends, whatever the program does. One that waits for a dead file system cannot be killed: it is left behind, and
// ends when that file system answers.
func (m *Manager) RunProgram(ctx context.Context, argv, env []string, onLine func(line string)) ([]byte, error) {
	name := filepath.Base(argv[0])
	if m.programs.Add(1) > mostPrograms {
		m.programs.Add(-1)
		return nil, fmt.Errorf("start %s: %d programs before it have not ended: find out what they wait for, for instance a network file system", name, mostPrograms)
	}
	path := argv[0]
	if own := m.tools.Path(path); !strings.Contains(path, "/") && isFile(own) {
		path = own
	}
	var mu sync.Mutex // guards left
	left := false
	lines := &tailWriter{onLine: func(line string) {
		mu.Lock()
		defer mu.Unlock()
		if !left {
			onLine(line)
		}
	}}
	t := tool{args: argv[1:], env: append([]string{"PATH=" + m.tools.Dir + ":" + os.Getenv("PATH")}, env...), end: syscall.SIGTERM}
	t.output = programOutput
	type result struct {
		out []byte
		err error
	}
	ended := make(chan result, 1)
	go func() {
		defer m.programs.Add(-1)
		out, err := m.execute(ctx, path, t, programGrace, lines)
		if errors.Is(err, exec.ErrWaitDelay) { // it ended well; a child of its own has its output, as an ssh that keeps connections
			err = nil
		}
		if len(lines.part) > 0 {
			_, _ = lines.Write([]byte{'\n'})
		}
		ended <- result{out, err}
	}()
	var r result
	select {
	case r = <-ended:
	case <-ctx.Done():
		select {
		case r = <-ended:
		case <-time.After(2 * programGrace):
			mu.Lock()
			left = true
			mu.Unlock()
			return nil, fmt.Errorf("%s: %w; it cannot be killed and is left behind: find out what it waits for, for instance a network file system", name, context.Cause(ctx))
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("%s: %w", name, context.Cause(ctx))
	case r.err != nil:
		return nil, fmt.Errorf("%s: %w", name, r.err)
	}
	return r.out, nil
}

func isFile(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular()
}
