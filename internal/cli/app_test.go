package cli

import (
	"errors"
	"fmt"
	"go/scanner"
	"go/token"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/viewtest"
)

func TestGolden(t *testing.T) {
	silent := clitest.NewFake()
	delete(silent.Nodes, viewtest.Coord3)
	for name, c := range map[string]struct {
		f    *clitest.Fake
		args string
		code int
	}{
		"list":              {clitest.NewFake(), "list", 0},
		"list-group":        {clitest.NewFake(), "list --group 1", 0},
		"list-yaml":         {clitest.NewFake(), "list -g 1 -o yaml", 0},
		"list-problems":     {clitest.WithProblems(), "list", 0},
		"topology":          {clitest.NewFake(), "topology", 0},
		"status":            {clitest.NewFake(), "status", 0},
		"status-problems":   {clitest.WithProblems(), "status", 0},
		"status-primary":    {clitest.NewFake(), "status coord-1", 0},
		"status-standby":    {clitest.NewFake(), "status id-work1-1", 0},
		"status-silent":     {silent, "status coord-3", 1},
		"explain-this":      {clitest.NewFake(), "explain", 0},
		"explain-node":      {clitest.NewFake(), "explain work1-2", 0},
		"explain-group":     {clitest.NewFake(), "explain --group 1", 0},
		"explain-group-js":  {clitest.NewFake(), "explain --group 1 --output json", 0},
		"history":           {clitest.NewFake(), "history", 0},
		"token-list":        {clitest.NewFake(), "token list", 0},
		"help":              {clitest.NewFake(), "--help", 0},
		"config-set-help":   {clitest.NewFake(), "config set --help", 0},
		"token-create-help": {clitest.NewFake(), "token create --help", 0},
		"transfer":          {clitest.NewFake(), "transfer-leader", 0},
		"transfer-help":     {clitest.NewFake(), "transfer-leader --help", 0},
	} {
		t.Run(name, func(t *testing.T) {
			got := clitest.Invoke(t, c.f, "", strings.Fields(c.args)...)
			if got.Code != c.code || got.Err != "" {
				t.Errorf("exit code %d, stderr %q", got.Code, got.Err)
			}
			clitest.Golden(t, name, got.Out)
		})
	}
}

func TestUsageErrors(t *testing.T) {
	for args, want := range map[string]string{
		"":                                 "no command given",
		"maintenance start":                "unknown command \"start\"\nHINT:  use 'matriarch maintenance begin'",
		"maintenance stop":                 "unknown command \"stop\"\nHINT:  use 'matriarch maintenance end'",
		"switchover --scheduled now":       "unknown flag --scheduled\nHINT:  use --at TIME",
		"config set -p ttl=30":             "HINT:  omit -p",
		"switchover db2":                   "HINT:  to promote that node, use --candidate db2",
		"lst":                              `unknown command "lst" (did you mean list?)`,
		"resume":                           "config set automatic_failover=true",
		"pause":                            "config set automatic_failover=false",
		"frobnicate":                       "unknown command \"frobnicate\"\nHINT:  see 'matriarch --help'",
		"list --foo":                       "unknown flag --foo\nHINT:  see 'matriarch list --help'",
		"failover --bogus --help":          "unknown flag --bogus",
		"-h --bogus":                       "unknown flag --bogus",
		"list -x":                          "unknown flag -x",
		"list extra":                       `unexpected argument "extra"`,
		"list --output xml":                `output "xml" must be table, json or yaml`,
		"list --interval 0":                "interval",
		"list --group one":                 "invalid value",
		"list --config":                    "flag --config needs a value",
		"token":                            "a subcommand is required: list, create, revoke",
		"token mint":                       `unknown command "mint"`,
		"token revoke":                     "ID is missing\nHINT:  see 'matriarch token revoke --help'",
		"token create --ttl 1s":            "ttl",
		"token create --uses 0":            "uses 0",
		"transfer-leader a b":              `unexpected argument "b"`,
		"remove":                           "NODE is missing",
		"failover":                         "--group is missing",
		"failover --group 1 --trust":       "--trust requires --candidate",
		"explain coord-1 --group 0":        "cannot use both",
		"config set":                       "KEY=VALUE is missing",
		"config set ttl=1s":                "ttl: 1s must be between 4s and 1m",
		"config set synchronous_mode=true": "is a setting of Patroni: use mode=on",
		"psql -c CHECKPOINT":               "psql's own -c must follow --",
		"config set postgresql.parameters.work_mem=8MB": "with -p NAME=VALUE",
		"config set nope=1":                             `unknown setting "nope"`,
		"join":                                          "--token is missing",
		"sentinel":                                      "--socket is missing",
		"citus": "a subcommand is required: status, rebalance, drain, " +
			"set-password",
		"citus drain":                                   "GROUP is missing",
		"citus drain two":                               `GROUP "two" must be a number`,
		"citus rebalance --mode x":                      `mode "x" must be auto`,
		"citus rebalance --plan --stop":                 "cannot be used together",
		"switchover --group 1 --force --wait-moves 48h": "--wait-moves 2d must be",
		"demo fly":                                      `unknown command "fly"`,
		"demo kill":                                     "NODE is missing",
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields(args)...)
		require.Equal(t, 2, got.Code, args)
		require.Contains(t, got.Err, want, args)
		require.Empty(t, got.Out, args)
		lines := strings.Count(got.Err, "\n") - strings.Count(got.Err, "\nHINT:")
		if args != "" && args != "join" && lines != 1 { // join also checks this host.
			t.Errorf("%q: more than one line besides the hints: %q", args, got.Err)
		}
	}
}

