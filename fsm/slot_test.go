package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSlotCommands(t *testing.T) {
	logical := Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}
	put := func(s Slot) SlotPut { return SlotPut{Group: 0, Slot: s} }
	for _, tc := range []struct {
		name   string
		first  []Command
		cmd    Command
		refuse string
	}{
		{"logical", nil, put(logical), ""},
		{"physical", nil, put(Slot{Name: "archive", Type: Physical}), ""},
		{"twice", []Command{put(logical)}, put(logical), "already exists"},
		{"another of that name", []Command{put(logical)}, put(Slot{Name: "cdc", Type: Physical}), "drop it first"},
		{
			"after it was dropped",
			[]Command{put(logical), SlotDrop{0, "cdc"}},
			put(Slot{Name: "cdc", Type: Physical}), "",
		},
		{"reset", []Command{put(logical)}, SlotPut{Group: 0, Slot: logical, Reset: true}, ""},
		{"reset, unknown", nil, SlotPut{Group: 0, Slot: logical, Reset: true}, "not a permanent slot"},
		{"reserved for standbys", nil, put(Slot{Name: "m_a", Type: Physical}), "slots of standbys"},
		{"reserved for Citus", nil, put(Slot{Name: "citus_shard_move_slot_1", Type: Physical}), "reserved for Citus"},
		{"bad name", nil, put(Slot{Name: "A-b", Type: Physical}), "lower-case letters"},
		{"no plugin", nil, put(Slot{Name: "a", Type: Logical, Database: "app"}), "needs a database and a plugin"},
		{
			"physical with database",
			nil, put(Slot{Name: "a", Type: Physical, Database: "app"}), "cannot have a database",
		},
		{"no type", nil, put(Slot{Name: "a"}), "physical or logical"},
		{"unknown group", nil, SlotPut{Group: 7, Slot: logical}, "group 7"},
		{"drop unknown", nil, SlotDrop{0, "cdc"}, "not a permanent slot"},
		{"created unknown", nil, SlotCreated{0, "cdc"}, "not a permanent slot"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, _ := applyAll(t, NewState(), append([]Command{boot}, tc.first...)...)
			_, res := applyAll(t, s, tc.cmd)
			if res.OK != (tc.refuse == "") || !strings.Contains(res.Reason, tc.refuse) {
				t.Errorf("%+v, want %q", res, tc.refuse)
			}
		})
	}
}

func TestSlotsAreRemembered(t *testing.T) {
	logical := Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}
	s, _ := applyAll(t, NewState(), boot, SlotPut{Group: 0, Slot: logical}, SlotCreated{0, "cdc"})
	got := s.Groups[0].Slots
	require.Len(t, got, 1)
	require.True(t, got[0].Created, "Created of %+v", got)
	require.True(t, s.Groups[0].HasCopiedSlots(), "HasCopiedSlots")
	before := s
	s, _ = applyAll(t, s, SlotPut{Group: 0, Slot: logical, Reset: true})
	if s.Groups[0].Slots[0].Created || !before.Groups[0].Slots[0].Created {
		t.Errorf("%+v, and the state before %+v", s.Groups[0].Slots, before.Groups[0].Slots)
	}
	s, _ = applyAll(t, s, SlotDrop{0, "cdc"})
	require.True(t, s.Groups[0].Slots[0].Dropped, "Dropped")
	require.False(t, s.Groups[0].HasCopiedSlots(), "HasCopiedSlots")
	for range 2 * MaxSlots { // The oldest dropped slots are forgotten first.
		name := "s" + strings.Repeat("x", len(s.Groups[0].Slots)) + string(rune('a'+s.Index%26))
		s, _ = applyAll(t, s, SlotPut{Group: 0, Slot: Slot{Name: name, Type: Physical}}, SlotDrop{0, name})
	}
	if n := len(s.Groups[0].Slots); n > MaxSlots {
		t.Errorf("%d slots are remembered", n)
	}
}

var cdcSlot = Slot{Name: "cdc", Type: Logical, Database: "app", Plugin: "pgoutput"}

// stateWithSlots returns a group whose primary a, in epoch 1 on timeline 2, has a logical and a physical slot.
func stateWithSlots(t *testing.T, version int) *State {
	t.Helper()
	s, _ := applyAll(t, NewState(), seq(withSyncSet,
		SlotPut{Slot: cdcSlot}, SlotCreated{0, "cdc"}, SlotPut{Slot: Slot{Name: "wal", Type: Physical}},
		SlotCreated{0, "wal"},
		SlotsObserved{Epoch: ep(1), Slots: []Slot{{Name: "cdc", Failover: version >= FailoverSlotsVersion}}},
		Tick{map[NodeID]Report{"a": {PGVersion: version}, "b": {PGVersion: version}, "c": {PGVersion: version}}})...)
	return s
}

func promotedAt(epoch uint64, parent Timeline, fork LSN) Promoted {
	return Promoted{Epoch: ep(epoch), Timeline: Timeline(epoch + 1), Parent: parent, Fork: fork}
}

