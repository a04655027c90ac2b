package fsm

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// together are two open groups, a and b in group 0 and w in group 1, of a Citus cluster with backups and a restore point.
var together = seq(opened1, Claim{0, "a"}, Initialised{0, "a", "sys0", 1}, GrantLease{Group: 0, Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)},
	Promoted{0, ep(1), 2, 1, 100, false}, SyncConfirm{Group: 0, Epoch: ep(1), SyncSet: SyncSet{}},
	SettingsPut{Settings: with(recorded(), func(s *Settings) { s.Backups.Tool, s.Citus = PgBackRest, true })},
	BackupBegin{Group: 0, ID: "b"}, yesterdays(0), BackupBegin{Group: 1, ID: "b"}, yesterdays(1),
	RestorePointCreated{At: epochZero, Epochs: map[GroupID]Epoch{0: ep(1), 1: ep(1)}})

func yesterdays(g GroupID) BackupOver {
	return BackupOver{Group: g, ID: "b", Catalog: []Backup{{Label: "f", Timeline: 2, Ended: epochZero.Add(-24 * time.Hour)}}}
}

// alone is one such group without Citus.
var alone = seq(opened, SettingsPut{Settings: with(recorded(), func(s *Settings) { s.Backups.Tool, s.Citus = PgBackRest, false })}, BackupBegin{ID: "b"}, yesterdays(0))

