package pgmanager

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestCrashInExclusiveBackup(t *testing.T) {
	p := primary(t)
	if p.Tools().Version.Major() > 14 {
		t.Skip("only PostgreSQL 14 has exclusive backups: name it in MATRIARCH_PG_BIN")
	}
	p.sql("SELECT pg_start_backup('nightly', true)")
	p.sql("CREATE TABLE public.meanwhile AS SELECT 1")
	p.end(syscall.SIGKILL)
	p.start()
	p.promote()
	p.sql("INSERT INTO public.meanwhile VALUES (2)")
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
		n := newNode(t)
		label := filepath.Join(n.cfg.DataDir, "backup_label")
		n.must(n.makeConfiguredDir(n.cfg.DataDir, 0o700))
		n.must(n.os.Do(func() error { return os.WriteFile(label, []byte("BACKUP METHOD: "+tc.method+"\n"), 0o600) }))
		n.must(n.replace(filepath.Join(n.cfg.DataDir, "PG_VERSION"), nil, 0o600))
		started := time.Now()
		if tc.copied {
			started = started.Add(-time.Hour)
		}
		if tc.died {
			n.must(n.replace(filepath.Join(n.cfg.DataDir, "postmaster.pid"), fmt.Appendf(nil, "999999\n%s\n%d\n", n.cfg.DataDir, started.Unix()), 0o600))
		}
		if tc.restored {
			n.must(os.Chtimes(label, time.Time{}, time.Now().Add(-time.Hour)))
		}
		n.must(n.cancelExclusiveBackup())
		if n.exists(label) != tc.stays || n.exists(label+".old") == tc.stays {
			t.Errorf("%s: the label stays: %t", name, n.exists(label))
		}
	}
}
