package decide

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

var (
	cdc     = fsm.Slot{Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput"}
	archive = fsm.Slot{Name: "archive", Type: fsm.Physical}
)

func created(s fsm.Slot) fsm.Slot { s.Created = true; return s }
func dropped(s fsm.Slot) fsm.Slot { s.Dropped = true; return s }

func slot(w fsm.Slot, at fsm.LSN, edit ...func(*ObservedSlot)) ObservedSlot {
	s := ObservedSlot{
		Name: w.Name, Type: w.Type, Database: w.Database, Plugin: w.Plugin,
		WALStatus: "reserved", Restart: at, CatalogXmin: 10,
	}
	if w.Type == fsm.Logical {
		s.Confirmed = at
	}
	for _, f := range edit {
		f(&s)
	}
	return s
}

func lost(s *ObservedSlot)     { s.WALStatus = "lost" }
func active(s *ObservedSlot)   { s.Active = true }
func failover(s *ObservedSlot) { s.Failover = true }
func synced(s *ObservedSlot)   { s.Failover, s.Synced = true, true }

func observed(s ...ObservedSlot) []ObservedSlot { return s }
func wants(s ...fsm.Slot) []fsm.Slot            { return s }

func TestPlanSlots(t *testing.T) {
	const pg15, pg17 = 150004, 170002
	// caughtUp returns the view of a PostgreSQL 15 standby whose copy of cdc is at the primary's position.
	caughtUp := func(protected fsm.LSN, feedback bool, ready ...string) SlotView {
		return SlotView{
			Version: pg15, Wanted: wants(cdc), Local: observed(slot(cdc, 9)), OnPrimary: observed(slot(cdc, 9)),
			Replayed: 20, Protected: map[string]fsm.LSN{"cdc": protected}, Feedback: feedback, Ready: ready,
		}
	}
	for _, tc := range []struct {
		name string
		view SlotView
		want string
	}{
		{"17: a slot without the flag is copied", SlotView{
			Version: pg17, Wanted: wants(created(cdc)), OnPrimary: observed(slot(cdc, 9)),
		}, "S350 copy cdc"},
		{"17: Patroni's copy of a slot without the flag is kept", SlotView{
			Version: pg17, Wanted: wants(created(cdc)),
			Local: observed(slot(cdc, 9)), OnPrimary: observed(slot(cdc, 9)),
		}, ""},
		{"a former primary's failover slot that its consumer has dropped", SlotView{
			Version: pg17, Local: observed(slot(cdc, 9, failover)),
		}, "S400 drop cdc"},
		{"a former primary's failover slot that the new primary has lost", SlotView{
			Version: pg17, Others: wants(cdc), Local: observed(slot(cdc, 9, failover)),
		}, "S400 drop cdc"},
		{"a later slot with the name of a dropped one", SlotView{
			Primary: true, Wanted: wants(fsm.Slot{Name: "cdc", Dropped: true, Gone: true}),
			Local: observed(slot(cdc, 9)),
		}, ""},
		{"nothing wanted", SlotView{Primary: true, Local: observed(
			slot(fsm.Slot{Name: "unmanaged", Type: fsm.Physical}, 1),
			slot(fsm.Slot{Name: "citus_shard_move_slot_1", Type: fsm.Logical}, 1),
		)}, ""},
		{"primary, physical", SlotView{Primary: true, Wanted: wants(archive)}, "S220 create archive"},
		{"primary, physical, again", SlotView{Primary: true, Wanted: wants(created(archive))}, "S220 create archive"},
		{
			"primary, logical",
			SlotView{Primary: true, Wanted: wants(cdc), Databases: []string{"app"}},
			"S220 create cdc",
		},
		{
			"primary, logical, no database yet",
			SlotView{Primary: true, Wanted: wants(cdc), Databases: []string{"postgres"}},
			"S210 report cdc",
		},
		{
			"primary, a missing logical slot is not recreated",
			SlotView{Primary: true, Wanted: wants(created(cdc)), Databases: []string{"app"}},
			"S200 report cdc",
		},
		{
			"primary, just created",
			SlotView{Primary: true, Wanted: wants(cdc), Local: observed(slot(cdc, 5))},
			"S250 created cdc",
		},
		{
			"primary, creation waits for transactions",
			SlotView{Primary: true, Wanted: wants(cdc), Local: observed(slot(cdc, 0, active))},
			"S245 report cdc",
		},
		{
			"primary, nothing to do",
			SlotView{Primary: true, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5))},
			"",
		},
		{
			"primary, physical lost",
			SlotView{Primary: true, Wanted: wants(created(archive)), Local: observed(slot(archive, 5, lost))},
			"S240 drop archive",
		},
		{
			"primary, logical lost",
			SlotView{Primary: true, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5, lost))},
			"S230 report cdc",
		},
		{
			"primary, logical lost and reset",
			SlotView{Primary: true, Wanted: wants(cdc), Local: observed(slot(cdc, 5, lost))},
			"S240 drop cdc",
		},
		{
			"primary, other plugin",
			SlotView{
				Primary: true, Wanted: wants(cdc),
				Local: observed(slot(cdc, 5, func(s *ObservedSlot) { s.Plugin = "test_decoding" })),
			},
			"S120 report cdc",
		},
		{
			"primary, not wanted any more",
			SlotView{Primary: true, Wanted: wants(dropped(cdc)), Local: observed(slot(cdc, 5))},
			"S100 drop cdc",
		},
		{
			"primary, not wanted but in use",
			SlotView{Primary: true, Wanted: wants(dropped(cdc)), Local: observed(slot(cdc, 5, active))},
			"",
		},
		{
			"primary 17, no failover slot",
			SlotView{Primary: true, Version: pg17, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5))},
			"S160 flag cdc",
		},
		{
			"primary 17",
			SlotView{
				Primary: true, Version: pg17, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5, failover)),
			},
			"",
		},

		{"standby, missing on the primary", SlotView{Wanted: wants(cdc, archive)}, ""},
		{"standby, lost on the primary", SlotView{Wanted: wants(cdc), OnPrimary: observed(slot(cdc, 5, lost))}, ""},
		{
			"standby, physical",
			SlotView{Wanted: wants(archive), OnPrimary: observed(slot(archive, 5))},
			"S340 create archive",
		},
		{
			"standby, physical behind",
			SlotView{
				Wanted: wants(archive), Local: observed(slot(archive, 5)), OnPrimary: observed(slot(archive, 9)),
				Replayed: 7,
			},
			"S370 advance archive to 0/7",
		},
		{
			"standby, physical ahead",
			SlotView{
				Wanted: wants(archive), Local: observed(slot(archive, 10)), OnPrimary: observed(slot(archive, 9)),
				Replayed: 12,
			},
			"",
		},
		{
			"standby 15, logical",
			SlotView{Version: pg15, Wanted: wants(cdc), OnPrimary: observed(slot(cdc, 5))},
			"S350 copy cdc",
		},
		{
			"standby 15, logical behind",
			SlotView{
				Version: pg15, Wanted: wants(cdc), Local: observed(slot(cdc, 5)), OnPrimary: observed(slot(cdc, 9)),
				Replayed: 20,
			},
			"S370 advance cdc to 0/9",
		},
		{
			"standby 15, logical lost",
			SlotView{
				Version: pg15, Wanted: wants(cdc), Local: observed(slot(cdc, 5, lost)),
				OnPrimary: observed(slot(cdc, 9)),
			},
			"S330 drop cdc",
		},
		{"standby 15, no feedback yet", caughtUp(9, false), ""},
		{"standby 15, catalog rows may be gone", caughtUp(11, true), ""},
		{"standby 15, usable", caughtUp(9, true), "S360 ready cdc to 0/9"},
		{"standby 15, already marked as ready", caughtUp(9, true, "cdc"), ""},
		{
			"standby 17, copied",
			SlotView{
				Version: pg17, Wanted: wants(cdc), Local: observed(slot(cdc, 5, synced)),
				OnPrimary: observed(slot(cdc, 9, failover)), Replayed: 20,
			},
			"",
		},
		{
			"standby 17, own slot from its time as primary",
			SlotView{
				Version: pg17, Wanted: wants(cdc), Local: observed(slot(cdc, 5, failover)),
				OnPrimary: observed(slot(cdc, 9, failover)), Replayed: 20,
			},
			"S310 drop cdc to 0/9",
		},
		{
			"standby 17, own slot that the primary does not have",
			SlotView{Version: pg17, Wanted: wants(cdc), Local: observed(slot(cdc, 5, failover))},
			"S400 drop cdc",
		},
		{
			"standby 17, not wanted any more",
			SlotView{Version: pg17, Wanted: wants(dropped(cdc)), Local: observed(slot(cdc, 5, synced))},
			"",
		},
		{
			"standby 17, unmanaged failover slot from its time as primary",
			SlotView{
				Version: pg17, Others: wants(cdc), Local: observed(slot(cdc, 5, failover)),
				OnPrimary: observed(slot(cdc, 9, failover)),
			},
			"S310 drop cdc",
		},
		{
			"standby, slot of a shard move from its time as primary",
			SlotView{Version: pg15, Local: observed(slot(fsm.Slot{Name: "citus_shard_split_slot_5_10_6"}, 5))},
			"S410 drop citus_shard_split_slot_5_10_6",
		},
		{
			"standby, unmanaged slot",
			SlotView{Version: pg17, Local: observed(slot(cdc, 5)), OnPrimary: observed(slot(cdc, 9))},
			"",
		},
	} {
		var got []string
		for _, s := range PlanSlots(tc.view) {
			text := fmt.Sprintf("%s %s %s", s.Rule, s.Do, s.Slot.Name)
			if s.To != 0 {
				text += " to " + s.To.String()
			}
			got = append(got, text)
			if s.Reason == "" && s.Condition == nil {
				t.Errorf("%s: no reason", tc.name)
			}
		}
		if text := strings.Join(got, ", "); text != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, text, tc.want)
		}
	}
}

