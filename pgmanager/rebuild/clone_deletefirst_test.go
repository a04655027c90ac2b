package rebuild_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestCloneMethods checks that data which may hold the only copy of a write survives every failure of a clone. It also
// checks that the rate limit reaches the source.
func TestCloneMethods(t *testing.T) {
	full.Only(t)
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["log_replication_commands"] = "on" })
	s, other := pgtest.Clone(t, p, pgtest.Epoch(1)), pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Stop(syscall.SIGINT)
	requireOldDataIntact := func() {
		t.Helper()
		l, err := s.State.Read()
		require.NoError(t, err, "the old data is no longer usable: %+v", l.Unfinished)
		require.False(t, l.IsBroken(), l.Unfinished)
		require.True(t, s.Host.HasData(), l.Unfinished)
	}
	up := rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}
	up.Method.Backup = &rebuild.CloneBackup{
		StallTimeout: 100 * time.Millisecond,
		Archived:     func() (fsm.Archived, error) { return fsm.Archived{}, nil },
	}
	for wantError, unpack := range map[string]func(ctx context.Context, dir, _ string, _ map[string]string) error{
		"no progress": func(ctx context.Context, _, _ string, _ map[string]string) error {
			<-ctx.Done()
			return context.Cause(ctx)
		},
		"which another server may use": func(_ context.Context, dir, _ string, _ map[string]string) error {
			return os.Symlink(filepath.Join(p.Host.DataDir, host.WALDirName), filepath.Join(dir, host.WALDirName))
		},
	} {
		up.Method.Backup.Spec = rebuild.RestoreSpec{Unpack: unpack, Tablespaces: map[string]string{}}
		pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), up, true, nil), rebuild.ErrFromBackup.Error(), wantError)
		requireOldDataIntact()
	}

	up.Method = rebuild.CloneMethod{DeletePolicy: datadir.DeleteFirst, MaxRate: 500 << 20}
	pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), up, false, nil), "writes that are missing on the primary")
	requireOldDataIntact()

	refused := up
	refused.Method.BeforeDelete = func(context.Context) error { return os.ErrPermission }
	require.ErrorIs(t, s.Cloner.Clone(s.Ctx(), refused, true, nil), os.ErrPermission)
	requireOldDataIntact()

	receiver := pgtest.Value[int](other, "SELECT pid FROM pg_stat_wal_receiver")
	p.SQL("ALTER SYSTEM SET wal_sender_timeout = 0")
	p.SQL("SELECT pg_reload_conf()")
	other.Must(syscall.Kill(receiver, syscall.SIGSTOP))
	defer syscall.Kill(receiver, syscall.SIGCONT)
	p.SQL("CHECKPOINT")
	cloned := make(chan error, 1)
	go func() { cloned <- s.Cloner.Clone(s.Ctx(), up, true, nil) }()
	polls := map[string]bool{}
	p.Eventually("is polled repeatedly for the other standby's position", func(pgmanager.Observation) bool {
		const lastPoll = "SELECT coalesce(max(query_start)::text, '') FROM pg_stat_activity " +
			"WHERE query LIKE 'SELECT coalesce(bool_or(coalesce(flush_lsn%'"
		polls[pgtest.Value[string](p, lastPoll)] = true
		return len(polls) > 4
	})
	requireOldDataIntact()
	other.Must(syscall.Kill(receiver, syscall.SIGCONT))
	s.Must(<-cloned)
	s.Follow(p, pgtest.Epoch(1))
	if aside := s.Data.ListSetAsidePaths(); len(aside) > 0 {
		t.Errorf("the old data directory was kept: %v", aside)
	}
	if log, err := os.ReadFile(p.Host.ServerLogFile); !strings.Contains(string(log), "MAX_RATE 512000") {
		t.Errorf("the source's log does not show the rate limit: %v", err)
	}
}

func TestSourceCheckDoesNotWaitForArchive(t *testing.T) {
	p := pgtest.Primary(t)
	restartWith(p, "archive_mode = on", "archive_command = 'false'")
	if mode := pgtest.Value[string](p, "SHOW archive_mode"); mode == "off" {
		t.Fatal("the source does not archive")
	}
	source := rebuild.Source{Upstream: p.Upstream(p, pgtest.Epoch(1))}
	p.Must(rebuild.CheckSourceReadable(p.Cloner, p.Ctx(), source, rebuild.SourceInfo{}))
}