// TestOtherSlots follows two slots that a consumer has created, one of which has the flag failover.
func TestOtherSlots(t *testing.T) {
	plain := Slot{Name: "plain", Type: Logical, Database: "app", Plugin: "pgoutput"}
	flagged := Slot{Name: "flagged", Type: Logical, Database: "app", Plugin: "pgoutput", Failover: true}
	cdc := cdcSlot
	cdc.Failover = true
	observe := func(epoch uint64, slots ...Slot) Command {
		return SlotsObserved{Epoch: ep(epoch), Slots: append(slots, cdc)}
	}
	promote := func(holder NodeID, missing ...string) []Command {
		done := promotedAt(2, 2, 400)
		done.MissingSlots = missing
		return []Command{Expire{0, ep(1)}, grantTo(holder, 1, "c"), done}
	}
	then := func(commands ...Command) []Command { return append(promote("b", "plain"), commands...) }
	for _, c := range []struct {
		name     string
		commands []Command
		want     string // the logical slots; ! marks a lost one, ? an unsafe one, and + a permanent one
	}{
		{"observed", nil, "cdc+ plain flagged"},
		{"dropped by its consumer", []Command{observe(1, flagged)}, "cdc+ flagged"},
		{"permanent, dropped with SQL, and created again", []Command{SlotsObserved{Epoch: ep(1)}, observe(1)}, "cdc+!"},
		{"restart", promote("a"), "cdc+ plain flagged"},
		{"restore", promote("a", "cdc", "plain", "flagged"), "cdc+! plain! flagged!"},
		{"failover", then(observe(2, flagged)), "cdc+ plain! flagged"},
		{"failover to a node with a copy", promote("b"), "cdc+ plain? flagged"},
		{"created again by its consumer", then(observe(2, plain, flagged)), "cdc+ plain! flagged"},
		{"added", append([]Command{SlotPut{Slot: plain}}, promote("b")...), "cdc+ plain+? flagged"},
		{"added after the loss", then(SlotPut{Slot: plain}), "cdc+ plain+! flagged"},
		{"kept", then(SlotClearUnsafe{Name: "plain", Epoch: ep(2)}, observe(2, plain)), "cdc+ plain"},
		{"dropped", then(SlotDrop{0, "plain"}, observe(2)), "cdc+"},
		{"dropped, but in use again", then(SlotDrop{0, "plain"}, observe(2, plain)), "cdc+ plain"},
		{"permanent, dropped, and in use", []Command{SlotDrop{0, "cdc"}, observe(1, plain)}, "plain"},
		{"dropped, and created later", then(SlotDrop{0, "plain"}, observe(2), observe(2, plain)), "cdc+ plain"},
	} {
		t.Run(c.name, func(t *testing.T) {
			commands := append([]Command{observe(1, plain, flagged)}, c.commands...)
			s, res := applyAll(t, stateWithSlots(t, 170002), commands...)
			var got []string
			for _, slot := range s.Groups[0].ListSlots() {
				text := slot.Name
				if _, isOther := findSlot(s.Groups[0].OtherSlots, slot.Name); !isOther {
					text += "+"
				}
				if slot.WasLost() {
					text += "!"
				} else if slot.IsUnsafe() {
					text += "?"
				}
				if slot.Type == Logical {
					got = append(got, text)
				}
			}
			if !res.OK || strings.Join(got, " ") != c.want {
				t.Errorf("got %q and %+v, want %q", got, res, c.want)
			}
		})
	}
}

func TestOtherSlotsAreLostBeforeProtocol4(t *testing.T) {
	s := stateWithSlots(t, 150004)
	s.Cluster.ActiveProtocol = SlotCopiesProtocol - 1
	plain := Slot{Name: "plain", Type: Logical, Database: "app", Plugin: "pgoutput"}
	s, res := applyAll(t, s, SlotsObserved{Epoch: ep(1), Slots: []Slot{plain}}, Expire{0, ep(1)}, grantTo("b", 1, "c"),
		promotedAt(2, 2, 400))
	require.True(t, res.OK, res)
	require.True(t, s.Groups[0].OtherSlots[0].WasLost())
}

func TestOtherSlotsAreBounded(t *testing.T) {
	observed := SlotsObserved{Epoch: ep(1)}
	for i := range MaxOtherSlots + 1 {
		observed.Slots = append(observed.Slots, Slot{Name: fmt.Sprint("s", i), Type: Logical, Database: "a\x1bb"})
	}
	s := stateWithSlots(t, 170002)
	s.Cluster.ActiveProtocol = SlotCopiesProtocol - 1
	s, _ = applyAll(t, s, observed)
	require.Len(t, s.Groups[0].OtherSlots, formerMaxOtherSlots)
	require.False(t, observed.Changes(s.Groups[0], SlotCopiesProtocol-1), "the primary would report them again")

	s.Cluster.ActiveProtocol = SlotCopiesProtocol
	require.True(t, observed.Changes(s.Groups[0], SlotCopiesProtocol))
	s, _ = applyAll(t, s, observed)
	require.Len(t, s.Groups[0].OtherSlots, MaxOtherSlots)
	require.False(t, observed.Changes(s.Groups[0], SlotCopiesProtocol), "the primary would report them again")
	require.Equal(t, []string{"s1000"}, s.Groups[0].ListExcessSlots(observed.Slots))
	if _, res := applyAll(t, s, SlotsObserved{Epoch: ep(7)}); res.OK {
		t.Error("a node without the lease has changed the slots")
	}
}
