package logs

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
)

// newRotator changes to a new state directory, in which PostgreSQL's account owns the empty log "stderr".
func newRotator(t *testing.T) (*Rotator, config.Config) {
	t.Helper()
	cfg := enterNodeDir(t)
	r := &Rotator{StateDir: cfg.StateDir, ServerLog: cfg.PostgreSQL.LogFile, Log: slog.New(slog.DiscardHandler)}
	appendText(t, "stderr", "")
	if os.Geteuid() == 0 {
		r.Server = osuser.Nobody()
		failOn(t, os.Chown("stderr", int(r.Server.UID), int(r.Server.GID)))
	}
	return r, cfg
}

func expectFiles(t *testing.T, pattern string, want ...string) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	failOn(t, err)
	var got []string
	for _, path := range paths {
		text, err := os.ReadFile(path)
		failOn(t, err)
		got = append(got, string(text))
	}
	require.Equal(t, want, got)
}

func TestFloodDeletesRecentCopiesOnlyWithReport(t *testing.T) {
	for hasRoom, kept := range map[bool]int{true: maxCopies, false: keptCopies} {
		r, _ := newRotator(t)
		for range kept {
			require.NoError(t, r.renumberCopies(r.ServerLog, hasRoom))
			appendText(t, "stderr.1", "flood")
		}
		require.Empty(t, r.ListConditions())
		require.NoError(t, r.renumberCopies(r.ServerLog, hasRoom))
		require.Equal(t, fsm.Conditions{fsm.LogDiscarded.With(r.ServerLog)}, r.ListConditions())
	}
}

func TestRotationKeepsRecentCopies(t *testing.T) {
	r, _ := newRotator(t)
	for i := range 6 {
		for _, path := range []string{"stderr", "sentinel.log"} {
			appendText(t, path, strconv.Itoa(i)+"\n")
		}
		r.rotateLogs(2)
		long := time.Now().Add(-2 * recentAge)
		failOn(t, os.Chtimes("stderr.1", long, long), os.Chtimes("sentinel.log.1", long, long))
	}
	appendText(t, "stderr", "x")
	r.rotateLogs(2)
	require.Empty(t, r.ListConditions())
	expectFiles(t, "stderr*", "x", "5\n", "4\n", "3\n", "2\n")
	expectFiles(t, "sentinel.log*", "", "5\n", "4\n", "3\n", "2\n")

	var log, copied syscall.Stat_t
	failOn(t, syscall.Stat("stderr", &log), syscall.Stat("stderr.1", &copied))
	require.Equal(t, []uint32{log.Uid, log.Gid, log.Mode}, []uint32{copied.Uid, copied.Gid, copied.Mode})
}

func TestRotationReportsHugeLog(t *testing.T) {
	r, _ := newRotator(t)
	appendText(t, "stderr.1", "old\n")
	failOn(t, os.Truncate("stderr", maxCopyBytes))
	r.rotateLogs(2)
	require.Equal(t, fsm.Conditions{fsm.LogNotRotated.With(r.ServerLog, errCopyTooLarge)}, r.ListFailures())
	info, err := os.Stat("stderr")
	failOn(t, err)
	require.EqualValues(t, maxCopyBytes, info.Size())
	expectFiles(t, "stderr.?", "old\n")

	failOn(t, os.Truncate("stderr", 0))
	r.rotateLogs(2)
	require.Empty(t, r.ListFailures())
}

func TestIncompleteCopyLeavesLog(t *testing.T) {
	newRotator(t)
	appendText(t, "stderr", "grown\n")
	log, err := os.OpenFile("stderr", os.O_RDWR, 0)
	failOn(t, err)
	defer log.Close()
	info, err := log.Stat()
	failOn(t, err)
	require.ErrorIs(t, copyAndTruncate(log, info, &io.LimitedReader{R: log, N: 3}), errCopyTooLarge)
	expectFiles(t, "stderr", "grown\n")
}

func TestRotationSkipsLogsOfOthers(t *testing.T) {
	r, _ := newRotator(t)
	appendText(t, "stderr", "line\n")
	outside := Rotator{StateDir: t.TempDir(), ServerLog: r.ServerLog, Server: r.Server}
	outside.rotateLogs(2)

	locked, err := os.Open("stderr")
	failOn(t, err)
	defer locked.Close()
	failOn(t, syscall.Flock(int(locked.Fd()), syscall.LOCK_EX))
	r.rotateLogs(2)

	expectFiles(t, "stderr*", "line\n")
	require.Empty(t, append(outside.ListFailures(), r.ListFailures()...))
}

func TestRotationFollowsNoLink(t *testing.T) {
	r, _ := newRotator(t)
	appendText(t, "victim", "line\n")
	appendText(t, "stderr", "new\n")
	failOn(t, os.Symlink("victim", "sentinel.log"), os.Symlink("victim", "stderr.1"))
	r.rotateLogs(2)
	require.Len(t, r.ListFailures(), 1)
	expectFiles(t, "victim", "line\n")
	expectFiles(t, "stderr.1", "new\n")
}

func TestReadAcrossCopyAndTruncation(t *testing.T) {
	r, cfg := newRotator(t)
	appendText(t, "stderr", "read\n")
	e := expectText(t, cfg, Request{Source: PostgreSQL, Lines: 1}, "read\n")
	appendText(t, "stderr", "unread\n")
	r.rotateLogs(2)
	appendText(t, "stderr", "afterwards\n")
	for _, want := range []string{"unread\n", "afterwards\n", ""} {
		e = expectText(t, cfg, Request{Source: PostgreSQL, After: &e.Next}, want)
	}
	expectText(t, cfg, Request{Source: PostgreSQL, Lines: 2}, "unread\nafterwards\n")
}