func TestRefusals(t *testing.T) {
	refusing := func() *clitest.Fake {
		f := clitest.NewFake()
		f.OnSubmit = func(fsm.Command) (fsm.Result, error) { return fsm.Result{Reason: "not today"}, nil }
		return f
	}
	broken := clitest.NewFake()
	broken.ClusterErr = errors.New("no node of the cluster answered: tried coord-2 10.0.0.2:7400")
	leaderless := clitest.NewFake()
	leaderless.Leader.Raft.Leader = ""
	primary := clitest.NewFake()
	primary.EditGroup(0, func(g *fsm.Group) { g.Lease.Holder = viewtest.Coord2 })
	for name, c := range map[string]struct {
		f    *clitest.Fake
		args string
		want string
	}{
		"no node answers": {broken, "list", "no node of the cluster answered"},
		"unknown node": {
			clitest.NewFake(), "status unknown",
			`there is no node "unknown": nodes are coord-1, coord-2, coord-3, work1-1, work1-2`,
		},
		"unknown group":    {clitest.NewFake(), "list --group 7", "there is no group 7: groups are 0, 1"},
		"revoke refused":   {refusing(), "token revoke abc", "revoke refused: not today"},
		"remove a primary": {clitest.NewFake(), "remove work1-2 --yes", "first run 'matriarch switchover --group 1'"},
		"leave as primary": {
			primary, "leave --yes",
			"leave refused: node coord-2 is the primary of group 0\nHINT:  first run 'matriarch switchover --group 0'",
		},
		"failover refused": {
			refusing(), "failover --group 1 --candidate work1-1 --yes", "failover refused: not today",
		},
		"transfer refused": {
			&clitest.Fake{Leader: clitest.NewFake().Leader, ActionErr: errors.New("no other voter answers")},
			"transfer-leader coord-2", "transfer-leader: no other voter answers",
		},
		"transfer without a leader": {leaderless, "transfer-leader", "there is currently no Raft leader"},
		"failover, bad group":       {clitest.NewFake(), "failover --group 9 --yes", "there is no group 9"},
		"no config": {
			clitest.NewFake(), "list --config /nowhere/matriarch.yml", "/nowhere/matriarch.yml",
		},
		"bad config": {clitest.NewFake(), "config validate /dev/null", "node.id"},
		"no demo": {
			clitest.NewFake(), "demo status --dir /nowhere/demo", "there is no demo in /nowhere/demo",
		},
		"no such demo node": {clitest.NewFake(), "demo kill moon-1 --dir /nowhere/demo", "nodes are coord-1"},
		"unknown process": {
			clitest.NewFake(), "demo kill coord-1 --only tail --dir /nowhere/demo",
			"must be agent, sentinel or postmaster",
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := clitest.Invoke(t, c.f, "", strings.Fields(c.args)...)
			require.Equal(t, 1, got.Code)
			require.Contains(t, got.Err, c.want)
			require.Empty(t, got.Out)
		})
	}
}

