package container

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLogFileCopiesWholeLinesAndStaysSmall(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	writeFile(t, path, "from the previous container\n")
	l, err := openLogFile(path)
	must(t, err)
	defer l.file.Close()
	server, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	defer server.Close()
	require.ErrorIs(t, syscall.Flock(int(server.Fd()), syscall.LOCK_EX|syscall.LOCK_NB), syscall.EWOULDBLOCK,
		"the lock against the agent's rotation")
	expect := func(written, want string) {
		t.Helper()
		var out strings.Builder
		server.WriteString(written)
		l.copyNewLines(&out)
		if out.String() != want {
			t.Fatalf("got %.40q, want %.40q", out.String(), want)
		}
	}
	expect("one\ntw", "log: one\n")
	expect("o\n", "log: two\n")
	must(t, os.Truncate(path, 0))
	expect("3\n", "log: 3\n")
	full := strings.Repeat("x", logBufferBytes)
	for range 3 * retainedLogBytes / logBufferBytes {
		expect(full+"rest\n", strings.Repeat("log: "+full[:maxLineBytes]+"\n", 16)+"log: rest\n")
	}
	var info syscall.Stat_t
	must(t, syscall.Stat(path, &info))
	if info.Blocks*512 >= 3*retainedLogBytes {
		t.Errorf("the file occupies %d bytes", info.Blocks*512)
	}
}
