package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
	"matriarch/test/harness/clitest"
)

// onTerminal runs a command line on a pty, and returns what arrives there.
func onTerminal(t *testing.T, f *clitest.Fake, width int, args ...string) string {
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
		"status nobody",
	}
)

func TestWidths(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	t.Setenv("NO_COLOR", "1")
	for _, width := range []int{80, 120, 200} {
		var all strings.Builder
		for _, args := range slices.Concat(goldenCommands, otherCommands) {
			out := onTerminal(t, clitest.Eventful(), width, strings.Fields(args)...)
			if clitest.WantFits(t, args, out, width); slices.Contains(goldenCommands, args) {
				fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, out)
			}
		}
		clitest.Golden(t, fmt.Sprint("terminal-", width), all.String())
		list, f := strings.Join(strings.Fields(onTerminal(t, clitest.Eventful(), width, "list")), " "),
			view.NewCluster(clitest.Eventful().Leader)
		for _, x := range f.Problems {
			if !strings.Contains(list, x.Text) {
				t.Errorf("%d columns: list lacks %q", width, x.Text)
			}
		}
	}
}

func TestHelpFits(t *testing.T) {
	var check func(path []string, below []*cli.Command)
	check = func(path []string, below []*cli.Command) {
		clitest.WantFits(t, fmt.Sprint(path), onTerminal(t, nil, 80, append(slices.Clone(path), "--help")...), 80)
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
		{"xterm", "0", "auto", false}, {"dumb", "", "auto", false}, {"xterm", "", "never", false},
		{"dumb", "1", "always", true}, {"xterm", "", "auto", true},
	} {
		t.Setenv("TERM", c.term)
		t.Setenv("NO_COLOR", c.noColor)
		got := false
		for _, args := range slices.Concat(goldenCommands, otherCommands) {
			got = got || strings.Contains(onTerminal(t, clitest.Eventful(), 80,
				strings.Fields(args+" --color "+c.flag)...), "\x1b")
		}
		if got != c.want {
			t.Errorf("%+v: escape sequences: %v", c, got)
		}
	}
	if out := onTerminal(t, clitest.NewFake(), 80, "list"); strings.Contains(out, "\x1b[3") {
		t.Errorf("colour without a trouble: %q", out)
	}
}

func TestPipesHaveLocalTimesAndNoEscapes(t *testing.T) {
	t.Setenv("TERM", "xterm")
	local, other := regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d CET`),
		regexp.MustCompile(`\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d|\x1b`)
	for _, args := range slices.Concat(goldenCommands, otherCommands) {
		if got := clitest.Invoke(t, clitest.Eventful(), "",
			strings.Fields(args)...); other.MatchString(local.ReplaceAllString(got.Out+got.Err, "")) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestColumnsAndCheck(t *testing.T) {
	down, blind := clitest.NewFake(), clitest.NewFake()
	down.EditGroup(1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	blind.Leader.Raft = view.Raft{LastContact: time.Minute}
	for _, c := range []struct {
		f    *clitest.Fake
		args string
		code int
		want string
	}{
		{clitest.NewFake(), "list --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{clitest.NewFake(), "list --columns member,weight", 2, `unknown column "weight"`},
		{clitest.NewFake(), "status --columns primary,group", 0, "\nPrimary  Group\ncoord-1      0\n"},
		{clitest.NewFake(), "status --columns group coord-1", 2, "leave the node out"},
		{clitest.NewFake(), "explain --group 1 --columns lsn,event", 0, "\n0/2000000  granted\n"},
		{clitest.NewFake(), "history --all --columns lsn,event", 0, "\n0/2000000  granted\n"},
		{clitest.NewFake(), "history --columns event", 2, `unknown column "event"`},
		{clitest.NewFake(), "upgrade status --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{clitest.NewFake(), "slots list --columns weight", 2, `unknown column "weight"`},
		{clitest.WithProblems(), "status --check", 0, "takes writes"},
		{down, "status", 0, "NO WRITES"},
		{down, "status --check", 1, "NO WRITES"},
		{blind, "status --check", 1, "state unknown"},
		{clitest.Eventful(), "citus status", 0, "not right"},
		{clitest.Eventful(), "citus status --check", 1, "not right"},
	} {
		if got := clitest.Invoke(t, c.f, "", strings.Fields(c.args)...); got.Code != c.code ||
			!strings.Contains(got.Out+got.Err, c.want) {
			t.Errorf("%s: %+v", c.args, got)
		}
	}
}

// No question is answered here, so no command may go on. --force does not count as an answer.
func TestPrompts(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", clitest.NodeConfig(t))
	var all strings.Builder
	for _, args := range []string{
		"switchover -g 0", "switchover -g 0 --candidate coord-3", "switchover -g 1 --force --at 03:00",
		"restart -g 1 --force", "restart --node work1-1",
		"failover -g 1", "failover -g 0 --candidate coord-3 --accept-data-loss",
	} {
		f := clitest.NewFake()
		f.EditGroup(1, func(g *fsm.Group) {
			g.LastOp = &fsm.Operation{Kind: fsm.Switchover, Ending: fsm.EndingOf(""), PausedMS: 150}
		})
		fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, onTerminal(t, f, 80, strings.Fields(args)...))
		if len(f.Submitted)+len(f.Actions) > 0 {
			t.Errorf("%s went on without an answer", args)
		}
	}
	clitest.Golden(t, "prompts", all.String())
}
