package config

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
)

func TestConfigSet(t *testing.T) {
	f := clitest.NewFake()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) { // The primaries create the databases.
		for id, st := range f.Nodes {
			self := *st.Self
			self.Databases, st.Self = r.(fsm.SettingsPut).Settings.Databases, &self
			f.Nodes[id] = st
		}
		return fsm.Result{OK: true}, nil
	}
	if got := clitest.Invoke(t, f, "", "config", "set", "ttl=8s", "databases=app,web"); got.Code != 0 {
		t.Fatal(got)
	}
	want := fsm.DefaultSettings()
	want.TTL, want.Databases = 8*time.Second, []string{"app", "web"}
	if diff := cmp.Diff(want, f.Submitted[0].(fsm.SettingsPut).Settings); diff != "" {
		t.Error(diff)
	}
}

func TestConfigSetGroup(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "config", "set", "--group", "1", "mode=on", "strict=true",
		"synchronous_node_count=2", "maximum_lag_on_syncnode=16MB", "early_failover=false")
	if got.Code != 0 {
		t.Fatal(got)
	}
	values := fsm.SettingValues{
		"mode":                    "on",
		"strict":                  "true",
		"synchronous_node_count":  "2",
		"maximum_lag_on_syncnode": "16MB",
		"early_failover":          "false",
	}
	want := fsm.GroupSet{Group: 1, Values: values, By: cmdutil.Operator()}
	if diff := cmp.Diff(want, f.Submitted[0].(fsm.GroupSet)); diff != "" {
		t.Error(diff)
	}
	for _, bad := range []string{
		"mode=sync", "strict=yes", "synchronous_node_count=0", "synchronous_node_count=x",
		"maximum_lag_on_syncnode=1XB", "ttl=5s", "mode",
	} {
		f := clitest.NewFake()
		got := clitest.Invoke(t, f, "", "config", "set", "--group", "1", bad)
		if got.Code == 0 || len(f.Submitted) != 0 {
			t.Errorf("%s: %+v", bad, got)
		}
	}
}

func TestGroupSettingRequiresGroupFlag(t *testing.T) {
	got := clitest.Invoke(t, clitest.NewFake(), "", "config", "set", "mode=off")
	require.Equal(t, 2, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, "mode=off is a per-group setting\nHINT:  select the group with --group")
}

// TestBackupToolIsCheckedFirst checks that a backup tool is not configured if one of the servers cannot use it.
func TestBackupToolIsCheckedFirst(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "config", "set", "backup=pgbackrest")
	require.Zero(t, got.Code, got)
	require.Len(t, f.Submitted, 1)
	require.Equal(t, fsm.PgBackRest, f.Submitted[0].(fsm.SettingsPut).Settings.Backups.Tool)
	slices.Sort(f.BackupCalls)
	want := []string{
		"coord-1 check", "coord-1 prepare", "coord-2 check", "coord-3 check", "work1-1 check", "work1-2 check",
		"work1-2 prepare",
	}
	if d := cmp.Diff(want, f.BackupCalls); d != "" {
		t.Errorf("calls (-want +got): %s", d)
	}
	f = clitest.NewFake()
	f.BackupErr = errors.New("pgbackrest is not installed")
	got = clitest.Invoke(t, f, "", "config", "set", "backup=pgbackrest")
	require.Equal(t, 1, got.Code, got)
	require.Contains(t, got.Err, "nothing was changed: pgbackrest is not installed")
	require.Empty(t, f.Submitted)
	if got := clitest.Invoke(t, f, "", "config", "set", "ttl=30s"); got.Code != 0 {
		t.Errorf("another setting: %+v", got)
	}
}

// TestSettingsAreSimulatedFirst checks that no repository is created for a change that the state machine would refuse.
func TestSettingsAreSimulatedFirst(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "config", "set", "backup=pgbackrest", "ttl=1s")
	require.NotZero(t, got.Code, got)
	require.Contains(t, got.Err, "ttl")
	require.LessOrEqual(t, len(f.BackupCalls)+len(f.Submitted), 0, "%+v: %+v", f.BackupCalls, f.Submitted)
}

func TestConfigSetExplainsInvalidArguments(t *testing.T) {
	for args, want := range map[string]string{
		"strict=yes":                    "invalid value for strict",
		"mode=of":                       "invalid value for mode",
		"synchronous_node_count=two":    "invalid value for synchronous_node_count",
		"strict=true ttl=30s --dry-run": "must be set in separate commands",
		"ttl=30s strict=true":           "must be set in separate commands",
		"--group 1 ttl=30s":             "omit --group",
		"work_mem=4MB":                  "use -p work_mem=4MB",
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("config set "+args)...)
		if got.Code != 2 || !strings.Contains(got.Err, want) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestModeOffWarnsOfDataLoss(t *testing.T) {
	for args, warns := range map[string]bool{"mode=off": true, "mode=off --dry-run": true, "mode=on": false} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("config set --yes --group 1 "+args)...)
		if got.Code != 0 || strings.Contains(got.Out, "can lose acknowledged commits") != warns {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestModeOffRequiresConfirmation(t *testing.T) {
	for _, c := range []struct {
		before       fsm.Mode
		args, answer string
		submitted    int
	}{
		{fsm.Quorum, "mode=off", "", 0},
		{fsm.Quorum, "mode=off", "no\n", 0},
		{fsm.Quorum, "mode=off", "yes\n", 1},
		{fsm.Quorum, "mode=off --yes", "", 1},
		{fsm.Quorum, "mode=on", "", 1},
		{fsm.Off, "mode=off", "", 1},
	} {
		f := clitest.NewFake()
		f.EditGroup(1, func(g *fsm.Group) { g.Mode = c.before })
		got := clitest.Invoke(t, f, c.answer, strings.Fields("config set --group 1 "+c.args)...)
		if len(f.Submitted) != c.submitted || (got.Code == 0) != (c.submitted == 1) {
			t.Errorf("%+v: got %+v, submitted %v", c, got, f.Submitted)
		}
	}
}

func TestShowIncludesGroupSettings(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) { g.Mode = fsm.On })
	f.EditGroup(1, func(g *fsm.Group) { g.Mode = fsm.Off })
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "config", "show").Out, "on (group 0), off (group 1)", "strict")
	clitest.WantPhrases(t, clitest.Invoke(t, f, "", "config", "show", "--output", "json").Out, `"mode": "off"`)
}
