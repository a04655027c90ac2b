package main

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // the host may have none

	"github.com/urfave/cli/v2"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
	"matriarch/test/harness"
)

// TestMain puts the reader into another zone than the nodes.
func TestMain(m *testing.M) {
	time.Local = time.FixedZone("CET", 3600)
	if file := os.Getenv(watchedBy); file != "" {
		os.Exit(runWatched(file))
	}
	os.Exit(m.Run())
}

// onTerminal runs a command line on a pty, and returns what arrives there.
func onTerminal(t *testing.T, f *fake, width int, args ...string) string {
	t.Helper()
	master, slave := openPty(t, width)
	got := make(chan []byte)
	go func() {
		b, _ := io.ReadAll(master) // it ends with EIO
		got <- b
	}()
	p := &program{in: strings.NewReader(""), out: slave, err: slave, now: viewtest.Now.Local, open: func(config.Config) (cluster, error) { return f, nil }}
	p.run(t.Context(), append([]string{"matriarch"}, args...))
	slave.Close()
	return strings.ReplaceAll(string(<-got), "\r\n", "\n")
}

func openPty(t *testing.T, width int) (master, slave *os.File) {
	t.Helper()
	master, slave, err := harness.OpenTerminal(uint16(width), 24)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close(); slave.Close() })
	return master, slave
}

func fits(t *testing.T, what, out string, width int) {
	t.Helper()
	for line := range strings.SplitSeq(out, "\n") {
		if len(line) > width || strings.ContainsFunc(line, func(r rune) bool { return r < ' ' || r > '~' }) {
			t.Errorf("%s: not %d columns of ASCII: %q", what, width, line)
		}
	}
}

// eventful is troubled, with a clone, a failover, a plan and wrong metadata.
func eventful() *fake {
	f, at := troubled(), viewtest.Now.Add(-time.Hour)
	f.node(viewtest.Work1, func(n *fsm.Node) {
		n.Report.Copied, n.Report.ToCopy, n.Report.Rate, n.Report.Left = 37<<30, 100<<30, 215<<20, 5*time.Minute
	})
	f.st.State.History[1] = append(f.st.State.History[1],
		fsm.HistoryEntry{
			Index: 12, At: at, Epoch: viewtest.Epoch,
			Event: fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work2, Timeline: 2, Cause: fsm.CauseFirstCommit},
			Timing: &fsm.Timing{Steps: []fsm.TimedEvent{
				{Event: fsm.Event{Kind: fsm.EventLastKeepalive}},
				{Event: fsm.Event{Kind: fsm.EventGranted}, MS: 1065},
				{Event: fsm.Event{Kind: fsm.EventOpened}, MS: 1840},
			}},
		},
		fsm.HistoryEntry{Index: 13, At: at, Event: fsm.Event{
			Kind: fsm.EventOperationPlanned, Operation: fsm.Switchover, By: "anna", Time: time.Date(2026, 3, 2, 2, 0, 0, 0, time.UTC),
		}})
	f.citus = func(fsm.NodeID, string, admin.CitusRequest) ([]admin.CitusAnswer, error) {
		row := citus.NodeRow{NodeID: 2, Group: 1, Role: "primary", Addr: "10.0.0.4:5432", Active: true}
		return []admin.CitusAnswer{{Status: &citus.DatabaseStatus{
			Database: "app", Wanted: []citus.WantedRow{{Group: 1, Role: "primary", Addr: "10.0.0.5:5432"}},
			Nodes:       []citus.NodeStatus{{Rows: []citus.NodeRow{row}}, {Group: 1, Addr: "10.0.0.5:5432", Error: "connection refused"}},
			Differences: []string{"group 0: row 2 goes from 10.0.0.4:5432 to 10.0.0.5:5432"},
		}}}, nil
	}
	return f
}

var (
	firstAsked = []string{"list", "status", "status work1-1", "explain work1-1", "explain --group 0", "explain --group 1", "history", "history --all", "citus status"}
	alsoAsked  = []string{"token list", "slots list", "upgrade status", "switchover -g 1", "switchover -g 1 --at 03:00 --yes", "status nobody"}
)

func TestWidths(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", host(t))
	t.Setenv("NO_COLOR", "1")
	for _, width := range []int{80, 120, 200} {
		var all strings.Builder
		for _, args := range slices.Concat(firstAsked, alsoAsked) {
			out := onTerminal(t, eventful(), width, strings.Fields(args)...)
			if fits(t, args, out, width); slices.Contains(firstAsked, args) {
				fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, out)
			}
		}
		golden(t, fmt.Sprint("terminal-", width), all.String())
		list, f := strings.Join(strings.Fields(onTerminal(t, eventful(), width, "list")), " "), view.NewCluster(eventful().st)
		for _, x := range f.Findings {
			if !strings.Contains(list, x.Text) {
				t.Errorf("%d columns: list lacks %q", width, x.Text)
			}
		}
	}
}

func TestHelpFits(t *testing.T) {
	var check func(path []string, below []*cli.Command)
	check = func(path []string, below []*cli.Command) {
		fits(t, fmt.Sprint(path), onTerminal(t, nil, 80, append(slices.Clone(path), "--help")...), 80)
		for _, c := range below {
			check(append(slices.Clone(path), c.Name), c.Subcommands)
		}
	}
	check(nil, (&program{}).app().Commands)
}

