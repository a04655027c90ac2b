package host_test

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func TestLocalState(t *testing.T) {
	n := pgtest.NewNode(t)
	n.Must(n.State.Promise(pgtest.Epoch(3)))
	n.Must(n.State.Promise(pgtest.Epoch(3)))
	require.ErrorIs(t, n.State.Promise(pgtest.Epoch(2)), host.ErrPromised, "promising a lower epoch")
	n.Must(n.State.Promise(fsm.Epoch{Inc: 2, N: 1}))
	n.Must(n.State.SetLineage(map[fsm.Timeline]fsm.Epoch{4: pgtest.Epoch(3)}))
	l, err := n.State.Read()
	n.Must(err)
	l.Revision = ""
	want := host.LocalState{Promise: fsm.Epoch{Inc: 2, N: 1}, Lineage: map[fsm.Timeline]fsm.Epoch{4: pgtest.Epoch(3)}}
	if diff := cmp.Diff(want, l); diff != "" {
		t.Fatal(diff)
	}
	n.Must(os.WriteFile(n.State.Path(), []byte("{"), 0o600))
	pgtest.Contains(t, n.State.Promise(pgtest.Epoch(9)), "local.json", "restore")
}

// TestRunDirBelongsToRoot checks that PostgreSQL's account can read its settings, but cannot change the files that the
// agent reads back.
func TestRunDirBelongsToRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing a directory's owner needs root")
	}
	n := pgtest.NewNode(t)
	n.Must(n.State.Promise(pgtest.Epoch(7)))
	_, err := n.Applier.Apply(settings.Desired{SyncNames: "ANY 1 (x)"})
	n.Must(err)
	m, err := pgmanager.New(n.Host.Config, slog.New(slog.DiscardHandler))
	n.Must(err)
	l, err := m.State.Read()
	require.NoError(t, err, "the saved state is lost")
	require.Equal(t, pgtest.Epoch(7), l.Promise, "the saved state is lost: %+v", l)
	require.Equal(t, "ANY 1 (x)", m.Settings.LastApplied()["synchronous_standby_names"], "the saved state is lost")
	for _, path := range []string{
		n.Host.RunDir, n.Host.PassDir(), host.TlsDir(n.Host.Config), n.State.Path(), n.Host.ManagedFile(),
		n.Host.HBAFile(),
	} {
		if uid, err := osuser.ControllingUID(path); uid != 0 || err != nil {
			t.Errorf("%s can be changed by uid %d: %v", path, uid, err)
		}
	}
	err = m.Host.Account.Do(func() error { _, err := os.ReadFile(m.Host.ManagedFile()); return err })
	n.Must(err)

	link, target := n.Host.SetAsideWALDir(), t.TempDir()
	err = m.Host.Account.Do(func() error { return os.Symlink(target, link) })
	require.ErrorIs(t, err, fs.ErrPermission, "PostgreSQL's account creates a link in the run directory")

	// The account could have planted a link in a run directory that it owns, so root refuses such a directory.
	uid, gid := int(m.Host.Account.UID), int(m.Host.Account.GID)
	n.Must(errors.Join(os.Symlink(target, link), os.Lchown(link, uid, gid), os.Chown(n.Host.RunDir, uid, gid)))
	_, err = pgmanager.New(n.Host.Config, slog.New(slog.DiscardHandler))
	require.ErrorContains(t, err, "unsafe for root to trust its files", "a run directory of PostgreSQL's account")

	// After an operator has given the directory to root, the link still does not count as a directory.
	n.Must(errors.Join(os.Chown(n.Host.RunDir, 0, 0), os.Lchown(link, 0, 0)))
	require.ErrorIs(t, m.Host.MakeRunDir(link), fs.ErrExist, "a link in the place of a directory")
}

// TestFailedUpdateLeavesTheCachedStateUnchanged checks that no caller shares memory with the cached state.
func TestFailedUpdateLeavesTheCachedStateUnchanged(t *testing.T) {
	n := pgtest.NewNode(t)
	create := func() host.LocalState {
		lineage := func() map[fsm.Timeline]fsm.Epoch { return map[fsm.Timeline]fsm.Epoch{1: pgtest.Epoch(1)} }
		return host.LocalState{
			Lineage: lineage(), IncompleteDirs: []string{"a"}, ReadySlots: &host.ReadySlots{Names: []string{"a"}},
			Unfinished: &host.Unfinished{
				ExternalLocations: map[string]string{"pg_wal": "a"},
				Swap:              &host.Swap{Lineage: lineage(), Note: host.SetAsideNote{Lineage: lineage()}},
			},
		}
	}
	n.Must(n.State.Update(func(l *host.LocalState) error { *l = create(); return nil }))
	_ = n.State.Update(func(l *host.LocalState) error {
		u := l.Unfinished
		l.IncompleteDirs[0], l.ReadySlots.Names[0], u.Kind, u.Swap.From = "b", "b", "b", "b"
		clear(l.Lineage)
		clear(u.ExternalLocations)
		clear(u.Swap.Lineage)
		clear(u.Swap.Note.Lineage)
		return fs.ErrInvalid
	})
	got, err := n.State.Read()
	n.Must(err)
	got.Revision = ""
	if diff := cmp.Diff(create(), got); diff != "" {
		t.Error(diff)
	}
}
