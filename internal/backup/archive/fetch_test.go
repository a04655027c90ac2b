package archive

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/backup"
)

// TestWALForARestore checks that the parent timeline's segment, trimmed at the fork, substitutes for a lost first
// segment of the next timeline. It also checks that a damaged file aborts the restore.
func TestWALForARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		// Node b was chosen as the primary, but was lost before its promotion.
		r.changeGroup(func(g *fsm.Group) { g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "b"}) })
		r.store.get = func(context.Context, string) error { return nil }
		ask := func(name string) int {
			return r.getForRestore(t.Context(), request{Operation: opRestore, Name: name, Path: "x"}).Code
		}
		if code := ask(name(1, 3)); code != 0 || r.pg.keptBytes != 100 {
			t.Errorf("code %d, %d bytes kept", code, r.pg.keptBytes)
		}
		r.changeGroup(archivedUpTo(2, 5))
		if code := ask(name(1, 3)); code != exitFailure {
			t.Errorf("after the next timeline's segment was archived: code %d", code)
		}
		r.store.get = func(context.Context, string) error { return errors.New("damaged") }
		if code := ask(name(2, 4)); code != exitAbort {
			t.Errorf("a damaged file: code %d", code)
		}
		r.store.get = func(ctx context.Context, _ string) error { <-ctx.Done(); return context.Cause(ctx) }
		if code := ask(name(2, 4)); code != exitAbort {
			t.Errorf("a repository that hangs: code %d", code)
		}
	})
}

// TestRestoreBeforeHistoryIsArchived checks that pg_wal substitutes only for a history file that awaits archiving.
func TestRestoreBeforeHistoryIsArchived(t *testing.T) {
	const history = "00000002.history"
	for _, c := range []struct {
		name     string
		self     fsm.NodeID
		archived fsm.Timeline
		local    []string
		test     *fsm.RestoreTest
		want     int
	}{
		{"the primary has the file", "a", 1, []string{history}, nil, 0},
		{"the primary has lost its data", "a", 1, nil, nil, exitFailure},
		{"another node may have a foreign file", "b", 1, []string{history}, nil, exitFailure},
		{"a restore test checks the archive", "a", 1, []string{history}, &fsm.RestoreTest{Node: "a"}, exitFailure},
		{"the archive has lost the file", "a", 2, []string{history}, nil, exitFailure},
	} {
		r := newFixture(t, c.self)
		r.pg.historyFiles = c.local
		r.store.get = func(context.Context, string) error { return backup.ErrMissing }
		r.changeGroup(archivedUpTo(c.archived, 3))
		r.changeGroup(func(g *fsm.Group) { g.Backups.RunningTest = c.test })
		got := r.getForRestore(t.Context(), request{Operation: opRestore, Name: history, Path: "x"})
		if got.Code != c.want {
			t.Errorf("%s: got %+v, want code %d", c.name, got, c.want)
		}
	}
}

func TestFetchErrorIsVisibleWhileFetchIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, "a")
		unreadable, attempts := errors.New("permission denied"), 0
		r.store.get = func(context.Context, string) error {
			attempts++
			if attempts == 1 {
				return unreadable
			}
			if err := r.FetchError(); !errors.Is(err, unreadable) {
				t.Errorf("FetchError() during the retry = %v, want %v", err, unreadable)
			}
			return nil
		}
		got := r.getForRestore(t.Context(), request{Operation: opRestore, Name: name(2, 4), Path: "x"})
		require.Zero(t, got.Code, got)
		require.Equal(t, 2, attempts)
		require.NoError(t, r.FetchError())
	})
}
