package pgmanager

import (
	"bytes"
	"errors"
	"log/slog"
	"os/exec"
	"strings"
	"testing"
)

func TestProgramOutputIsBounded(t *testing.T) {
	n := newNode(t)
	longestLine := 0
	run := func(script string) ([]byte, error) {
		return n.RunProgram(n.ctx(), []string{"/bin/sh", "-c", script}, nil, func(line string) {
			longestLine = max(longestLine, len(line))
		})
	}

	// pgBackRest lists a segment in 87 bytes.
	const listing = 500_000 * 87
	if out, err := run("yes $(printf %086d 0) | head -n 500000"); err != nil || len(out) != listing {
		t.Errorf("a listing of 500,000 segments: %d bytes, %v", len(out), err)
	}

	// The exit code must not reach the caller, for which 1 means that a file is missing from the archive.
	out, err := run("trap '' PIPE; head -c 257M /dev/zero; exit 1")
	if _, exited := errors.AsType[*exec.ExitError](err); exited || len(out) != 0 ||
		err == nil || !strings.Contains(err.Error(), "more than 256 MB to standard output") {
		t.Errorf("257 MB of output: %d bytes, %v", len(out), err)
	}

	if _, err := run("head -c 1M /dev/zero | tr '\\0' x >&2"); err != nil || longestLine != 4096 {
		t.Errorf("a line of 1 MB on standard error was passed on with %d bytes: %v", longestLine, err)
	}
}

func TestToolOutputIsBounded(t *testing.T) {
	n := newNode(t)
	for script, want := range map[string]string{
		"head -c 17M /dev/zero":      "more than 16 MB to standard output",
		"head -c 257M /dev/zero >&2": "more than 256 MB to standard error",
	} {
		_, err := n.execute(n.ctx(), "/bin/sh", tool{args: []string{"-c", script}}, toolGrace, &bytesCounter{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("%s: %v, want %q", script, err, want)
		}
		// A program that ignores the closed pipe is ended, too.
		deaf := tool{args: []string{"-c", "trap '' PIPE; " + script + "; exec sleep 3600"}}
		_, err = n.execute(n.ctx(), "/bin/sh", deaf, toolGrace, &bytesCounter{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s, then sleep: %v, want %q", script, err, want)
		}
	}
}

type bytesCounter struct{ bytes, lines int }

func (c *bytesCounter) Write(p []byte) (int, error) {
	c.bytes, c.lines = c.bytes+len(p), c.lines+bytes.Count(p, []byte("\n"))
	return len(p), nil
}

func TestHookOutputIsBounded(t *testing.T) {
	n := newNode(t)
	var log bytesCounter
	m := &Manager{os: n.os, log: slog.New(slog.NewTextHandler(&log, nil))}
	if err := m.RunHook(n.ctx(), "h", []string{"seq", "5000"}, nil); err != nil || log.lines > 1002 {
		t.Errorf("a hook with 5,000 lines of output has logged %d lines: %v", log.lines, err)
	}
	err := m.RunHook(n.ctx(), "h", []string{"head", "-c", "17M", "/dev/zero"}, nil)
	if err == nil || !strings.Contains(err.Error(), "more than 16 MB") || len(err.Error()) > 64<<10 {
		t.Errorf("a hook with 17 MB of output: %.200v", err)
	}
}
