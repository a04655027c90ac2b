package cli

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v2"

	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport"
)

// allCommands returns every command and subcommand by its full name, such as "slots drop".
func allCommands() map[string]*cli.Command {
	all := map[string]*cli.Command{}
	var walk func(parent string, commands []*cli.Command)
	walk = func(parent string, commands []*cli.Command) {
		for _, c := range commands {
			all[parent+c.Name] = c
			walk(parent+c.Name+" ", c.Subcommands)
		}
	}
	walk("", newApp(&cmdutil.Factory{}).Commands)
	return all
}

func TestEveryCommandHasTheFlagsOfItsEffect(t *testing.T) {
	for name, c := range allCommands() {
		hasFlag := func(flag string) bool {
			return slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), flag) })
		}
		effect := effectOf(name)
		if effect == 0 && len(c.Subcommands) == 0 {
			t.Errorf("%s is not classified: add it to the Effects of its package", name)
		}
		if hasFlag("yes") != (effect >= cmdutil.Changing) || hasFlag("dry-run") != (effect >= cmdutil.Disruptive) {
			t.Errorf("%s has effect %d, --yes %v, --dry-run %v", name, effect, hasFlag("yes"), hasFlag("dry-run"))
		}
	}
}

func TestCommandsThatWriteFilesAcceptYes(t *testing.T) {
	for _, name := range []string{"snapshot save", "support-bundle"} {
		if effectOf(name) != cmdutil.Changing {
			t.Errorf("%s has effect %d", name, effectOf(name))
		}
	}
}

func TestUsageOfGroupFlagNamesTheGroup(t *testing.T) {
	for name, c := range allCommands() {
		for _, flag := range c.Flags {
			f, ok := flag.(*cli.IntFlag)
			if !ok || !slices.Equal(f.Names(), []string{"group", "g"}) {
				continue
			}
			if !strings.Contains(f.Usage, "group `G`") && !strings.Contains(f.Usage, "`GROUP`") {
				t.Errorf("%s: the usage of --group is %q", name, f.Usage)
			}
		}
	}
}

func TestHelpListsEveryPublicCommandOnce(t *testing.T) {
	help := clitest.Invoke(t, clitest.NewFake(), "", "--help").Out
	for _, c := range newApp(&cmdutil.Factory{}).Commands {
		want := 1
		if effectOf(c.Name) == cmdutil.Internal {
			want = 0
		}
		if got := strings.Count(help, "\n     "+c.Name+" "); got != want {
			t.Errorf("the help lists %s %d times, want %d: see helpSections", c.Name, got, want)
		}
	}
}

// newDryRunFake returns a cluster in which every command of TestDryRunChangesNothing has something to change.
func newDryRunFake() *clitest.Fake {
	f := clitest.BackedUp()
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		return []citusops.Answer{{Database: "app"}}, nil
	}
	f.EditGroup(1, func(g *fsm.Group) { g.Slots = []fsm.Slot{clitest.CDCSlot} })
	s := f.Leader.State
	s.Users = map[string]fsm.User{"anna": {Name: "anna", Role: fsm.Viewer}}
	s.Tokens = map[string]fsm.Token{"abc": {ID: "abc", Uses: 1}}
	s.Cluster.Settings.PostgresTLS = fsm.DefaultSettings().PostgresTLS
	return f
}