// TestEveryCommandHasAnExample checks that every command has a usage line, and an example that uses that command.
func TestEveryCommandHasAnExample(t *testing.T) {
	var check func(path string, commands []*cli.Command)
	check = func(path string, commands []*cli.Command) {
		for _, c := range commands {
			name := path + " " + c.Name
			if c.Usage == "" || !strings.Contains(c.Description, "Example:") ||
				!strings.Contains(c.Description, "matriarch ") {
				t.Errorf("%s: no usage or no example: %q", name, c.Description)
			}
			if !strings.Contains(c.Description, name) && len(c.Subcommands) == 0 {
				t.Errorf("%s: the example does not use the command: %q", name, c.Description)
			}
			check(name, c.Subcommands)
		}
	}
	check("matriarch", newApp(&cmdutil.Factory{}).Commands)
}

// TestDangerousCommandsAreNotSuggested checks that neither a typo nor another tool's command leads to the
// suggestion of a dangerous command.
func TestDangerousCommandsAreNotSuggested(t *testing.T) {
	var dangerousCommands []string
	for name, c := range allCommands() {
		if effectOf(name) != cmdutil.Dangerous {
			continue
		}
		dangerousCommands = append(dangerousCommands, c.Name)
		for i := 1; i < len(c.Name); i++ {
			typo := strings.TrimSuffix(name, c.Name) + c.Name[:i] + c.Name[i+1:]
			got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields(typo)...)
			if strings.Contains(got.Err, "did you mean "+c.Name+"?") {
				t.Errorf("%s: %s", typo, got.Err)
			}
		}
	}
	for _, other := range []string{
		"resume", "reload", "pause", "remover", "reint", "restor", "rebuild", "rejoin",
		"recreate", "edit-config",
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", other)
		for _, name := range dangerousCommands {
			if strings.Contains(got.Err, "did you mean "+name) {
				t.Errorf("%s: %s", other, got.Err)
			}
		}
	}
}

func TestRootRefusesConfigurationWritableByOthers(t *testing.T) {
	clitest.SkipUnlessRoot(t)
	file := clitest.NodeConfig(t)
	err := errors.Join(os.Chown(file, 0, clitest.OtherUID), os.Chmod(file, 0o660)) //nolint:gosec // the mode under test
	require.NoError(t, err)
	run := func(file string, args ...string) (int, string) {
		var out strings.Builder
		args = append([]string{"matriarch", "--config", file}, args...)
		return clitest.RunReal(t.Context(), args, nil, &out, &out), out.String()
	}
	for _, args := range [][]string{{"config", "validate"}, {"support-bundle"}, {"list"}, {"psql"}, {"run"}} {
		if code, out := run(file, args...); code != 1 || !strings.Contains(out, file+" can be modified by") {
			t.Fatalf("%v: exit %d: %s", args, code, out)
		}
	}
	// Ansible validates a copy in the directory of the user that it logs in as.
	if code, out := run(file, "config", "validate", file); code != 0 {
		t.Errorf("config validate FILE: exit %d: %s", code, out)
	}
	dir := t.TempDir()
	require.NoError(t, os.Chown(dir, clitest.OtherUID, 0))
	file = filepath.Join(dir, "new.yml")
	code, out := run(file, "bootstrap", "--state-dir", t.TempDir())
	if code != 1 || !strings.Contains(out, file+" can be modified by") {
		t.Errorf("bootstrap: exit %d: %s", code, out)
	}
}

func TestVersionFlag(t *testing.T) {
	for withFlag, withCommand := range map[string]string{
		"--version":          "version",
		"-c m.yml --version": "version",
		"--version -o json":  "version -o json",
		"-o json --version":  "version -o json",
	} {
		got := clitest.Invoke(t, clitest.NewFake(), "", strings.Fields(withFlag)...)
		require.Zero(t, got.Code, got.Err)
		require.Equal(t, clitest.Invoke(t, clitest.NewFake(), "", strings.Fields(withCommand)...).Out, got.Out)
	}
	got := clitest.Invoke(t, clitest.NewFake(), "", "list", "--version")
	require.Contains(t, got.Err, "unknown flag --version")
}

