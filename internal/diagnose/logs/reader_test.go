package logs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
)

func failOn(t *testing.T, errs ...error) {
	t.Helper()
	require.NoError(t, errors.Join(errs...))
}

// enterNodeDir changes to a new directory that serves as the state directory and the data directory.
func enterNodeDir(t *testing.T) config.Config {
	t.Helper()
	dir := t.TempDir()
	failOn(t, os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755))
	t.Chdir(dir)
	cfg := config.Config{StateDir: dir}
	cfg.PostgreSQL.DataDir, cfg.PostgreSQL.LogFile = dir, filepath.Join(dir, "stderr")
	if os.Geteuid() == 0 {
		cfg.PostgreSQL.User = "nobody"
	}
	return cfg
}

func appendText(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	failOn(t, err)
	_, err = f.WriteString(text)
	failOn(t, err, f.Chmod(0o644), f.Close())
}

func expectText(t *testing.T, cfg config.Config, r Request, want string) Excerpt {
	t.Helper()
	e, err := ReadExcerpt(cfg, r)
	require.NoError(t, err)
	require.Equal(t, want, string(e.Text))
	return e
}

func TestReadAcrossRotations(t *testing.T) {
	cfg := enterNodeDir(t)
	appendText(t, "stderr", "a\nb\nc\nunfin")
	e := expectText(t, cfg, Request{Source: PostgreSQL, Lines: 2}, "b\nc\n")
	expectNext := func(texts ...string) {
		t.Helper()
		for _, want := range append(texts, "") {
			e = expectText(t, cfg, Request{Source: PostgreSQL, After: &e.Next}, want)
		}
	}
	appendText(t, "stderr", "ished\n")
	failOn(t, os.Rename("stderr", "stderr.1"))
	appendText(t, "stderr", "new\n")
	expectNext("unfinished\n", "new\n")

	failOn(t, os.Truncate("stderr", 0))
	appendText(t, "stderr", "longer than before\n")
	expectNext("longer than before\n")

	appendText(t, "current_logfiles", "stderr monday\n")
	appendText(t, "monday", "collector\n")
	expectNext("collector\n")

	appendText(t, "monday", "last\n")
	failOn(t, os.Remove("current_logfiles"))
	appendText(t, "stderr", "starting\n")
	expectNext("starting\n")
	appendText(t, "current_logfiles", "stderr tuesday\n")
	appendText(t, "tuesday", "first\n")
	expectNext("last\n", "first\n")
	expectText(t, cfg, Request{Source: PostgreSQL, Lines: 1}, "first\n")
}

func TestReadsAreBounded(t *testing.T) {
	cfg, long := enterNodeDir(t), strings.Repeat("x", maxChunkBytes)
	appendText(t, agentFileName, long+"y\nz\n")
	if !expectText(t, cfg, Request{Source: Agent, Lines: 2}, "z\n").IsTruncated {
		t.Error("the missing line is not reported")
	}
	e := expectText(t, cfg, Request{Source: Agent, After: &Cursor{{Offset: -1}}}, long)
	if !e.HasMore {
		t.Error("the remaining text is not reported")
	}
	expectText(t, cfg, Request{Source: Agent, After: &e.Next}, "y\nz\n")
	for _, r := range []Request{{Source: "../x"}, {Source: Agent, Lines: -1}, {Source: Agent, Lines: maxLines + 1}} {
		_, err := ReadExcerpt(cfg, r)
		require.Error(t, err, r)
	}
}

func TestServerAccountCannotRedirectRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	cfg := enterNodeDir(t)
	as, err := osuser.LookupName(cfg.PostgreSQL.User)
	failOn(t, err, os.WriteFile("key", []byte("secret\n"), 0o600), os.Chown(".", int(as.UID), int(as.GID)))
	expectDenied := func(source Source) {
		t.Helper()
		for _, after := range []*Cursor{nil, {}} {
			e, err := ReadExcerpt(cfg, Request{Source: source, Lines: 1, After: after})
			if !errors.Is(err, fs.ErrPermission) {
				t.Errorf("%s: got %q, %v", source, e.Text, err)
			}
		}
	}
	appendText(t, "current_logfiles", "stderr key\n")
	expectDenied(PostgreSQL)
	failOn(t, os.Remove("current_logfiles"), os.Symlink("key", "stderr"), os.Symlink("key", agentFileName))
	expectDenied(PostgreSQL)
	expectDenied(Agent)
}
