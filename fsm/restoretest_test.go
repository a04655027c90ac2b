package fsm

import (
	"strings"
	"testing"
	"time"
)

func TestRestoreTest(t *testing.T) {
	have := alone
	begin, over := RestoreTestBegin{Group: 0, ID: "t", By: "me"}, RestoreTestOver{Group: 0, ID: "t", Failed: "why"}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", have, begin, ""},
		{"without a backup", alone[:len(alone)-2], begin, "no backup to test"},
		{"twice", seq(have, begin), begin, "is under way"},
		{"no primary", seq(have, Expire{0, ep(1)}), begin, "no open primary"},
		{"during a restore", seq(have, RestoreBegin{Group: 0, ID: "r", To: epochZero}), begin, "is being restored"},
		{"over", seq(have, begin), over, ""},
		{"another one is over", seq(have, begin), RestoreTestOver{Group: 0, ID: "s"}, "not under way"},
		{"a restore comes first", seq(have, begin, RestoreBegin{Group: 0, ID: "r", To: epochZero}), over, "not under way"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := play(t, NewState(), tc.first...)
			_, res := play(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") || !strings.Contains(res.Reason, tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}
	s, _ := play(t, NewState(), seq(have, begin, over, BackupBegin{Group: 0, ID: "l"}, BackupOver{Group: 0, ID: "l"})...)
	if b := s.Groups[0].Backups; b.Testing != nil || b.Tested == nil || b.Tested.Failed != "why" || b.Tested.Node != "a" || b.Tested.Ended.Before(epochZero.Add(-time.Hour)) {
		t.Errorf("after the end, and another backup: %+v", b)
	}
}

func TestOnlyRealFailureMarksRepositoryUnrestorable(t *testing.T) {
	s, _ := play(t, NewState(), inventoried...)
	repo := s.Groups[0].Usable()[0].Repo
	for i, step := range []struct {
		over RestoreTestOver
		want bool
	}{
		{RestoreTestOver{Failed: "why", NoRoom: true}, false},
		{RestoreTestOver{Failed: "why", Interrupted: true}, false},
		{RestoreTestOver{Failed: "why"}, true},
		{RestoreTestOver{Failed: "why", NoRoom: true}, true},
		{RestoreTestOver{}, false},
	} {
		s, _ = play(t, s, RestoreTestBegin{Repo: repo}, step.over)
		if got := s.Groups[0].Backups.Repository(repo).Unrestorable; got != step.want {
			t.Errorf("after test %d: unrestorable is %v, want %v", i, got, step.want)
		}
	}
}