func TestPlanConsumerSlots(t *testing.T) {
	const pg15, pg16, pg17 = 150004, 160002, 170002
	tableSync := fsm.Slot{Name: "pg_16400_sync_16390_7312345678901234567", Type: fsm.Logical, Created: true}
	view := func(version int, here, there []ObservedSlot, edits ...func(*SlotView)) SlotView {
		v := SlotView{
			Version: version, Others: wants(created(cdc), tableSync), Local: here, OnPrimary: there, Replayed: 20,
		}
		for _, edit := range edits {
			edit(&v)
		}
		return v
	}
	primary := func(v *SlotView) { v.Primary = true }
	shared := func(v *SlotView) { v.Shared = []string{"cdc"} }
	takingOver := func(v *SlotView) { v.IsTakingOver = true }
	unlisted := func(v *SlotView) { v.Others = nil }
	droppedBefore := func(v *SlotView) { v.Wanted = wants(fsm.Slot{Name: "cdc", Dropped: true, Gone: true}) }
	temporary := func(s *ObservedSlot) { s.Temporary = true }
	otherPlugin := func(s *ObservedSlot) { s.Plugin = "wal2json" }
	behind, original := observed(slot(cdc, 5)), observed(slot(cdc, 9), slot(tableSync, 9))
	flagged := observed(slot(cdc, 9, failover))
	for name, c := range map[string]struct {
		view SlotView
		want string
	}{
		"the primary sets the flag":           {view(pg17, original, nil, primary), "flag cdc"},
		"not during a takeover":               {view(pg17, original, nil, primary, takingOver), ""},
		"not on a temporary slot":             {view(pg17, observed(slot(cdc, 9, temporary)), nil, primary), ""},
		"not before PostgreSQL 17":            {view(pg16, original, nil, primary), ""},
		"a dropped slot is not created again": {view(pg17, nil, nil, primary), ""},
		"a standby waits before it copies":    {view(pg15, nil, original), "copy cdc after 1m0s"},
		"the slot is still being created":     {view(pg15, nil, observed(slot(cdc, 0))), ""},
		"PostgreSQL cannot finish its copy": {
			view(pg17, observed(slot(cdc, 9, synced, temporary)), flagged), "copy cdc after 1m0s",
		},
		"a copy advances":                    {view(pg16, behind, original, shared), "advance cdc"},
		"also under a name that was dropped": {view(pg15, behind, original, droppedBefore), "advance cdc"},
		"the consumer has dropped the slot":  {view(pg15, behind, nil), "drop cdc"},
		"also while the standby was away":    {view(pg16, behind, nil, shared, unlisted), "drop cdc"},
		"the slot has lost its WAL":          {view(pg15, behind, observed(slot(cdc, 9, lost))), "drop cdc"},
		"the slot has another plugin now":    {view(pg15, behind, observed(slot(cdc, 9, otherPlugin))), "drop cdc"},
		"a delayed standby is missing the database": {
			view(pg15, observed(slot(cdc, 9, func(s *ObservedSlot) { s.Database = "" })), original), "",
		},
		"a standby's own slot stays":  {view(pg16, behind, nil, unlisted), ""},
		"and is not taken for a copy": {view(pg16, behind, original), "report cdc"},
	} {
		var got []string
		for _, s := range PlanSlots(c.view) {
			text := fmt.Sprintf("%s %s", s.Do, s.Slot.Name)
			if s.Delay > 0 {
				text += " after " + s.Delay.String()
			}
			got = append(got, text)
		}
		require.Equal(t, c.want, strings.Join(got, ", "), name)
	}
	require.Equal(t, fsm.SlotCopiesMissing.With("cdc"), CheckSlotCopies(view(pg15, behind, original)))
	require.Equal(t, wants(created(cdc)), UnusableSlotCopies(view(pg15, behind, nil)))
	require.Empty(t, CheckStandbySlots(view(pg16, behind, nil, shared), "m_"))
	g := fsm.Group{OtherSlots: wants(fsm.Slot{Name: "cdc", Type: fsm.Logical, Created: true, Failover: true})}
	require.Equal(t, []string{"cdc"}, ListMissingSlots(g, behind))
	require.Empty(t, ListMissingSlots(g, flagged))
}