func TestPatroniFileIsRecognized(t *testing.T) {
	file := filepath.Join(t.TempDir(), "patroni.yml")
	require.NoError(t, os.WriteFile(file, []byte("scope: shop\nname: db1\nrestapi:\n  listen: :8008\n"), 0o600))
	for _, args := range [][]string{
		{"-c", file, "list"},
		{"run", "-c", file},
		{"--config", file, "bootstrap", "--state-dir", t.TempDir()},
		{"config", "validate", file},
		{"-c", file, "doctor"},
		{file},
	} {
		var out strings.Builder
		code := clitest.RunReal(t.Context(), append([]string{"matriarch"}, args...), nil, &out, &out)
		require.Equal(t, 1, code, args)
		require.Contains(t, out.String(), "'matriarch takeover check "+file+"'", args)
	}
}

// TestMissingCitusChangesNothing uses programs that only print their version, beside a library directory without Citus.
func TestMissingCitusChangesNothing(t *testing.T) {
	installation, dir := pgtest.OpenDir(t), filepath.Join(t.TempDir(), "new")
	bin, lib := filepath.Join(installation, "bin"), filepath.Join(installation, "lib")
	require.NoError(t, errors.Join(os.Mkdir(bin, 0o755), os.Mkdir(lib, 0o755)))
	require.NoError(t, os.WriteFile(filepath.Join(lib, "plpgsql.so"), nil, 0o644))
	for _, name := range host.RequiredPrograms {
		const script = "#!/bin/sh\necho 'postgres (PostgreSQL) 17.2'\n"
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte(script), 0o755))
	}
	if _, err := host.AccountFor("", dir); err != nil {
		t.Skipf("needs PostgreSQL's account: %v", err)
	}
	for want, args := range map[string][]string{
		"add --no-citus": {"bootstrap", "--config", dir +
			"/m.yml", "--state-dir", dir, "--advertise", "127.0.0.1:7400"},
		"the demo needs Citus": {"demo", "up", "--dir", dir},
	} {
		var out strings.Builder
		code := clitest.RunReal(t.Context(), slices.Concat([]string{"matriarch"}, args, []string{"--pg-bin", bin}), nil,
			&out, &out)
		require.Equal(t, 1, code, args)
		require.Contains(t, out.String(), want)
		require.NoDirExists(t, dir)
	}
	var out strings.Builder // The host's errors are reported together with the missing token.
	clitest.RunReal(t.Context(), []string{
		"matriarch", "join", "127.0.0.1:1", "--from-backup", "--group", "1", "--config", dir + "/m.yml",
		"--state-dir", dir, "--pg-bin", bin,
	}, nil, &out, &out)
	require.Contains(t, out.String(), "no Citus, which a worker's backup needs")
	require.NoDirExists(t, dir)
}

func TestLostArbiterIsNoStandby(t *testing.T) {
	f := newFakeWithArbiter()
	f.Leader.SinceKeepalive["third"] = time.Minute
	require.Contains(t, clitest.Invoke(t, f, "", "topology").Out, "X third  arbiter")
	problems := clitest.Invoke(t, f, "", "list", "-o", "json").Out
	require.Contains(t, problems, "waits for third to respond again")
}

func newFakeWithArbiter() *clitest.Fake {
	f := clitest.NewFake()
	f.Leader.State.Nodes["third"] = fsm.Node{
		ID: "third", Name: "third", Group: fsm.NoGroup, Peer: "10.0.0.9:7400", Protocol: fsm.Protocol,
		Report: fsm.Report{State: "running"},
	}
	f.Nodes["third"] = f.Leader
	return f
}

func TestArbiterIsShown(t *testing.T) {
	for args, want := range map[string]string{
		"list": "third", "status third": "Arbiter", "topology": "third  arbiter, ", "list -o json": `"role": "Arbiter"`,
	} {
		if got := clitest.Invoke(t, newFakeWithArbiter(), "", strings.Fields(args)...); got.Code != 0 ||
			!strings.Contains(got.Out, want) {
			t.Errorf("%s: no %q in\n%s%s", args, want, got.Out, got.Err)
		}
	}
}