func TestDryRunChangesNothing(t *testing.T) {
	// These commands need files or a special state, and have their dry runs tested elsewhere.
	covered := []string{
		"bootstrap", "config apply", "config edit", "config import", "config rollback", "context remove",
		"demo down", "demo kill", "demo stop", "recover", "reset-raft", "restore", "snapshot restore", "uninstall",
		"takeover begin", "takeover finish", "takeover undo",
	}
	inMaintenance := func(f *clitest.Fake) {
		f.EditGroup(1, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{At: viewtest.Now} })
	}
	scheduled := func(kind fsm.OperationKind) func(*clitest.Fake) {
		return func(f *clitest.Fake) {
			f.EditGroup(1, func(g *fsm.Group) {
				g.Scheduled = &fsm.Operation{ID: "op", Kind: kind, Due: viewtest.Now.Add(time.Hour)}
			})
		}
	}
	for _, c := range []struct {
		command, args, want string
		prepare             func(*clitest.Fake)
	}{
		{"ca rotate", "", "all tokens are revoked", nil},
		{"citus drain", "1", "The shards of group 1 move", nil},
		{"citus drain", "1 --undo", "are placed on group 1 again", nil},
		{"citus rebalance", "", "app", nil},
		{"citus rebalance", "--stop", "no shards are moving", nil},
		{"citus remove-group", "1", "Citus metadata", nil},
		{"config set", "-p work_mem=8MB", "nothing was changed", nil},
		{"config set", "ttl=1m", "ttl=1m", nil},
		{"config set", "--group 1 mode=off", "mode=off", nil},
		{"config try", "-p work_mem=8MB --node work1-1", "nothing was changed", nil},
		{"failover", "--group 1", "work1-1", nil},
		{"leave", "", "coord-2", nil},
		{"maintenance begin", "--group 1", "work1-2", nil},
		{"maintenance end", "--group 1", "Not checked: whether commits would be lost", inMaintenance},
		{"password rotate", "", "passwords", nil},
		{"reinit", "work1-1", "work1-1", nil},
		{"reinit", "work1-1", "Not checked: whether the node has enough disk space", nil},
		{"reload", "", "coord-3", nil},
		{"remove", "coord-3", "coord-3", nil},
		{"restart", "--group 1", "work1-1", nil},
		{"restart", "--group 1 --cancel", "The restart is cancelled", scheduled(fsm.Restart)},
		{"slots drop", "cdc", "cdc is dropped", nil},
		{"slots reset", "cdc", "cdc is created again", nil},
		{"switchover", "--group 1 --candidate work1-1", "work1-1", nil},
		{"switchover", "--group 1 --cancel", "is cancelled", scheduled(fsm.Switchover)},
		{"token revoke", "abc", "abc is revoked", nil},
		{"transfer-leader", "", "becomes the Raft leader", nil},
		{"upgrade postgres", "--abort", "The upgrade is aborted", func(f *clitest.Fake) {
			f.Leader.State.Cluster.Upgrade = fsm.MajorUpgrade{ID: "u", Phase: fsm.UpgradePreparing}
		}},
		{"upgrade citus", "", "restart standby work1-1", func(f *clitest.Fake) {
			f.Citus = map[fsm.NodeID]upgrade.Installation{
				viewtest.Work1: {CitusVersions: fsm.CitusVersions{Library: "13.2.2", Package: "14.0-1"}},
			}
		}},
		{"site failover", "", "If site main is only cut off", nil},
		{"site resume", "", "they are lost", func(f *clitest.Fake) { f.Leader.State.Cluster.Sites.Unconfirmed = true }},
		{"site switchover", "--to main", "becomes the active site", func(f *clitest.Fake) {
			f.Leader.State.Cluster.Sites.Moving = true
		}},
		{"upgrade finish", "", "", nil},
		{"user remove", "anna", "anna loses access", nil},
	} {
		covered = append(covered, c.command)
		f := newDryRunFake()
		if c.prepare != nil {
			c.prepare(f)
		}
		line := c.command + " " + c.args + " --dry-run --yes"
		got := clitest.Invoke(t, f, "", strings.Fields(line)...)
		if got.Code != 0 || !strings.Contains(got.Out+got.Err, c.want) {
			t.Errorf("%s: want %q, got %+v", line, c.want, got)
		}
		if len(f.Submitted)+len(f.Actions)+len(f.CitusWrites)+len(f.BackupCalls) > 0 {
			t.Errorf("%s changed something: %v %v %v %v", line, f.Submitted, f.Actions, f.CitusWrites, f.BackupCalls)
		}
	}
	for name := range allCommands() {
		if effectOf(name) >= cmdutil.Disruptive && !slices.Contains(covered, name) {
			t.Errorf("the dry run of %s has no test", name)
		}
	}
}

func TestDryRunReportsRefusals(t *testing.T) {
	for line, want := range map[string]string{
		"citus drain 1":             "matriarch: could not drain group 1",
		"citus remove-group 1":      "matriarch: citus remove-group: could not drain",
		"maintenance end --group 1": "maintenance end",
		"remove work1-2":            "remove refused",
		"token revoke xyz":          "token revoke refused",
		"user remove bob":           "user remove refused",
	} {
		f := newDryRunFake()
		f.OnCitus = func(_ fsm.NodeID, _ string, r citusops.Request) ([]citusops.Answer, error) {
			if r.DryRunOf == "" {
				t.Errorf("%s: the request is not a dry run: %+v", line, r)
			}
			return nil, errors.New("could not drain group 1")
		}
		got := clitest.Invoke(t, f, "", strings.Fields(line+" --dry-run")...)
		require.Equal(t, 1, got.Code, "%s: %+v", line, got)
		require.Contains(t, got.Err, want, line)
		require.NotContains(t, got.Out, "Dry run", line)
	}
}

