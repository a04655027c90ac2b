package config

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/cli/clitest"
)

// TestBackupToolIsTriedFirst: a tool that one server cannot work with is refused before it is in force.
func TestBackupToolIsTriedFirst(t *testing.T) {
	f := clitest.NewFake()
	if got := clitest.Invoke(t, f, "", "config", "set", "backup=pgbackrest"); got.Code != 0 || len(f.Submitted) != 1 || f.Submitted[0].(fsm.SettingsPut).Settings.Backups.Tool != fsm.PgBackRest {
		t.Errorf("%+v, submitted %+v", got, f.Submitted)
	}
	slices.Sort(f.BackupCalls)
	want := []string{
		"coord-1 check", "coord-1 prepare", "coord-2 check", "coord-3 check", "work1-1 check", "work1-2 check",
		"work1-2 prepare",
	}
	if d := cmp.Diff(want, f.BackupCalls); d != "" {
		t.Errorf("asked: %s", d)
	}
	f = clitest.NewFake()
	f.BackupErr = errors.New("pgbackrest is not installed")
	if got := clitest.Invoke(t, f, "", "config", "set", "backup=pgbackrest"); got.Code != 1 || !strings.Contains(got.Err, "nothing was changed: pgbackrest is not installed") || len(f.Submitted) != 0 {
		t.Errorf("%+v, submitted %+v", got, f.Submitted)
	}
	if got := clitest.Invoke(t, f, "", "config", "set", "ttl=30s"); got.Code != 0 {
		t.Errorf("another setting: %+v", got)
	}
}