func TestUnusableSlotCopies(t *testing.T) {
	v := SlotView{
		Primary: true, Version: 150000, Wanted: wants(created(cdc), created(archive)),
		Local: observed(slot(cdc, 5), slot(archive, 5), slot(fsm.Slot{Name: "unmanaged", Type: fsm.Logical}, 5)),
	}
	if got := UnusableSlotCopies(v); len(got) != 1 || got[0].Name != "cdc" {
		t.Errorf("got %v, want only cdc", got)
	}
	v.Ready = []string{"cdc"}
	if got := UnusableSlotCopies(v); len(got) != 0 {
		t.Errorf("a ready copy is unusable: %v", got)
	}
	v.Ready, v.Version = nil, 170000
	if got := UnusableSlotCopies(v); len(got) != 1 {
		t.Errorf("got %v, want Matriarch's own copy, which is not ready", got)
	}
	v.Local = observed(slot(cdc, 5, synced))
	if got := UnusableSlotCopies(v); len(got) != 0 {
		t.Errorf("PostgreSQL 17 manages its own copies, but got %v", got)
	}
}

func TestSlotConditions(t *testing.T) {
	v := SlotView{Primary: true, Wanted: wants(created(cdc), created(archive)), Local: observed(
		slot(archive, 1, func(s *ObservedSlot) { s.WALStatus = "unreserved" }),
		slot(fsm.Slot{Name: "m_a", Type: fsm.Physical}, 1),
		slot(fsm.Slot{Name: "citus_shard_move_slot_1", Type: fsm.Logical}, 1),
		slot(fsm.Slot{Name: "used", Type: fsm.Physical}, 1, active),
		slot(fsm.Slot{Name: "left", Type: fsm.Physical}, 1),
		slot(fsm.Slot{Name: "gone", Type: fsm.Physical}, 1, lost),
	)}
	want := fsm.Conditions{
		fsm.SlotMissing.With("cdc"), fsm.SlotUnreserved.With("archive"), fsm.UnmanagedSlotIdle.With("left"),
		fsm.UnmanagedSlotLost.With("gone"),
	}
	if got := CheckPrimarySlots(v, "m_"); !slices.Contains(got, fsm.MoveSlotUnused.With("citus_shard_move_slot_1")) {
		t.Errorf("got %q, want the unused slot of a shard move", got)
	}
	v.CitusIsCopying = true
	if got := CheckPrimarySlots(v, "m_"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSlotBeyondTheLimitIsReported(t *testing.T) {
	v := SlotView{Primary: true, Local: observed(slot(cdc, 1, active))}
	require.Empty(t, CheckPrimarySlots(v, "m_"))
	v.Others = slices.Repeat([]fsm.Slot{{Name: "other", Type: fsm.Logical}}, fsm.MaxOtherSlots)
	require.Equal(t, fsm.Conditions{fsm.TooManySlots.With("cdc")}, CheckPrimarySlots(v, "m_"))
}

func TestOnlyTheAdvanceThatCompletesACopyIsProgress(t *testing.T) {
	v := SlotView{Feedback: true, Protected: map[string]fsm.LSN{"cdc": 5}}
	require.False(t, v.WouldCompleteCopy("cdc", 4))
	require.True(t, v.WouldCompleteCopy("cdc", 5))
	v.Ready = []string{"cdc"}
	require.False(t, v.WouldCompleteCopy("cdc", 6), "a busy consumer would keep a stop waiting forever")
}

// TestPlanSlotsIsSafe checks that no plan changes an active or unmanaged slot, advances a slot beyond the primary's
// slot or the replay position, or recreates a logical slot.
func TestPlanSlotsIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lsn := rapid.Map(rapid.Uint64Range(1, 20), func(n uint64) fsm.LSN { return fsm.LSN(n) })
		pool := []fsm.Slot{
			cdc,
			archive,
			{Name: "unmanaged", Type: fsm.Physical},
			{Name: "citus_shard_move_slot_1", Type: fsm.Logical, Database: "app", Plugin: "pgoutput"},
		}
		version := rapid.SampledFrom([]int{150000, 160000, 170000}).Draw(t, "version")
		some := func(label string) (out []ObservedSlot) {
			for _, s := range pool {
				if rapid.Bool().Draw(t, label+s.Name) {
					x := slot(s, lsn.Draw(t, "at"))
					x.Active = rapid.Bool().Draw(t, "active")
					x.Failover = s.Type == fsm.Logical && version >= fsm.FailoverSlotsVersion &&
						rapid.Bool().Draw(t, "failover")
					x.Synced = x.Failover && rapid.Bool().Draw(t, "synced")
					x.WALStatus = rapid.SampledFrom([]string{"reserved", "lost", "unreserved"}).Draw(t, "wal")
					x.CatalogXmin = rapid.Uint32().Draw(t, "xmin")
					out = append(out, x)
				}
			}
			return out
		}
		v := SlotView{
			Primary: rapid.Bool().Draw(t, "primary"), Version: version,
			Local: some("here"), Replayed: lsn.Draw(t, "replayed"), Feedback: rapid.Bool().Draw(t, "feedback"),
		}
		if !v.Primary {
			v.OnPrimary = some("there")
		}
		for _, w := range pool[:2] {
			if rapid.Bool().Draw(t, "wanted"+w.Name) {
				w.Created, w.Dropped = rapid.Bool().Draw(t, "made"), rapid.Bool().Draw(t, "dropped")
				v.Wanted = append(v.Wanted, w)
			}
		}
		for _, other := range pool[:1] {
			if rapid.Bool().Draw(t, "known"+other.Name) {
				v.Others = append(v.Others, other)
			}
		}
		for _, s := range PlanSlots(v) {
			here, there := slotNamed(v.Local, s.Slot.Name), slotNamed(v.OnPrimary, s.Slot.Name)
			require.NotEqual(t, "unmanaged", s.Slot.Name, s)
			wanted := slices.ContainsFunc(v.Wanted, func(w fsm.Slot) bool { return w.Name == s.Slot.Name })
			switch s.Do {
			case SlotDrop:
				require.False(t, here.Active, "%+v: %+v", s, here)
				require.False(t, here.Synced && !v.Primary, "%+v: %+v", s, here)
				isLeftOver := isCitusSlot(here.Name) || here.Failover || v.Version < standbyDecodingVersion
				require.True(t, wanted || !v.Primary && isLeftOver, "%+v: %+v", s, here)
			case SlotAdvance:
				require.False(t, v.Primary, s)
				require.False(t, here.Active, "%+v: %+v", s, here)
				require.LessOrEqual(t, s.To, there.position(), s)
				require.LessOrEqual(t, s.To, v.Replayed, s)
				require.Greater(t, s.To, here.position(), s)
			case SlotCreate:
				require.Nil(t, here, s)
				require.False(t, s.Slot.Dropped, s)
				require.False(t, s.Slot.Type == fsm.Logical && (s.Slot.Created || !v.Primary), s)
			case SlotCopy, SlotReady:
				require.False(t, v.Primary, s)
				require.False(t, there.Failover && (s.Do == SlotReady || s.Delay == 0), s)
				require.Equal(t, fsm.Logical, s.Slot.Type, s)
			}
		}
	})
}

