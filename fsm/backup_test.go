package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// keeping has a tool that keeps backups, and an open primary a.
var keeping = seq(opened, SettingsPut{Settings: with(recorded(), func(s *Settings) { s.Backups.Tool = PgBackRest })})

func TestBackupCommands(t *testing.T) {
	begin := BackupBegin{Group: 0, ID: "k", By: "me"}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", keeping, begin, ""},
		{"nobody keeps backups", opened, begin, "config set backup="},
		{"one is under way", seq(keeping, begin), BackupBegin{Group: 0, ID: "l"}, "that me asked for is under way"},
		{"no primary", seq(keeping, Expire{0, ep(1)}), begin, "no open primary"},
		{"unknown group", keeping, BackupBegin{Group: 7, ID: "k"}, "group 7 is not known"},
		{"over", seq(keeping, begin), BackupOver{Group: 0, ID: "k"}, ""},
		{"another one is over", seq(keeping, begin), BackupOver{Group: 0, ID: "l"}, "backup l is not under way"},
		{"over twice", seq(keeping, begin, BackupOver{Group: 0, ID: "k"}), BackupOver{Group: 0, ID: "k"}, "not under way"},
		{"over in an unknown group", keeping, BackupOver{Group: 7, ID: "k"}, "not under way"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := play(t, NewState(), tc.first...)
			_, res := play(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") || !strings.Contains(res.Reason, tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}
}

func begunAt(label string, at LSN) Backup {
	return Backup{Label: label, Start: at, Ended: epochZero.Add(time.Duration(at) * time.Minute)}
}

func labels(all []Backup) string {
	var out []string
	for _, b := range all {
		out = append(out, b.Label)
	}
	return strings.Join(out, " ")
}

// TestUsableBackups: nothing is called recoverable that lies before a time in which nobody kept the log.
func TestUsableBackups(t *testing.T) {
	run := func(failed string, kept ...Backup) []Command {
		over := BackupOver{Group: 0, ID: "k", Failed: failed, Kept: kept}
		if failed == "" && len(kept) > 0 {
			over.Made = []string{kept[len(kept)-1].Label}
		}
		return []Command{BackupBegin{Group: 0, ID: "k"}, over}
	}
	tool := func(name string) Command {
		return SettingsPut{Settings: with(recorded(), func(s *Settings) { s.Backups.Tool = name })}
	}
	a, b, c := begunAt("a", 10), begunAt("b", 20), begunAt("c", 30)
	torn := with(b, func(b *Backup) { b.Failed = "torn" })
	for _, tc := range []struct {
		name         string
		cmds         []Command
		kept, usable string
	}{
		{"the first", run("", a), "a", "a"},
		{"two", seq(run("", a), run("", a, b)...), "a b", "a b"},
		{"one is damaged", seq(run("", a), run("", a, torn, c)...), "a b c", "a c"},
		{"one failed", seq(run("", a), run("why", a)...), "a", "a"},
		{"what is there is not known", seq(run("", a), run("")...), "a", "a"},
		{"the repository was emptied", seq(run("", a), BackupBegin{Group: 0, ID: "k"}, BackupOver{Group: 0, ID: "k", Failed: "why", Kept: []Backup{}}), "", ""},
		{"the first since the tool was chosen; others were there", run("", a, b), "a b", "b"},
		{"nobody kept the log for a while", seq(run("", a), seq([]Command{tool(""), tool(PgBackRest)}, run("", a, b)...)...), "a b", "b"},
		{"nor is there a backup since", seq(run("", a), seq([]Command{tool(""), tool(PgBackRest)}, run("why", a)...)...), "", ""},
		{"the primary found a gap", seq(run("", a), seq(run("", a, b), Tick{map[NodeID]Report{"a": {Archived: Archived{Gap: 15}}}})...), "a b", "b"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, res := play(t, NewState(), seq(keeping, tc.cmds...)...)
			g := s.Groups[0]
			if !res.OK || labels(g.Backups.Kept) != tc.kept || labels(g.Usable()) != tc.usable {
				t.Errorf("%+v: kept %q, usable %q, want %q and %q", res, labels(g.Backups.Kept), labels(g.Usable()), tc.kept, tc.usable)
			}
			from, _ := g.Recoverable()
			if tc.usable == "" != from.IsZero() || tc.usable != "" && !from.Equal(g.Usable()[0].Ended) {
				t.Errorf("recoverable from %s", from)
			}
		})
	}
}

func TestMostBackupsAreListed(t *testing.T) {
	var many []Backup
	for i := range 2 * maxBackups {
		many = append(many, begunAt("x", LSN(i)))
	}
	s, _ := play(t, NewState(), seq(keeping, BackupBegin{Group: 0, ID: "k", By: "me"}, BackupOver{Group: 0, ID: "k", Kept: many})...)
	g := s.Groups[0]
	if len(g.Backups.Kept) != maxBackups || g.Backups.Kept[maxBackups-1].Start != many[2*maxBackups-1].Start {
		t.Errorf("%d are kept", len(g.Backups.Kept))
	}
	h := s.History[0][len(s.History[0])-1]
	if g.Backups.Run != nil || g.Backups.Last == nil || h.Kind != EventBackupEnded || !h.Ending.Succeeded() {
		t.Errorf("%+v, history %+v", g.Backups.Last, h)
	}
}

// TestArchived: the state believes the holder of the lease, and only what is news.
func TestArchived(t *testing.T) {
	has := func(tl Timeline, at, gap LSN) Archived { return Archived{Timeline: tl, LSN: at, Gap: gap} }
	for _, tc := range []struct {
		name      string
		node      NodeID
		was, says Archived
		want      Archived
	}{
		{"the first file", "a", has(0, 0, 0), has(2, 16, 0), has(2, 16, 0)},
		{"more", "a", has(2, 16, 0), has(2, 32, 0), has(2, 32, 0)},
		{"of the next timeline", "a", has(2, 16, 0), has(3, 16, 0), has(3, 16, 0)},
		{"a standby", "b", has(2, 16, 0), has(2, 32, 0), has(2, 16, 0)},
		{"an agent that was restarted", "a", has(2, 16, 0), has(0, 0, 0), has(2, 16, 0)},
		{"which has found a gap since", "a", has(2, 16, 0), has(0, 0, 8), has(2, 16, 8)},
		{"a gap is remembered", "a", has(2, 16, 8), has(2, 32, 0), has(2, 32, 8)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tick := func(id NodeID, a Archived) Command { return Tick{map[NodeID]Report{id: {Archived: a}}} }
			s, _ := play(t, NewState(), seq(opened, tick("a", tc.was))...)
			next, _ := play(t, s, tick(tc.node, tc.says))
			if d := cmp.Diff(tc.want, next.Groups[0].Archived); d != "" {
				t.Error(d)
			}
			if s.Groups[0].Archived != tc.was {
				t.Error("the state before it changed")
			}
		})
	}
}

