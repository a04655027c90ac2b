package pgmanager

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func skipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root has more rights than PostgreSQL's account")
	}
}

func TestRootCreatesNoLogDirectory(t *testing.T) {
	skipUnlessRoot(t)
	n := newNode(t)
	n.must(n.makeRunDirs())
	for _, tc := range []struct {
		value, path string
		created     bool
	}{
		{filepath.Join(n.dir, "unit", "x.service.d"), "unit", false},
		{filepath.Join(n.cfg.RunDir, "given.json"), "run/given.json", false},
		{"../../escaped", "escaped", false},
		{"pg_log/2026", "log/log/pg_log/2026", true},
	} {
		n.cfg.Parameters = map[string]string{"logging_collector": "on", "log_directory": tc.value}
		disabled := len(n.withoutCollector()) > 0
		_, err := os.Lstat(filepath.Join(n.dir, tc.path))
		if (err == nil) != tc.created || disabled == tc.created {
			t.Errorf("log_directory=%s: %v; collector disabled: %v", tc.value, err, disabled)
		}
	}
}

// The adopted socket directory goes into the node's file, and root would recreate it for PostgreSQL after a reboot.
func TestAdoptionKeepsOnlyWritableSocketDirectory(t *testing.T) {
	skipUnlessRoot(t)
	n := users(t)
	dropIn, link := filepath.Join(n.dir, "x.service.d"), filepath.Join(n.cfg.DataDir, "link")
	rootLink := filepath.Join(n.dir, "root-link")
	n.must(errors.Join(os.Mkdir(dropIn, 0o755), os.Symlink(n.cfg.SocketDir, rootLink)))
	n.must(n.os.Do(func() error { return os.Symlink(n.cfg.SocketDir, link) }))
	dangling := filepath.Join(n.cfg.DataDir, "dangling")
	n.must(n.os.Do(func() error { return os.Symlink("missing/../link", dangling) }))
	n.edit("postgresql.conf", func(old string) string { return old + "unix_socket_directories = '" + dropIn + "'\n" })
	stopped, err := n.AdoptCheck(n.ctx())
	notes := strings.Join(stopped.Notes, "\n")
	if err != nil || stopped.SocketDir != "" || !strings.Contains(notes, "permission denied") {
		t.Errorf("a stopped server's socket directory is %q: %v, %q", stopped.SocketDir, err, stopped.Notes)
	}
	for dir, want := range map[string]string{
		dropIn: "", dropIn + "," + n.cfg.SocketDir: "", "/proc/1/root" + n.cfg.SocketDir: "", dangling: "",
		link: n.cfg.SocketDir, rootLink: rootLink, n.cfg.SocketDir: n.cfg.SocketDir,
	} {
		pidFile := "4242\n" + n.cfg.DataDir + "\n1\n5432\n" + dir + "\n*\n1 1\nready\n"
		n.must(n.replace(filepath.Join(n.cfg.DataDir, "postmaster.pid"), []byte(pidFile), 0o600))
		var a Adoption
		if err := n.findSocket(&a); a.SocketDir != want || (err != nil) != (want == "") {
			t.Errorf("postmaster.pid names %s: the socket directory is %q, want %q: %v", dir, a.SocketDir, want, err)
		}
	}
}

func TestAdoptionKeepsNoKeyOfThirdAccount(t *testing.T) {
	skipUnlessRoot(t)
	n := newNode(t)
	home := filepath.Join(n.dir, "home")
	key := filepath.Join(home, "key.pem")
	n.must(errors.Join(os.Mkdir(home, 0o755), os.WriteFile(key, nil, 0o644)))
	settings := map[string]string{"ssl": "on", "ssl_cert_file": key, "ssl_key_file": key}
	for owner, wantKept := range map[int]bool{0: true, int(n.os.UID): true, 4711: false} {
		n.must(os.Chown(home, owner, 0))
		if files, notes := n.ownTLS(settings); (files.KeyFile != "") != wantKept {
			t.Errorf("in a directory of uid %d: %+v, %v", owner, files, notes)
		}
	}
}

// A program in the session of bootstrap could type commands into root's terminal.
func TestProgramsRunInOwnSession(t *testing.T) {
	n := newNode(t)
	script := `read -r pid _ _ _ _ session _ </proc/$$/stat; echo "$pid $session"`
	out, err := n.RunProgram(n.ctx(), []string{"/bin/sh", "-c", script}, nil, func(string) {})
	if ids := strings.Fields(string(out)); err != nil || len(ids) != 2 || ids[0] != ids[1] {
		t.Errorf("process and session are %q: %v", out, err)
	}
}
