package datadir_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"matriarch/test/harness/pgtest"
)

func TestCrashInExclusiveBackup(t *testing.T) {
	p := pgtest.Primary(t)
	if p.Host.Tools().Version.Major() > 14 {
		t.Skip("only PostgreSQL 14 has exclusive backups; select it with MATRIARCH_PG_BIN")
	}
	p.SQL("SELECT pg_start_backup('nightly', true)")
	p.SQL("CREATE TABLE public.meanwhile AS SELECT 1")
	p.Stop(syscall.SIGKILL)
	p.Start()
	p.Promote()
	p.SQL("INSERT INTO public.meanwhile VALUES (2)")
}

// TestRestoredBackupKeepsItsLabel checks that only the backup_label of a crashed exclusive backup is renamed. A
// restored backup that starts without its label is corrupt.
func TestRestoredBackupKeepsItsLabel(t *testing.T) {
	for name, tc := range map[string]struct {
		method                               string
		crashed, restored, copied, wantLabel bool
	}{
		"a crash in an exclusive backup":    {"pg_start_backup", true, false, false, false},
		"a restored backup":                 {"pg_start_backup", false, false, false, true},
		"a backup with postmaster.pid":      {"pg_start_backup", true, true, false, true},
		"a backup copied by cp -r":          {"pg_start_backup", true, false, true, true},
		"a clone that crashed at its start": {"streamed", true, false, false, true},
	} {
		n := pgtest.NewNode(t)
		label := filepath.Join(n.Host.DataDir, "backup_label")
		n.Must(n.Host.MakeConfiguredDir(n.Host.DataDir, 0o700))
		content := []byte("BACKUP METHOD: " + tc.method + "\n")
		n.Must(n.Host.Account.Do(func() error { return os.WriteFile(label, content, 0o600) }))
		n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, "PG_VERSION"), nil))
		started := time.Now()
		if tc.copied {
			started = started.Add(-time.Hour)
		}
		if tc.crashed {
			pidFile := fmt.Appendf(nil, "999999\n%s\n%d\n", n.Host.DataDir, started.Unix())
			n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, "postmaster.pid"), pidFile))
		}
		if tc.restored {
			n.Must(os.Chtimes(label, time.Time{}, time.Now().Add(-time.Hour)))
		}
		n.Must(n.Data.CancelExclusiveBackup())
		if n.Host.Exists(label) != tc.wantLabel || n.Host.Exists(label+".old") == tc.wantLabel {
			t.Errorf("%s: backup_label exists: %t", name, n.Host.Exists(label))
		}
	}
}