func TestFutureArchivedTimeIsIgnored(t *testing.T) {
	known := epochZero.Add(-time.Minute)
	s, _ := play(t, NewState(), seq(opened, reportArchived(known), reportArchived(epochZero.AddDate(1, 0, 0)))...)
	if got := s.Groups[0].Archived.To; !got.Equal(known) {
		t.Errorf("the archive reaches to %s, want %s", got, known)
	}
}

// reportArchived returns the report of node a that its archive reaches to a time.
func reportArchived(to time.Time) Command {
	return Tick{map[NodeID]Report{"a": {Archived: Archived{Timeline: 2, LSN: 16, To: to}}}}
}

func TestArchivedHas(t *testing.T) {
	a := Archived{Timeline: 3, LSN: 32}
	for _, tc := range []struct {
		tl   Timeline
		end  LSN
		want bool
	}{{2, 64, true}, {3, 32, true}, {3, 33, false}, {4, 16, false}} {
		if got := a.Has(tc.tl, tc.end); got != tc.want {
			t.Errorf("timeline %d up to %d: %v", tc.tl, tc.end, got)
		}
	}
}

// TestOnWay: timeline 2 was left at 100 for 3, which nobody followed, and for 4, which was left at 200 for 5.
func TestOnWay(t *testing.T) {
	grants := []Grant{
		{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 50},
		{Epoch: ep(2), Timeline: 3, Parent: 2, Fork: 120, From: ep(1)},
		{Epoch: ep(3), Timeline: 4, Parent: 2, Fork: 100, From: ep(1)},
		{Epoch: ep(4), Timeline: 5, Parent: 4, Fork: 200, From: ep(3)},
	}
	for _, tc := range []struct {
		name        string
		grants      []Grant
		file        LogFile
		begins, all bool
	}{
		{"the newest", grants, LogFile{Segment, 5, 208, 224}, true, true},
		{"its parent", grants, LogFile{Segment, 4, 176, 192}, true, true},
		{"up to where that was left", grants, LogFile{Segment, 4, 184, 200}, true, true},
		{"the segment in which it was left", grants, LogFile{Segment, 4, 192, 208}, true, false},
		{"behind that", grants, LogFile{Segment, 4, 208, 224}, false, false},
		{"a branch that nobody followed", grants, LogFile{Segment, 3, 112, 128}, false, false},
		{"before the branches", grants, LogFile{Segment, 2, 64, 80}, true, true},
		{"behind the one followed", grants, LogFile{Segment, 2, 112, 128}, false, false},
		{"the timeline of a copied directory", grants, LogFile{Segment, 1, 16, 32}, true, true},
		{"behind where that was left", grants, LogFile{Segment, 1, 64, 80}, false, false},
		{"older than all that is known", grants[2:], LogFile{Segment, 1, 16, 32}, true, true},
		{"of a parent that is not known any more", grants[2:], LogFile{Segment, 2, 96, 112}, true, false},
		{"a history", grants, LogFile{Kind: Past, Timeline: 5}, true, true},
		{"of a branch", grants, LogFile{Kind: Past, Timeline: 3}, false, false},
		{"of another server", grants, LogFile{Kind: Past, Timeline: 6}, false, false},
		{"no promotion yet", append(grants[:3:3], Grant{Epoch: ep(4)}), LogFile{Segment, 4, 176, 192}, false, false},
		{"no group", nil, LogFile{Segment, 1, 16, 32}, false, false},
	} {
		if begins, all := (Group{Grants: tc.grants}).OnWay(tc.file); begins != tc.begins || all != tc.all {
			t.Errorf("%s: begins %v, all %v", tc.name, begins, all)
		}
	}
}

