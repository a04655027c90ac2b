package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRestoreTest(t *testing.T) {
	begin := RestoreTestBegin{Group: 0, ID: "t", By: UserAuthor("me")}
	over := RestoreTestOver{Group: 0, ID: "t", Failed: Quote("why")}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", backedUp, begin, ""},
		{"without a backup", backedUp[:len(backedUp)-2], begin, "no backup to test"},
		{"twice", seq(backedUp, begin), begin, "has been in progress"},
		{"no primary", seq(backedUp, Expire{0, ep(1)}), begin, "no primary that accepts writes"},
		{"during a restore", seq(backedUp, RestoreBegin{Group: 0, ID: "r", To: testTime}), begin, "is being restored"},
		{"end", seq(backedUp, begin), over, ""},
		{"end of another test", seq(backedUp, begin), RestoreTestOver{Group: 0, ID: "s"}, "not in progress"},
		{
			"a restore aborts the test",
			seq(backedUp, begin, RestoreBegin{Group: 0, ID: "r", To: testTime}), over, "not in progress",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := applyAll(t, NewState(), tc.first...)
			_, res := applyAll(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") || !strings.Contains(res.Reason, tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}
	s, _ := applyAll(t, NewState(),
		seq(backedUp, begin, over, BackupBegin{Group: 0, ID: "l"}, BackupOver{Group: 0, ID: "l"})...)
	b := s.Groups[0].Backups
	require.Nil(t, b.RunningTest, "after the end, and another backup: %+v", b)
	require.NotNil(t, b.LastTest)
	require.True(t, reflect.DeepEqual(b.LastTest.Ending, EndingOf(Quote("why"))), b)
	require.EqualValues(t, "a", b.LastTest.Node)
	require.False(t, b.LastTest.Ended.Before(testTime.Add(-time.Hour)), b)
}

func TestOnlyRealFailureMarksRepositoryUnrestorable(t *testing.T) {
	s, _ := applyAll(t, NewState(), withInventory...)
	repo := s.Groups[0].UsableBackups()[0].Repo
	for i, step := range []struct {
		over RestoreTestOver
		want bool
	}{
		{RestoreTestOver{Failed: Quote("why"), NoRoom: true}, false},
		{RestoreTestOver{Failed: Quote("why"), Interrupted: true}, false},
		{RestoreTestOver{Failed: Quote("why")}, true},
		{RestoreTestOver{Failed: Quote("why"), NoRoom: true}, true},
		{RestoreTestOver{}, false},
	} {
		s, _ = applyAll(t, s, RestoreTestBegin{Repo: repo}, step.over)
		if got := s.Groups[0].Backups.Repository(repo).Unrestorable; got != step.want {
			t.Errorf("after test %d: unrestorable is %v, want %v", i, got, step.want)
		}
	}
}

func TestFailedRestoreTestMakesBackupUnusable(t *testing.T) {
	s, _ := applyAll(t, NewState(), backedUp...)
	var catalog []Backup
	store := func(label string, full bool) []Command {
		catalog = append(catalog, Backup{Label: label, Full: full, Timeline: 2, Ended: testTime.Add(-time.Hour)})
		return []Command{BackupBegin{}, BackupOver{Catalog: slices.Clone(catalog), Repositories: []Repository{{}}}}
	}
	test := func(over RestoreTestOver) []Command { return []Command{RestoreTestBegin{}, over} }
	fail, pass := test(RestoreTestOver{Failed: Quote("why")}), test(RestoreTestOver{})
	for _, step := range []struct {
		what         string
		commands     []Command
		usable, from string
	}{
		{"a first backup", store("a", true), "a", "a"},
		{"no room", test(RestoreTestOver{Failed: Quote("why"), NoRoom: true}), "a", "a"},
		{"an interruption", test(RestoreTestOver{Failed: Quote("why"), Interrupted: true}), "a", "a"},
		{"the only backup fails", fail, "", "a"},
		{"it passes", pass, "a", "a"},
		{"a second backup", store("b", true), "a b", "b"},
		{"the second backup fails", fail, "a", "a"},
		{"a dependent backup", store("c", false), "a", "a"},
		{"the dependent backup passes", pass, "a b c", "c"},
		{"the dependent backup fails", fail, "a b", "b"},
		{"another full backup passes", append(store("d", true), pass...), "a b d", "d"},
	} {
		s, _ = applyAll(t, s, step.commands...)
		g := s.Groups[0]
		from, _ := g.BackupFor(g.Backups.Catalog, testTime)
		if usable := joinLabels(g.UsableBackups()); usable != step.usable || from.Label != step.from {
			t.Errorf("%s: %q are usable and a restore starts from %q, want %q and %q",
				step.what, usable, from.Label, step.usable, step.from)
		}
	}
}
