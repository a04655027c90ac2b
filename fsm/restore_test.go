package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// citusBackedUp builds a Citus cluster with backups and a restore point. The primary of group 0 is a, and the primary
// of group 1 is w.
var citusBackedUp = seq(workerOpened, Claim{0, "a"}, Initialised{0, "a", "sys0", 1},
	GrantLease{Group: 0, Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)},
	Promoted{0, ep(1), 2, 1, 100, false, nil}, confirmSync(1, SyncSet{}),
	SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Backups.Tool, s.Citus = PgBackRest, true })},
	BackupBegin{Group: 0, ID: "b"}, yesterdaysBackup(0), BackupBegin{Group: 1, ID: "b"}, yesterdaysBackup(1),
	RestorePointCreated{At: testTime, Epochs: map[GroupID]Epoch{0: ep(1), 1: ep(1)}})

func yesterdaysBackup(g GroupID) BackupOver {
	return BackupOver{
		Group: g, ID: "b",
		Catalog: []Backup{{Label: "f", Timeline: 2, Ended: testTime.Add(-24 * time.Hour)}},
	}
}

// backedUp builds a cluster without Citus that has a backup.
var backedUp = seq(opened,
	SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Backups.Tool, s.Citus = PgBackRest, false })},
	BackupBegin{ID: "b"}, yesterdaysBackup(0))

func TestRestore(t *testing.T) {
	begin := RestoreBegin{Group: 0, ID: "r", To: testTime, By: UserAuthor("me")}
	ready, done := RestoreMove{Group: 0, ID: "r"}, RestoreMove{Group: 0, ID: "r", Done: true}
	abort := RestoreMove{Group: 0, ID: "r", Failed: Quote("why")}
	regrant := GrantLease{Prev: ep(1), Holder: "a", Instance: "i", TTL: 5 * time.Second, SyncSet: NewSyncSet(0)}
	promoted := Promoted{0, ep(2), 4, 3, 90, false, nil}
	all := with(begin, func(c *RestoreBegin) { c.All = true })
	ready1, done1 := RestoreMove{Group: 1, ID: "r"}, RestoreMove{Group: 1, ID: "r", Done: true}
	early := with(begin, func(c *RestoreBegin) { c.To = testTime.Add(-2 * time.Hour) })
	stop, stop1 := Expire{0, ep(1)}, Expire{1, ep(1)}
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"begin", backedUp, begin, ""},
		{
			"no backup tool",
			seq(opened, SettingsPut{Settings: with(goldenSettings(), func(s *Settings) { s.Citus = false })}), begin,
			"config set backup=pgbackrest",
		},
		{
			"the future",
			backedUp, with(begin, func(c *RestoreBegin) { c.To = testTime.Add(time.Hour) }), "is in the future",
		},
		{"twice", seq(backedUp, begin), begin, "restore --abort"},
		{"no primary", seq(backedUp, stop), begin, "no running primary"},
		{
			"too many retained data directories",
			seq(backedUp, Tick{map[NodeID]Report{"a": {Conditions: Conditions{AsideLimitReached.With()}}}}), begin,
			"'matriarch status n-a' lists the directories",
		},
		{
			"under maintenance",
			seq(backedUp, MaintenanceSet{Group: 0, On: true, For: time.Hour}), begin, "in maintenance mode",
		},
		{"ready", seq(backedUp, begin), ready, ""},
		{"another restore is ready", seq(backedUp, begin), RestoreMove{Group: 0, ID: "q"}, "not in progress"},
		{"ready after a failover", seq(backedUp, begin, stop, regrant), ready, "switched to a new timeline"},
		{"install while the primary runs", seq(backedUp, begin, ready), done, "a primary is still running"},
		{"install before it is final", seq(backedUp, begin, stop), done, "a primary is still running"},
		{"install", seq(backedUp, begin, ready, stop), done, ""},
		{"aborted", seq(backedUp, begin), abort, ""},
		{"aborted at the last moment", seq(backedUp, begin, ready, stop), abort, ""},
		{
			"the same time once more",
			seq(backedUp, begin, ready, stop, done, regrant, promoted, confirmSync(2, SyncSet{})), begin, "",
		},

		{
			"a time that was discarded, after another restore was aborted",
			seq(backedUp, early, ready, stop, done, regrant, promoted, confirmSync(2, SyncSet{}), early, abort),
			with(begin, func(c *RestoreBegin) { c.To = testTime.Add(-time.Hour) }), "discarded the period",
		},
		{
			"archiving fails",
			seq(backedUp, Tick{map[NodeID]Report{"a": {Conditions: Conditions{ArchiveFailing.With("no disk")}}}}),
			begin, "no disk",
		},
		{"a switchover meanwhile", seq(backedUp, begin), requestOp(Switchover, ""), "restore --abort"},

		{"one of several groups", citusBackedUp, begin, "restore all groups"},
		{
			"all groups, before the first point",
			citusBackedUp, with(all, func(c *RestoreBegin) { c.To = testTime.Add(-time.Minute) }), "no restore point",
		},
		{"all groups", citusBackedUp, all, ""},
		{
			"install, while another group has a primary",
			seq(citusBackedUp, all, ready, ready1, stop), done, "a primary is still running",
		},
		{"install, all have stopped", seq(citusBackedUp, all, ready, ready1, stop, stop1), done, ""},
		{"install in the second group", seq(citusBackedUp, all, ready, ready1, stop, stop1, done), done1, ""},
		{
			"aborted where the copy is lost",
			seq(citusBackedUp, all, ready, ready1, stop, stop1, done),
			RestoreMove{Group: 1, ID: "r", Failed: Quote("why")},
			"",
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

	s, _ := applyAll(t, NewState(), seq(citusBackedUp, all, ready)...)
	if s.Groups[0].Lease.Revoked || s.Groups[0].Restore.Final {
		t.Error("one group has stopped before the copies of all are complete")
	}
	s, _ = applyAll(t, s, ready1)
	if !s.Groups[0].Lease.Revoked || !s.Groups[1].Lease.Revoked {
		t.Error("the copies of all groups are complete, and their leases are not revoked")
	}
	s, _ = applyAll(t, s, stop, stop1)
	if text := s.EffectOfAbort("r"); text != CauseMaybeSwapped {
		t.Errorf("the effect of an abort while the directories are swapped is %s", text)
	}
	s, _ = applyAll(t, s, done)
	g := s.Groups[0]
	require.Nil(t, g.Restore, "after the restore, the group does not wait for the node that has the data: %+v", g)
	require.True(t, g.LastRestore.Succeeded(), g)
	require.NotNil(t, g.Op)
	require.True(t, g.Op.Trust, g)
	require.EqualValues(t, "a", g.Op.To)
	require.True(t, g.Sync.Unknown, g)
}