func TestDryRunMakesTheChecksOfTheRealRun(t *testing.T) {
	asViewer := func(f *clitest.Fake) {
		f.PermissionErr = &transport.Error{
			Code: transport.CodeRefused, Message: "permission denied: this command requires the operator role",
			Detail: "cancel an operation",
		}
	}
	standbyDown := func(f *clitest.Fake) { delete(f.Nodes, viewtest.Work1) }
	stuckFailover := func(f *clitest.Fake) {
		f.EditGroup(1, func(g *fsm.Group) { g.Lease, g.Op = fsm.Lease{}, &fsm.Operation{ID: "op", Kind: fsm.Failover} })
	}
	for _, c := range []struct {
		line    string
		prepare func(*clitest.Fake)
		code    int
		want    string
	}{
		{"restart --group 1", standbyDown, 1, "work1-1: connection refused"},
		{"reinit work1-1", standbyDown, 1, "work1-1: connection refused"},
		{"reload", asViewer, 1, "requires the operator role\n"},
		{"transfer-leader", asViewer, 1, "requires the operator role\n"},
		{"reinit work1-1", asViewer, 1, "requires the operator role\n"},
		{"failover --group 1 --candidate work1-1", stuckFailover, 0, "Dry run"},
		{"failover --group 1 --candidate work1-1 --trust", stuckFailover, 1, "--trust requires"},
		{"config set backup=/bin/tool", func(*clitest.Fake) {}, 0, "Dry run"},
		{"config set backup=/bin/tool", func(f *clitest.Fake) { f.BackupErr = errors.New("no tool") }, 1, "no tool"},
		{"config set --group 1 strict=true synchronous_node_count=3", func(*clitest.Fake) {}, 1, "standby"},
		{"maintenance end --group 1", func(f *clitest.Fake) {
			f.EditGroup(1, func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{At: viewtest.Now} })
			f.WALSummary = &decide.WALSummary{SystemID: "another"}
		}, 1, "maintenance end refused: nothing was changed"},
		{"restart --group 1 --cancel", func(f *clitest.Fake) {
			f.EditGroup(1, func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "op", Kind: fsm.Switchover} })
		}, 1, "'matriarch switchover --group 1 --cancel'"},
	} {
		f := newDryRunFake()
		c.prepare(f)
		got := clitest.Invoke(t, f, "", strings.Fields(c.line+" --dry-run")...)
		if got.Code != c.code || !strings.Contains(got.Out+got.Err, c.want) {
			t.Errorf("%s: want exit code %d and %q, got %+v", c.line, c.code, c.want, got)
		}
		if len(f.Submitted)+len(f.Actions) > 0 || strings.Contains(strings.Join(f.BackupCalls, " "), "prepare") {
			t.Errorf("%s changed something: %v %v %v", c.line, f.Submitted, f.Actions, f.BackupCalls)
		}
	}
}

func TestDurationFlagsAcceptDays(t *testing.T) {
	f := clitest.NewFake()
	got := clitest.Invoke(t, f, "", "token", "create", "--ttl", "7d")
	if got.Code != 0 || !f.Submitted[0].(fsm.TokenPut).Token.Expires.Equal(viewtest.Now.Add(7*24*time.Hour)) {
		t.Errorf("%+v, submitted %+v", got, f.Submitted)
	}
}

func TestDemoDryRunKeepsTheDemo(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, ".matriarch-demo"), nil, 0o600))
	for _, line := range []string{"demo down", "demo stop coord-1", "demo kill coord-1"} {
		got := clitest.Invoke(t, clitest.NewFake(), "", append(strings.Fields(line), "--dry-run", "--dir", dir)...)
		_, err := os.Stat(dir)
		require.NoError(t, err, line)
		require.Zero(t, got.Code, "%s: %+v", line, got)
		require.Contains(t, got.Out, "Dry run", line)
	}
}

func TestCommandsThatReplaceLocalStateRefuseAContext(t *testing.T) {
	for _, command := range []string{"recover", "reset-raft", "snapshot restore FILE", "uninstall"} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields("--context prod "+command)...)
		if got.Code != 2 || !strings.Contains(got.Err, "--context cannot be used") {
			t.Errorf("%s: %+v", command, got)
		}
	}
}
