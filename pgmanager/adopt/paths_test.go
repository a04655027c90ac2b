package adopt_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/adopt"
	"matriarch/test/harness/pgtest"
)

// TestAdoptionKeepsOnlyWritableSocketDirectory checks that PostgreSQL's account cannot gain a directory. The socket
// directory goes into the configuration file, and root would recreate it for that account after a reboot.
func TestAdoptionKeepsOnlyWritableSocketDirectory(t *testing.T) {
	pgtest.SkipUnlessRoot(t)
	n := pgtest.NewForeignNode(t)
	dropIn, link := filepath.Join(n.Dir, "x.service.d"), filepath.Join(n.Host.DataDir, "link")
	rootLink := filepath.Join(n.Dir, "root-link")
	n.Must(errors.Join(os.Mkdir(dropIn, 0o755), os.Symlink(n.Host.SocketDir, rootLink)))
	n.Must(n.Host.Account.Do(func() error { return os.Symlink(n.Host.SocketDir, link) }))
	dangling := filepath.Join(n.Host.DataDir, "dangling")
	n.Must(n.Host.Account.Do(func() error { return os.Symlink("missing/../link", dangling) }))
	n.Edit("postgresql.conf", func(old string) string { return old + "unix_socket_directories = '" + dropIn + "'\n" })
	stopped, err := n.Adopter.Inspect(n.Ctx())
	notes := strings.Join(stopped.Notes, "\n")
	require.NoError(t, err, stopped.Notes)
	require.Empty(t, stopped.SocketDir, stopped.Notes)
	require.Contains(t, notes, "permission denied", stopped.Notes)
	relative, err := filepath.Rel(n.Host.DataDir, n.Host.SocketDir)
	n.Must(err)
	for dir, want := range map[string]string{
		dropIn: "", dropIn + "," + n.Host.SocketDir: "", "/proc/1/root" + n.Host.SocketDir: "", dangling: "",
		".": "", n.Host.DataDir + "/base": "", relative: n.Host.SocketDir,
		link: n.Host.SocketDir, rootLink: rootLink, n.Host.SocketDir: n.Host.SocketDir,
	} {
		pidFile := "4242\n" + n.Host.DataDir + "\n1\n5432\n" + dir + "\n*\n1 1\nready\n"
		n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, "postmaster.pid"), []byte(pidFile)))
		var a adopt.Adoption
		if err := adopt.FindSocket(n.Adopter, &a); a.SocketDir != want || (err != nil) != (want == "") {
			t.Errorf("postmaster.pid names %s: the socket directory is %q, want %q: %v", dir, a.SocketDir, want, err)
		}
	}
}

func TestAdoptionKeepsNoKeyOfThirdAccount(t *testing.T) {
	pgtest.SkipUnlessRoot(t)
	n := pgtest.NewNode(t)
	home := filepath.Join(n.Dir, "home")
	key := filepath.Join(home, "key.pem")
	n.Must(errors.Join(os.Mkdir(home, 0o755), os.WriteFile(key, nil, 0o644)))
	settings := map[string]string{"ssl": "on", "ssl_cert_file": key, "ssl_key_file": key}
	for owner, wantKept := range map[int]bool{0: true, int(n.Host.Account.UID): true, 4711: false} {
		n.Must(os.Chown(home, owner, 0))
		if files, err := adopt.FindTLSFiles(n.Adopter, settings); (files.KeyFile != "") != wantKept {
			t.Errorf("in a directory of uid %d: %+v, %v", owner, files, err)
		}
	}
}