func TestRestoreWhileArchivingFails(t *testing.T) {
	archivedTo := testTime.Add(-time.Minute)
	failing := Tick{map[NodeID]Report{"a": {Conditions: Conditions{ArchiveFailing.With("repo2 is missing")}}}}
	s, _ := applyAll(t, NewState(), seq(backedUp, reportArchived(archivedTo), failing)...)
	for _, tc := range []struct {
		request RestoreBegin
		allowed bool
	}{
		{RestoreBegin{To: archivedTo.Add(-time.Hour)}, true},
		{RestoreBegin{To: archivedTo}, true},
		{RestoreBegin{To: archivedTo.Add(time.Microsecond)}, false},
		{RestoreBegin{Name: Latest}, false},
	} {
		if _, res := s.PlanRestore(tc.request, testTime); res.OK != tc.allowed {
			t.Errorf("%+v: error %v, want allowed = %v", tc.request, res, tc.allowed)
		}
	}
}

func TestRangeAfterRestoreEndsWithLastTransaction(t *testing.T) {
	target := testTime.Add(-time.Hour)
	for _, tc := range []struct{ last, want time.Time }{
		{target.Add(-time.Minute), target.Add(-time.Minute)},
		{target.Add(time.Second), target}, // A restore to the end of the archive can replay later commits.
		{time.Time{}, time.Time{}},
	} {
		fork := &Fork{Timeline: 3, Parent: 2, At: 500, LastTime: tc.last}
		s, _ := applyAll(t, NewState(),
			seq(backedUp, RestoreBegin{To: target}, RestoreMove{Fork: fork}, Expire{0, ep(1)},
				RestoreMove{Done: true})...)
		if _, to := s.Groups[0].RecoverableRange(); !to.Equal(tc.want) {
			t.Errorf("last transaction at %s: the range ends at %s, want %s", tc.last, to, tc.want)
		}
		if _, res := s.PlanRestore(RestoreBegin{To: target}, testTime); !res.OK {
			t.Errorf("last transaction at %s: the same target is refused: %v", tc.last, res)
		}
	}
}

// Without a primary, only a restore can find out that the archive reaches further than the state says.
func TestFailedRestoreAllowsTargetBeforeDamage(t *testing.T) {
	beforeDamage := testTime.Add(-time.Second)
	s, _ := applyAll(t, NewState(), seq(backedUp, reportArchived(testTime.Add(-time.Minute)), Expire{0, ep(1)},
		RestoreBegin{Name: Latest}, RestoreMove{Failed: Quote("invalid record"), ArchivedTo: beforeDamage})...)
	if _, res := s.PlanRestore(RestoreBegin{To: beforeDamage}, testTime); !res.OK {
		t.Error(res)
	}
	if _, res := s.PlanRestore(RestoreBegin{To: testTime}, testTime); res.OK {
		t.Error("a later target is accepted")
	}
}
