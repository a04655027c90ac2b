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
	if p.Host.Tools.Version.Major() > 14 {
		t.Skip("only PostgreSQL 14 has exclusive backups: name it in MATRIARCH_PG_BIN")
	}
	p.SQL("SELECT pg_start_backup('nightly', true)")
	p.SQL("CREATE TABLE public.meanwhile AS SELECT 1")
	p.End(syscall.SIGKILL)
	p.Start()
	p.Promote()
	p.SQL("INSERT INTO public.meanwhile VALUES (2)")
}

// TestBackupLabelStays: a restored backup that starts without its label is corrupt.
func TestBackupLabelStays(t *testing.T) {
	for name, tc := range map[string]struct {
		method                        string
		died, restored, copied, stays bool
	}{
		"a crash in an exclusive backup":   {"pg_start_backup", true, false, false, false},
		"a restored one":                   {"pg_start_backup", false, false, false, true},
		"one restored with postmaster.pid": {"pg_start_backup", true, true, false, true},
		"one copied by cp -r":              {"pg_start_backup", true, false, true, true},
		"a clone whose first start died":   {"streamed", true, false, false, true},
	} {
		n := pgtest.NewNode(t)
		label := filepath.Join(n.Host.DataDir, "backup_label")
		n.Must(n.Host.MakeConfiguredDir(n.Host.DataDir, 0o700))
		n.Must(n.Host.Account.Do(func() error { return os.WriteFile(label, []byte("BACKUP METHOD: "+tc.method+"\n"), 0o600) }))
		n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, "PG_VERSION"), nil))
		started := time.Now()
		if tc.copied {
			started = started.Add(-time.Hour)
		}
		if tc.died {
			n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, "postmaster.pid"), fmt.Appendf(nil, "999999\n%s\n%d\n", n.Host.DataDir, started.Unix())))
		}
		if tc.restored {
			n.Must(os.Chtimes(label, time.Time{}, time.Now().Add(-time.Hour)))
		}
		n.Must(n.Data.CancelExclusiveBackup())
		if n.Host.Exists(label) != tc.stays || n.Host.Exists(label+".old") == tc.stays {
			t.Errorf("%s: the label stays: %t", name, n.Host.Exists(label))
		}
	}
}