// TestArbiterHasNoPostgreSQL checks that commands that need a PostgreSQL server refuse an arbiter, and say why.
func TestArbiterHasNoPostgreSQL(t *testing.T) {
	for _, args := range []string{
		"reinit third --yes", "restart --node third --yes",
		"switchover --group 1 --candidate third --yes", "failover --group 1 --candidate third --yes",
	} {
		f := newFakeWithArbiter()
		got := clitest.Invoke(t, f, "", strings.Fields(args)...)
		require.Equal(t, 1, got.Code, "%s: %s", args, got.Out)
		require.Contains(t, got.Err, "third is an arbiter", "%s: %s", args, got.Out)
		require.Empty(t, f.Submitted, "%s: %s", args, got.Out)
	}
}

func TestArbiterIsRemoved(t *testing.T) {
	f := newFakeWithArbiter()
	got := clitest.Invoke(t, f, "", "remove", "third", "--yes")
	require.Zero(t, got.Code, got)
	require.True(t, slices.ContainsFunc(f.Submitted, func(r fsm.Command) bool {
		return clitest.Is[fsm.NodeRemove](r) && r.(fsm.NodeRemove).Node == "third"
	}), f.Submitted)
	require.Len(t, f.Submitted, 1)
}

// runOnTerminal runs a command line on a pseudo-terminal, and returns its output.
func runOnTerminal(t *testing.T, f *clitest.Fake, width int, args ...string) string {
	t.Helper()
	master, slave := clitest.OpenPty(t, width)
	got := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(master) // Reading ends with EIO.
		got <- b
	}()
	Run(t.Context(), clitest.NewFactory(f, "", slave, slave), append([]string{"matriarch"}, args...))
	slave.Close()
	return strings.ReplaceAll(string(<-got), "\r\n", "\n")
}

var (
	goldenCommands = []string{
		"list", "status", "status work1-1", "explain work1-1", "explain --group 0", "explain --group 1", "history",
		"history --all", "citus status",
	}
	otherCommands = []string{
		"token list", "slots list", "upgrade status", "switchover -g 1", "switchover -g 1 --at 03:00 --yes",
		"status unknown",
	}
)

func TestOutputFitsTerminalWidth(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	t.Setenv("NO_COLOR", "1")
	for _, width := range []int{80, 120, 200} {
		var all strings.Builder
		for _, args := range slices.Concat(goldenCommands, otherCommands) {
			out := runOnTerminal(t, clitest.Eventful(), width, strings.Fields(args)...)
			clitest.WantFits(t, args, out, width)
			if slices.Contains(goldenCommands, args) {
				fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, out)
			}
		}
		clitest.Golden(t, fmt.Sprint("terminal-", width), all.String())
		list := strings.Join(strings.Fields(runOnTerminal(t, clitest.Eventful(), width, "list")), " ")
		for _, x := range view.NewCluster(clitest.Eventful().Leader).Problems {
			if !strings.Contains(list, x.Text) {
				t.Errorf("%d columns: the list does not contain %q", width, x.Text)
			}
		}
	}
}

func TestHelpFits(t *testing.T) {
	var check func(path []string, below []*cli.Command)
	check = func(path []string, below []*cli.Command) {
		clitest.WantFits(t, fmt.Sprint(path), runOnTerminal(t, nil, 80, append(slices.Clone(path), "--help")...), 80)
		for _, c := range below {
			check(append(slices.Clone(path), c.Name), c.Subcommands)
		}
	}
	check(nil, newApp(&cmdutil.Factory{}).Commands)
}

func TestColour(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	for _, c := range []struct {
		term, noColor, flag string
		want                bool
	}{
		{"xterm", "0", "auto", false},
		{"dumb", "", "auto", false},
		{"xterm", "", "never", false},
		{"dumb", "1", "always", true},
		{"xterm", "", "auto", true},
	} {
		t.Setenv("TERM", c.term)
		t.Setenv("NO_COLOR", c.noColor)
		got := false
		for _, args := range slices.Concat(goldenCommands, otherCommands) {
			got = got || strings.Contains(runOnTerminal(t, clitest.Eventful(), 80,
				strings.Fields(args+" --color "+c.flag)...), "\x1b")
		}
		if got != c.want {
			t.Errorf("%+v: escape sequences: %v", c, got)
		}
	}
	if out := runOnTerminal(t, clitest.NewFake(), 80, "list"); strings.Contains(out, "\x1b[3") {
		t.Errorf("a cluster without problems is shown in colour: %q", out)
	}
}

