package rebuild_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
	"matriarch/test/harness/pgtest"
)

// TestCloneMethods: data that may be the only copy of a write stays, whatever fails; the source is told the rate limit.
func TestCloneMethods(t *testing.T) {
	p := pgtest.Primary(t, func(c *host.Config) { c.Parameters["log_replication_commands"] = "on" })
	s, other := pgtest.Clone(t, p, pgtest.Epoch(1)), pgtest.Clone(t, p, pgtest.Epoch(1))
	s.End(syscall.SIGINT)
	whole := func() {
		t.Helper()
		if l, err := s.State.Read(); err != nil || l.IsBroken() || !s.Host.HasData() {
			t.Fatalf("the old data is of no use any more: %+v: %v", l.Unfinished, err)
		}
	}
	up := rebuild.Source{Upstream: p.Upstream(s, pgtest.Epoch(1))}
	up.Method.Backup = &rebuild.CloneBackup{StallTimeout: 100 * time.Millisecond, Archived: func() (fsm.Archived, error) { return fsm.Archived{}, nil }}
	for says, unpack := range map[string]func(ctx context.Context, dir, _ string, _ map[string]string) error{
		"no progress": func(ctx context.Context, _, _ string, _ map[string]string) error {
			<-ctx.Done()
			return context.Cause(ctx)
		},
		"which another server may use": func(_ context.Context, dir, _ string, _ map[string]string) error {
			return os.Symlink(filepath.Join(p.Host.DataDir, host.WALDirName), filepath.Join(dir, host.WALDirName))
		},
	} {
		up.Method.Backup.Spec = rebuild.RestoreSpec{Unpack: unpack, Tablespaces: map[string]string{}}
		pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), up, true, nil), rebuild.ErrFromBackup.Error(), says)
		whole()
	}

	up.Method = rebuild.CloneMethod{DeletePolicy: datadir.DeleteFirst, MaxRate: 500 << 20}
	pgtest.Contains(t, s.Cloner.Clone(s.Ctx(), up, false, nil), "writes that are missing on the primary")
	whole()

	receiver := pgtest.Value[int](other, "SELECT pid FROM pg_stat_wal_receiver")
	p.SQL("ALTER SYSTEM SET wal_sender_timeout = 0")
	p.SQL("SELECT pg_reload_conf()")
	other.Must(syscall.Kill(receiver, syscall.SIGSTOP))
	defer syscall.Kill(receiver, syscall.SIGCONT)
	p.SQL("CHECKPOINT")
	cloned := make(chan error, 1)
	go func() { cloned <- s.Cloner.Clone(s.Ctx(), up, true, nil) }()
	asked := map[string]bool{}
	p.Eventually("is asked again and again for the other standby", func(pgmanager.Observation) bool {
		asked[pgtest.Value[string](p, "SELECT coalesce(max(query_start)::text, '') FROM pg_stat_activity WHERE query LIKE 'SELECT coalesce(bool_or(coalesce(flush_lsn%'")] = true
		return len(asked) > 4
	})
	whole()
	other.Must(syscall.Kill(receiver, syscall.SIGCONT))
	s.Must(<-cloned)
	s.Follow(p, pgtest.Epoch(1))
	if aside := s.Data.ListSetAsidePaths(); len(aside) > 0 {
		t.Errorf("a second copy is there: %v", aside)
	}
	if log, err := os.ReadFile(p.Host.ServerLogFile); !strings.Contains(string(log), "MAX_RATE 512000") {
		t.Errorf("the source was told no rate: %v", err)
	}
}

func TestSourceCheckDoesNotWaitForArchive(t *testing.T) {
	p := pgtest.Primary(t)
	restartWith(p, "archive_mode = on", "archive_command = 'false'")
	if mode := pgtest.Value[string](p, "SHOW archive_mode"); mode == "off" {
		t.Fatal("the source does not archive")
	}
	p.Must(rebuild.CheckSourceReadable(p.Cloner, p.Ctx(), rebuild.Source{Upstream: p.Upstream(p, pgtest.Epoch(1))}, rebuild.SourceInfo{}))
}
