package rebuild_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

var errUnpacked = errors.New("the test ends here")

// TestRestoreRemovesEarlierCopy checks that a restore removes the directories that a killed agent left behind. They
// would otherwise use disk space permanently.
func TestRestoreRemovesEarlierCopy(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	left := datadir.ManagedDirFor(h.Path("ts"), "16384", host.Timestamp(time.Unix(0, 0)))
	h.Must(h.Host.Account.Do(func() error { return os.Mkdir(left, 0o700) }))
	h.Must(h.State.Update(func(l *host.LocalState) error { l.IncompleteDirs = []string{left}; return nil }))
	err := h.Restorer.BuildCopy(t.Context(), rebuild.RestoreSpec{Size: 1 << 60})
	require.ErrorIs(t, err, datadir.ErrNoRoom, "the earlier copy still exists")
	require.False(t, h.Host.Exists(left))
}

// TestRestoreNeedsRoomForItsWAL reads the need from a refusal, because other tests change the disk's free space.
func TestRestoreNeedsRoomForItsWAL(t *testing.T) {
	const dataMB, headroomMB = 1 << 40, 64
	h := pgtest.NewFakeNode(t)
	for walMB, wantMB := range map[int64]int64{0: 0, 100: 100, 5000: 1024} {
		err := h.Restorer.BuildCopy(t.Context(), rebuild.RestoreSpec{Size: dataMB << 20, WALSize: walMB << 20})
		require.ErrorContains(t, err, fmt.Sprintf("needs %d MB", dataMB+headroomMB+wantMB))
	}
}

// TestRestoreOfOtherClusterAvoidsUsedTablespaces checks that a restore of another cluster writes nothing to a location
// where a server has a tablespace, unless the operator maps a tablespace there.
func TestRestoreOfOtherClusterAvoidsUsedTablespaces(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	used, free := h.Path("ts"), h.Path("ts/free")
	for _, tc := range []struct{ location, mapped, want string }{
		{used, "", ""},
		{used, free, free},
		{used, used, used},
		{free, "", free},
	} {
		h.Host.TablespaceMap = map[string]string{tc.location: tc.mapped}
		var got string
		p := rebuild.RestoreSpec{
			IsFromOtherCluster: true,
			Tablespaces:        map[string]string{"7": tc.location, "8": tc.location},
		}
		p.Unpack = func(_ context.Context, _, _ string, spaces map[string]string) error {
			got = filepath.Dir(spaces["7"])
			return errUnpacked
		}
		if err := h.Restorer.BuildCopy(t.Context(), p); got != tc.want {
			t.Errorf("%+v: unpacked into %q: %v", tc, got, err)
		} else if got == "" {
			pgtest.Contains(t, err, "--tablespace-map "+used+"=")
		}
	}
}

// TestRestoreWithOldSettings checks that the backup's ALTER SYSTEM settings neither delay a restore nor run commands.
// The backup's limits may also be lower than its WAL requires.
func TestRestoreWithOldSettings(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) { c.WALClient = "false" })
	old := p.Host.DataDir + ".old"
	copyTo := func(from, to string) error { return exec.CommandContext(t.Context(), "cp", "-aT", from, to).Run() }
	p.SQL("ALTER SYSTEM SET recovery_min_apply_delay = '1d'")
	p.SQL("ALTER SYSTEM SET recovery_end_command = 'touch ran'")
	p.Stop(syscall.SIGINT)
	p.Must(copyTo(p.Host.DataDir, old))
	p.Must(os.WriteFile(filepath.Join(p.Host.DataDir, host.AutoConfName), []byte("max_prepared_transactions = 5\n"),
		0o600))
	p.Start()
	p.Promote()
	p.SQL("BEGIN; CREATE TABLE public.t (); PREPARE TRANSACTION 'x'")
	p.SQL("COMMIT PREPARED 'x'")
	tl, end, err := p.Server.SwitchWAL(p.Ctx())
	p.Must(err)
	const size = 16 << 20
	incomplete := pgformat.SegmentName(tl, (end+size-1)/size*size, size) // An archive never has this segment.
	p.Must(p.Restorer.BuildCopy(p.Ctx(), rebuild.RestoreSpec{
		ID: "r", Timeline: tl,
		Unpack: func(_ context.Context, dir, _ string, _ map[string]string) error {
			return errors.Join(copyTo(old, dir),
				copyTo(filepath.Join(p.Host.DataDir, host.WALDirName), filepath.Join(dir, host.WALDirName)),
				os.RemoveAll(filepath.Join(dir, host.WALDirName, incomplete)))
		},
	}))
	fork, err := p.Restorer.ReadFork(p.Ctx())
	require.NoError(t, err)
	require.Equal(t, tl, fork.Parent, fork)
	require.False(t, p.Host.Exists(p.Host.DataDir+datadir.RestoreSuffix+"/ran"))
}