func TestPipesHaveLocalTimesAndNoEscapes(t *testing.T) {
	t.Setenv("TERM", "xterm")
	local := regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d CET`)
	other := regexp.MustCompile(`\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d|\x1b`)
	for _, args := range slices.Concat(goldenCommands, otherCommands) {
		got := clitest.Invoke(t, clitest.Eventful(), "", strings.Fields(args)...)
		if other.MatchString(local.ReplaceAllString(got.Out+got.Err, "")) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestColumnsAndCheck(t *testing.T) {
	down, leaderless := clitest.NewFake(), clitest.NewFake()
	down.EditGroup(1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	leaderless.Leader.Raft = view.Raft{LastContact: time.Minute}
	for _, c := range []struct {
		f    *clitest.Fake
		args string
		code int
		want string
	}{
		{clitest.NewFake(), "list --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{clitest.NewFake(), "list --columns member,weight", 2, `unknown column "weight"`},
		{clitest.NewFake(), "status --columns primary,group", 0, "\nPrimary  Group\ncoord-1      0\n"},
		{clitest.NewFake(), "status --columns group coord-1", 2, "cannot use --columns with NODE"},
		{clitest.NewFake(), "explain --group 1 --columns lsn,event", 0, "\n0/2000000  elected\n"},
		{clitest.NewFake(), "history --all --columns lsn,event", 0, "\n0/2000000  elected\n"},
		{clitest.NewFake(), "history --columns event", 2, `unknown column "event"`},
		{clitest.NewFake(), "upgrade status --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{clitest.NewFake(), "slots list --columns weight", 2, `unknown column "weight"`},
		{clitest.WithProblems(), "status --check", 0, "accepts writes"},
		{down, "status", 0, "NO WRITES"},
		{down, "status --check", 1, "NO WRITES"},
		{leaderless, "status --check", 1, "state unknown"},
		{clitest.Eventful(), "citus status", 0, "not in sync"},
		{clitest.Eventful(), "citus status --check", 1, "not in sync"},
	} {
		if got := clitest.Invoke(t, c.f, "", strings.Fields(c.args)...); got.Code != c.code ||
			!strings.Contains(got.Out+got.Err, c.want) {
			t.Errorf("%s: %+v", c.args, got)
		}
	}
}

// TestPrompts checks the confirmation prompts, and that no command proceeds without an answer, even with --force.
func TestPrompts(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	var all strings.Builder
	for _, args := range []string{
		"switchover -g 0", "switchover -g 1 --force --at 03:00",
		"restart -g 1 --force", "restart --node work1-1",
		"failover -g 1", "failover -g 0 --candidate coord-3 --accept-data-loss",
	} {
		f := clitest.NewFake()
		f.EditGroup(1, func(g *fsm.Group) {
			g.LastOp = &fsm.Operation{Kind: fsm.Switchover, Ending: fsm.EndingOf(fsm.Reason{}), PausedMS: 150}
		})
		fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, runOnTerminal(t, f, 80, strings.Fields(args)...))
		if len(f.Submitted)+len(f.Actions) > 0 {
			t.Errorf("%s proceeded without an answer", args)
		}
	}
	clitest.Golden(t, "prompts", all.String())
}

// TestWording checks that messages avoid terms that a reader of PostgreSQL's manual would not know.
func TestWording(t *testing.T) {
	jargon := regexp.MustCompile(`(?i)\b(formations?|in good order|mend(s|ed|ing)?|sick(ness)?|ailing|stray|` +
		`(its|their) words?|taken in|whoever|nobody|somebody|people|copy of the past|anew|may enter|` +
		`(primary|writes) no more|made known|folders?)\b`)
	root := os.DirFS("../..")
	check := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		file := token.NewFileSet().AddFile(path, -1, len(src))
		var s scanner.Scanner
		s.Init(file, src, nil, 0)
		for pos, tok, text := s.Scan(); tok != token.EOF; pos, tok, text = s.Scan() {
			message := tok == token.STRING && strings.Contains(text, " ") && !strings.HasPrefix(text, "`json:")
			if !message {
				continue
			}
			if found := jargon.FindString(text); found != "" {
				t.Errorf("%s: replace %q with the usual term in %s", file.Position(pos), found, text)
			}
		}
		return nil
	}
	for _, dir := range []string{"citus", "cmd", "consensus", "fsm", "internal", "pgmanager", "transport"} {
		require.NoError(t, fs.WalkDir(root, dir, check))
	}
}