// TestCheckSlotCopies checks that a standby reports the slots that its promotion would lose.
func TestCheckSlotCopies(t *testing.T) {
	const pg15, pg17 = 150004, 170002
	for _, tc := range []struct {
		name string
		view SlotView
		want string
	}{
		{"no copy", SlotView{Version: pg15, Wanted: wants(created(cdc))}, "cdc"},
		{
			"a copy that is not ready",
			SlotView{Version: pg15, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5))},
			"cdc",
		},
		{
			"a ready copy",
			SlotView{Version: pg15, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5)), Ready: []string{"cdc"}},
			"",
		},
		{
			"a ready copy that is gone",
			SlotView{Version: pg15, Wanted: wants(created(cdc)), Ready: []string{"cdc"}},
			"cdc",
		},
		{
			"PostgreSQL copies it",
			SlotView{Version: pg17, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5, synced))},
			"",
		},
		{
			"PostgreSQL is about to copy it",
			SlotView{
				Version: pg17, Wanted: wants(created(cdc)),
				Local: observed(slot(cdc, 5, synced, func(s *ObservedSlot) { s.Temporary = true })),
			},
			"cdc",
		},
		{
			"a copy that has lost its WAL",
			SlotView{Version: pg17, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5, synced, lost))},
			"cdc",
		},
		{
			"own slot from its time as primary",
			SlotView{Version: pg17, Wanted: wants(created(cdc)), Local: observed(slot(cdc, 5, failover))},
			"cdc",
		},
		{
			"not created, dropped, or physical",
			SlotView{Version: pg15, Wanted: wants(cdc, created(dropped(cdc)), created(archive))},
			"",
		},
	} {
		if got := CheckSlotCopies(tc.view); (got.Code == "") != (tc.want == "") || got.Args[0] != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestPlanSlotsAfterFailover(t *testing.T) {
	reset := cdc
	reset.Unsafe = &fsm.SlotFork{Epoch: ep(2), LSN: 5}
	primary := func(wanted fsm.Slot, here ...ObservedSlot) SlotView {
		return SlotView{Primary: true, Wanted: wants(wanted), Local: here}
	}
	standby := func(at fsm.LSN) SlotView {
		return SlotView{
			Wanted: wants(created(cdc)), Local: observed(slot(cdc, at)), OnPrimary: observed(slot(cdc, 9)),
			Replayed: 20,
		}
	}
	withoutDatabase := primary(created(cdc))
	withoutDatabase.Databases = []string{"postgres"}
	for _, tc := range []struct {
		name string
		view SlotView
		want string
	}{
		{"an unsafe slot is kept", primary(created(reset), slot(cdc, 5)), ""},
		{"a reset drops it", primary(reset, slot(cdc, 5)), "S190"},
		{"a reset waits for the consumer", primary(reset, slot(cdc, 5, active)), "S185"},
		{"the report ends when the slot is gone", primary(reset), "S180"},
		{"the database was dropped", withoutDatabase, "S210"},
		{"a copy is ahead of replay and of the primary", standby(30), "S335"},
		{"a copy is ahead of a restarted primary only", standby(15), ""},
	} {
		var rules []string
		for _, step := range PlanSlots(tc.view) {
			rules = append(rules, step.Rule)
		}
		if got := strings.Join(rules, " "); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestStandbyExpectsNoCopyOfALostSlot(t *testing.T) {
	v := SlotView{Version: 150004, Wanted: wants(created(cdc))}
	v.LostOnPrimary = SlotsLostOnPrimary(v)
	if CheckSlotCopies(v).Code != "" {
		t.Error(CheckSlotCopies(v))
	}
	v.OnPrimary = observed(slot(cdc, 5))
	v.LostOnPrimary = SlotsLostOnPrimary(v)
	if CheckSlotCopies(v).Code == "" {
		t.Error("the missing copy is not reported")
	}
}

func TestLastServedGrant(t *testing.T) {
	type lineage = map[fsm.Timeline]fsm.Epoch
	g := fsm.Group{Grants: []fsm.Grant{
		{Epoch: ep(1), Holder: "a", Timeline: 2},
		{Epoch: ep(2), Holder: "b", Timeline: 3},
		{Epoch: ep(3), Holder: "c"},
		{Epoch: ep(4), Holder: "b"},
	}}
	for _, tc := range []struct {
		name    string
		lineage lineage
		want    fsm.Epoch
	}{
		{"never followed the last primary", lineage{2: ep(1)}, ep(1)},
		{"followed the last primary", lineage{2: ep(1), 3: ep(2)}, ep(2)},
		{"claimed a grant and released it", lineage{0: ep(3), 2: ep(1), 3: ep(2)}, ep(2)},
		{"crashed before it stored its own timeline", lineage{0: ep(2), 2: ep(1)}, ep(2)},
	} {
		if got := LastServedGrant(g, tc.lineage).Epoch; got != tc.want {
			t.Errorf("%s: epoch %s, want %s", tc.name, got, tc.want)
		}
	}
}

func TestCopyNeedsItsWAL(t *testing.T) {
	at := func(restart fsm.LSN) []ObservedSlot {
		s := slot(cdc, 50)
		s.Restart = restart
		return observed(s)
	}
	for name, tc := range map[string]struct {
		here, there []ObservedSlot
		want        SlotAction
	}{
		"the slot begins before the standby's WAL": {nil, at(15), SlotCopy},
		"the consumer has advanced":                {nil, at(16), SlotCopy},
		"a copy begins before the standby's WAL":   {at(15), at(40), SlotDrop},
		"a copy has its WAL":                       {at(16), at(40), ""},
	} {
		view := SlotView{Wanted: wants(created(cdc)), Local: tc.here, OnPrimary: tc.there, Replayed: 60, OldestWAL: 16}
		var got SlotAction
		for _, step := range PlanSlots(view) {
			got = step.Do
		}
		if got != tc.want {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}