func TestColour(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", host(t))
	for _, c := range []struct {
		term, noColor, flag string
		want                bool
	}{{"xterm", "0", "auto", false}, {"dumb", "", "auto", false}, {"xterm", "", "never", false}, {"dumb", "1", "always", true}, {"xterm", "", "auto", true}} {
		t.Setenv("TERM", c.term)
		t.Setenv("NO_COLOR", c.noColor)
		got := false
		for _, args := range slices.Concat(firstAsked, alsoAsked) {
			got = got || strings.Contains(onTerminal(t, eventful(), 80, strings.Fields(args+" --color "+c.flag)...), "\x1b")
		}
		if got != c.want {
			t.Errorf("%+v: escape sequences: %v", c, got)
		}
	}
	if out := onTerminal(t, newFake(), 80, "list"); strings.Contains(out, "\x1b[3") {
		t.Errorf("colour without a trouble: %q", out)
	}
}

func TestPipesHaveLocalTimesAndNoEscapes(t *testing.T) {
	t.Setenv("TERM", "xterm")
	local, other := regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d CET`), regexp.MustCompile(`\d{4}-\d\d-\d\d|\d\d:\d\d:\d\d|\x1b`)
	for _, args := range slices.Concat(firstAsked, alsoAsked) {
		if got := invoke(t, eventful(), "", strings.Fields(args)...); other.MatchString(local.ReplaceAllString(got.out+got.err, "")) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestPrintedTimesAreRead(t *testing.T) {
	twice := time.Date(2026, 10, 25, 0, 30, 0, 0, time.UTC) // Berlin has 02:30 again an hour later
	for _, name := range []string{"Europe/Berlin", "Europe/Istanbul", "Asia/Kathmandu", "America/New_York", "UTC"} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, at := range []time.Time{twice, twice.Add(time.Hour)} {
			if got, ok := unstamp(view.Time(at, zone), zone); !ok || !got.Equal(at) {
				t.Errorf("%s is read as %s, %v", view.Time(at, zone), got, ok)
			}
		}
		if got, ok := unstamp("2026-10-25 02:30:00 JST", zone); ok {
			t.Errorf("%s: a foreign zone is read as %s", name, got)
		}
	}
}

func TestColumnsAndCheck(t *testing.T) {
	down, blind := newFake(), newFake()
	down.group(1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	blind.st.Raft = view.Raft{LastContact: time.Minute}
	for _, c := range []struct {
		f    *fake
		args string
		code int
		want string
	}{
		{newFake(), "list --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{newFake(), "list --columns member,weight", 2, `unknown column "weight"`},
		{newFake(), "status --columns primary,group", 0, "\nPrimary  Group\ncoord-1      0\n"},
		{newFake(), "status --columns group coord-1", 2, "leave the node out"},
		{newFake(), "explain --group 1 --columns lsn,event", 0, "\n0/2000000  granted\n"},
		{newFake(), "history --all --columns lsn,event", 0, "\n0/2000000  granted\n"},
		{newFake(), "history --columns event", 2, `unknown column "event"`},
		{newFake(), "upgrade status --columns version,member", 0, "\n| 0.1.0   | coord-1 |\n"},
		{newFake(), "slots list --columns weight", 2, `unknown column "weight"`},
		{troubled(), "status --check", 0, "takes writes"},
		{down, "status", 0, "NO WRITES"},
		{down, "status --check", 1, "NO WRITES"},
		{blind, "status --check", 1, "state unknown"},
		{eventful(), "citus status", 0, "not right"},
		{eventful(), "citus status --check", 1, "not right"},
	} {
		if got := invoke(t, c.f, "", strings.Fields(c.args)...); got.code != c.code || !strings.Contains(got.out+got.err, c.want) {
			t.Errorf("%s: %+v", c.args, got)
		}
	}
}

// TestPrompts answers none of them: --force is no answer.
func TestPrompts(t *testing.T) {
	t.Setenv("MATRIARCH_CONFIG", host(t))
	var all strings.Builder
	for _, args := range []string{
		"switchover -g 0", "switchover -g 0 --candidate coord-3", "switchover -g 1 --force --at 03:00", "restart -g 1 --force", "restart --node work1-1",
		"failover -g 1", "failover -g 0 --candidate coord-3 --accept-data-loss",
	} {
		f := newFake()
		f.group(1, func(g *fsm.Group) {
			g.LastOp = &fsm.Operation{Kind: fsm.Switchover, Ending: fsm.EndingOf(""), PausedMS: 150}
		})
		fmt.Fprintf(&all, "$ matriarch %s\n%s\n", args, onTerminal(t, f, 80, strings.Fields(args)...))
		if len(f.got)+len(f.restarted) > 0 {
			t.Errorf("%s went on without an answer", args)
		}
	}
	golden(t, "prompts", all.String())
}

func TestNames(t *testing.T) {
	file := host(t)
	cfg, err := config.Load(file)
	if err == nil {
		err = identity.Dir(cfg.StateDir).SavePeers([]identity.Peer{{Name: "w", Group: 2}, {Name: "b"}, {Name: "a"}, {Name: "third", Group: fsm.NoGroup}})
	}
	if err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{file + " nodes": "a\nb\nthird\nw\n", file + " groups": "0\n2\n", "/nowhere nodes": "", file + " --context other nodes": ""} {
		if got := invoke(t, nil, "", strings.Fields("names --config "+args)...); got != (outcome{out: want}) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}