func TestRestore(t *testing.T) {
	begin, ready, done := RestoreBegin{Group: 0, ID: "r", To: epochZero, By: UserAuthor("me")}, RestoreMove{Group: 0, ID: "r"}, RestoreMove{Group: 0, ID: "r", Done: true}
	all := with(begin, func(c *RestoreBegin) { c.All = true })
	ready1, done1 := RestoreMove{Group: 1, ID: "r"}, RestoreMove{Group: 1, ID: "r", Done: true}
	early := with(begin, func(c *RestoreBegin) { c.To = epochZero.Add(-2 * time.Hour) })
	stop, stop1 := Expire{0, ep(1)}, Expire{1, ep(1)}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", alone, begin, ""},
		{"nobody keeps backups", seq(opened, SettingsPut{Settings: with(recorded(), func(s *Settings) { s.Citus = false })}), begin, string(HintChooseBackupTool)},
		{"the future", alone, with(begin, func(c *RestoreBegin) { c.To = epochZero.Add(time.Hour) }), "is in the future"},
		{"twice", seq(alone, begin), begin, "{abort_"},
		{"no primary", seq(alone, stop), begin, "no running primary"},
		{"no room for one more aside", seq(alone, Tick{map[NodeID]Report{"a": {Conditions: Conditions{AsideLimitReached.With()}}}}), begin, "{delete_aside n-a}"},
		{"under maintenance", seq(alone, MaintenanceSet{Group: 0, On: true, For: time.Hour}), begin, "in maintenance mode"},
		{"ready", seq(alone, begin), ready, ""},
		{"another one is ready", seq(alone, begin), RestoreMove{Group: 0, ID: "q"}, "not in progress"},
		{"ready after a failover", seq(alone, begin, stop, GrantLease{Group: 0, Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)}), ready, "switched to a new timeline"},
		{"in place while the primary runs", seq(alone, begin, ready), done, "a primary is still running"},
		{"in place before it is final", seq(alone, begin, stop), done, "a primary is still running"},
		{"in place", seq(alone, begin, ready, stop), done, ""},
		{"given up", seq(alone, begin), RestoreMove{Group: 0, ID: "r", Failed: Quote("why")}, ""},
		{"given up at the last moment", seq(alone, begin, ready, stop), RestoreMove{Group: 0, ID: "r", Failed: Quote("why")}, ""},
		{"the same time once more", seq(alone, begin, ready, stop, done, GrantLease{Group: 0, Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)}, Promoted{0, ep(2), 4, 3, 90, false}, SyncConfirm{Group: 0, Epoch: ep(2), SyncSet: SyncSet{}}), begin, ""},

		{"a time that was taken back, after another one was given up", seq(alone, early, ready, stop, done, GrantLease{Group: 0, Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)}, Promoted{0, ep(2), 4, 3, 90, false}, SyncConfirm{Group: 0, Epoch: ep(2), SyncSet: SyncSet{}}, early, RestoreMove{Group: 0, ID: "r", Failed: Quote("why")}), with(begin, func(c *RestoreBegin) { c.To = epochZero.Add(-time.Hour) }), "discarded the period"},
		{"the archive does not answer", seq(alone, Tick{map[NodeID]Report{"a": {Conditions: Conditions{ArchiveFailing.With("no disk")}}}}), begin, "no disk"},
		{"a switchover meanwhile", seq(alone, begin), ask(Switchover, ""), "{abort_"},

		{"one of several groups", together, begin, "restore all groups"},
		{"all groups, before the first point", together, with(all, func(c *RestoreBegin) { c.To = epochZero.Add(-time.Minute) }), "no restore point"},
		{"all groups", together, all, ""},
		{"in place, while another group has a primary", seq(together, all, ready, ready1, stop), done, "a primary is still running"},
		{"in place, all have stopped", seq(together, all, ready, ready1, stop, stop1), done, ""},
		{"the other one follows", seq(together, all, ready, ready1, stop, stop1, done), done1, ""},
		{"given up where the copy is lost", seq(together, all, ready, ready1, stop, stop1, done), RestoreMove{Group: 1, ID: "r", Failed: Quote("why")}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := play(t, NewState(), tc.first...)
			_, res := play(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") || !strings.Contains(fmt.Sprint(res.Reason, " ", res.Hint), tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}

	s, _ := play(t, NewState(), seq(together, all, ready)...)
	if s.Groups[0].Lease.Revoked || s.Groups[0].Restore.Final {
		t.Error("one group has stopped before the copies of all are complete")
	}
	s, _ = play(t, s, ready1)
	if !s.Groups[0].Lease.Revoked || !s.Groups[1].Lease.Revoked {
		t.Error("the copies of all groups are complete, and their primaries go on")
	}
	s, _ = play(t, s, stop, stop1)
	if text := s.EffectOfAbort("r"); text != CauseMaybeSwapped {
		t.Errorf("nodes swap their directories now, and an abort says: %s", text)
	}
	s, _ = play(t, s, done)
	if g := s.Groups[0]; g.Restore != nil || !g.LastRestore.Succeeded() || g.Op == nil || !g.Op.Trust || g.Op.To != "a" || !g.Sync.Unknown {
		t.Errorf("restored, and the group does not wait for the node that has the data: %+v", g)
	}
}

func TestRestoreWhileArchivingFails(t *testing.T) {
	archivedTo := epochZero.Add(-time.Minute)
	failing := Tick{map[NodeID]Report{"a": {Conditions: Conditions{ArchiveFailing.With("repo2 is missing")}}}}
	s, _ := play(t, NewState(), seq(alone, reportArchived(archivedTo), failing)...)
	for _, tc := range []struct {
		ask     RestoreBegin
		allowed bool
	}{
		{RestoreBegin{To: archivedTo.Add(-time.Hour)}, true},
		{RestoreBegin{To: archivedTo}, true},
		{RestoreBegin{To: archivedTo.Add(time.Microsecond)}, false},
		{RestoreBegin{Name: Latest}, false},
	} {
		if _, res := s.PlanRestore(tc.ask, epochZero); res.OK != tc.allowed {
			t.Errorf("%+v: error %v, want allowed = %v", tc.ask, res, tc.allowed)
		}
	}
}

func TestRangeAfterRestoreEndsWithLastTransaction(t *testing.T) {
	target := epochZero.Add(-time.Hour)
	for _, tc := range []struct{ last, want time.Time }{
		{target.Add(-time.Minute), target.Add(-time.Minute)},
		{target.Add(time.Second), target}, // A restore to the end of the archive can replay later commits.
		{time.Time{}, time.Time{}},
	} {
		fork := &Fork{Timeline: 3, Parent: 2, At: 500, LastTime: tc.last}
		s, _ := play(t, NewState(),
			seq(alone, RestoreBegin{To: target}, RestoreMove{Fork: fork}, Expire{0, ep(1)}, RestoreMove{Done: true})...)
		if _, to := s.Groups[0].RecoverableRange(); !to.Equal(tc.want) {
			t.Errorf("last transaction at %s: the range ends at %s, want %s", tc.last, to, tc.want)
		}
		if _, res := s.PlanRestore(RestoreBegin{To: target}, epochZero); !res.OK {
			t.Errorf("last transaction at %s: the same target is refused: %v", tc.last, res)
		}
	}
}

// Without a primary, only a restore can find out that the archive reaches further than the state says.
func TestFailedRestoreAllowsTargetBeforeDamage(t *testing.T) {
	beforeDamage := epochZero.Add(-time.Second)
	s, _ := play(t, NewState(), seq(alone, reportArchived(epochZero.Add(-time.Minute)), Expire{0, ep(1)},
		RestoreBegin{Name: Latest}, RestoreMove{Failed: Quote("invalid record"), ArchivedTo: beforeDamage})...)
	if _, res := s.PlanRestore(RestoreBegin{To: beforeDamage}, epochZero); !res.OK {
		t.Error(res)
	}
	if _, res := s.PlanRestore(RestoreBegin{To: epochZero}, epochZero); res.OK {
		t.Error("a later target is accepted")
	}
}