// TestOnWayAfterRestores: timeline 2 was left at 60 for the copy 3, which was left at 70 for 4.
func TestOnWayAfterRestores(t *testing.T) {
	g := Group{
		Grants:  []Grant{{Epoch: ep(1), Timeline: 2, Parent: 1, Fork: 50}, {Epoch: ep(2), Timeline: 4, Parent: 3, Fork: 70}},
		Returns: []Return{{Epoch: ep(1), Fork: &Fork{Timeline: 3, Parent: 2, At: 60}}},
	}
	for file, want := range map[LogFile][2]bool{
		{Segment, 4, 80, 96}: {true, true}, {Segment, 3, 48, 64}: {true, true}, {Segment, 3, 64, 80}: {true, false},
		{Segment, 2, 32, 48}: {true, true}, {Segment, 2, 48, 64}: {true, false}, {Segment, 2, 64, 80}: {false, false},
		{Segment, 1, 32, 48}: {true, true}, {Segment, 1, 64, 80}: {false, false},
	} {
		if begins, all := g.OnWay(file); begins != want[0] || all != want[1] {
			t.Errorf("%+v: begins %v, all %v", file, begins, all)
		}
	}
	backups := []Backup{{Label: "good", Timeline: 2, Start: 51, Stop: 55}, {Label: "of what was taken back", Timeline: 2, Start: 56, Stop: 65}}
	if b, ok := g.BackupFor(backups, epochZero); !ok || b.Label != "good" {
		t.Errorf("restored from %+v", b)
	}
}

func TestRepositoryName(t *testing.T) {
	s := NewState()
	s.Cluster.ID = "67bcb861-9583-4ea9-8261-2af034c39cf6"
	for name, want := range map[string]string{"": "matriarch-67bcb861-3", "shop-%g": "shop-3"} {
		s.Cluster.Settings.Backups.Name = name
		if got := s.RepositoryName(3); got != want {
			t.Errorf("%q: %s, want %s", name, got, want)
		}
	}
}

func TestBackupInterrupted(t *testing.T) {
	for want, between := range map[bool]Command{true: Expire{0, ep(1)}, false: Tick{}} {
		s, _ := play(t, NewState(), seq(alone, BackupBegin{ID: "c"}, between, BackupOver{ID: "c", Failed: "connection lost"})...)
		if last := s.Groups[0].Backups.Last; last.Interrupted() != want {
			t.Errorf("after %s: %+v", between.Kind(), last)
		}
	}
}
