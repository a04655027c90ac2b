package container

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

var discardLog = slog.New(slog.DiscardHandler)

func TestVolumeWithoutIdentityMustHaveNoData(t *testing.T) {
	for file, isAccepted := range map[string]bool{
		"lost+found/1": true, ".snapshot/1": true, "node/join.json": true, "node/secrets/superuser": true,
		"PG_VERSION": false, "node/pgdata/PG_VERSION": false, "node/raft/raft.db": false, "node/identity.json": false,
	} {
		v := Volume(t.TempDir())
		writeFile(t, v.path(file), "")
		if err := v.checkContents(Environment{Name: "a"}); (err == nil) != isAccepted {
			t.Errorf("%s: got %v", file, err)
		}
	}
}

func TestVolumeHasOneUser(t *testing.T) {
	v := Volume(t.TempDir())
	first, err := v.lock(t.Context(), discardLog)
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), retryInterval/10)
	defer cancel()
	_, err = v.lock(ctx, discardLog)
	require.Error(t, err, "the volume was locked twice")
	first.Close()
	second, err := v.lock(t.Context(), discardLog)
	must(t, err)
	second.Close()
}

func TestRestorePermissions(t *testing.T) {
	v := Volume(t.TempDir())
	must(t, v.restorePermissions())
	writeFile(t, v.path("node/pgdata/key"), "")
	writeFile(t, v.path("outside"), "")
	must(t, os.Symlink(v.path("outside"), v.path("node/link")))
	must(t, exec.Command("chmod", "-R", "g+rwX", string(v)).Run())
	must(t, v.restorePermissions())
	for name, want := range map[string]os.FileMode{"node/pgdata": 0o700, "node/pgdata/key": 0o600, "outside": 0o660} {
		info, err := os.Stat(v.path(name))
		must(t, err)
		if info.Mode().Perm() != want {
			t.Errorf("%s has mode %s, want %s", name, info.Mode(), want)
		}
	}
}
