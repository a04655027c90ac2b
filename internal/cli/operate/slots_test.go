package operate

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestSlotsChange(t *testing.T) {
	logical := fsm.Slot{Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput"}
	for _, tc := range []struct {
		args     string
		want     fsm.Command // nil if the command is refused
		wantText string
	}{
		{
			"add archive --group 1",
			fsm.SlotPut{Group: 1, Slot: fsm.Slot{Name: "archive", Type: fsm.Physical}},
			"slot archive (physical) is now permanent in group 1",
		},
		{
			"add cdc --type logical --database app --plugin pgoutput",
			fsm.SlotPut{Slot: logical},
			"slot cdc (logical, database app, plugin pgoutput) is now permanent in group 0",
		},
		{"add cdc --type logical", nil, "needs a database and a plugin"},
		{"add m_x", nil, "slots of standbys"},
		{"add", nil, "NAME"},
		{"drop archive --group 1", fsm.SlotDrop{Group: 1, Name: "archive"}, "dropped once no client uses it"},
		{
			"reset cdc", fsm.SlotPut{Slot: fsm.Slot{
				Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput",
				Created: true,
			}, Reset: true}, "will be recreated",
		},
		{"drop archive", fsm.SlotDrop{Group: 1, Name: "archive"}, "slot archive of group 1 will be dropped"},
		{"drop archive --group 0", nil, "does not exist"},
		{"reset other", nil, "does not exist"},
	} {
		t.Run(tc.args, func(t *testing.T) {
			f := clitest.NewFake()
			createSlots := func(fsm.Command) (fsm.Result, error) {
				f.EditGroup(0, func(g *fsm.Group) { slot := logical; slot.Created = true; g.Slots = []fsm.Slot{slot} })
				f.EditGroup(1, func(g *fsm.Group) {
					g.Slots = []fsm.Slot{{Name: "archive", Type: fsm.Physical, Created: true}}
				})
				return fsm.Result{OK: true}, nil
			}
			f.OnSubmit = createSlots
			if !strings.HasPrefix(tc.args, "add") {
				_, _ = createSlots(nil)
			}
			got := clitest.Invoke(t, f, "", append([]string{"slots"}, strings.Fields(tc.args)...)...)
			if !strings.Contains(got.Out+got.Err, tc.wantText) || (got.Code == 0) != (tc.want != nil) {
				t.Errorf("%+v, want %q", got, tc.wantText)
			}
			var want []fsm.Command
			if tc.want != nil {
				want = append(want, tc.want)
			}
			if diff := cmp.Diff(want, f.Submitted); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestSlotsAddWaitsForSlot checks that 'slots add' waits until the slot exists, or else says why it does not exist.
func TestSlotsAddWaitsForSlot(t *testing.T) {
	f := clitest.NewFake()
	f.EditNode(viewtest.Coord1, func(n *fsm.Node) {
		n.Report.Conditions = fsm.Conditions{fsm.SlotLost.With("cdc2"), fsm.SlotCreationWaits.With("cdc")}
	})
	got := clitest.Invoke(t, f, "", "slots", "add", "cdc", "--wait", "1ms")
	const want = "does not exist on the primary yet: slot cdc: creation is waiting for open transactions"
	require.Equal(t, 1, got.Code, "exit code of %+v", got)
	require.Contains(t, got.Err, want)
}

func TestSlotsList(t *testing.T) {
	f := clitest.NewFake()
	f.EditGroup(0, func(g *fsm.Group) { g.Slots = []fsm.Slot{{Name: "cdc", Type: fsm.Logical, Created: true}} })
	st := f.Nodes[viewtest.Coord1]
	st.Self.Slots = []decide.ObservedSlot{
		{Name: "m_a", Type: fsm.Physical, Active: true, WALStatus: "reserved", Retained: 2048},
		{Name: "manual", Type: fsm.Physical, WALStatus: "lost"},
	}
	f.EditNode(viewtest.Coord1, func(n *fsm.Node) {
		n.Report.Conditions.Add(fsm.UnmanagedSlotLost.With("manual"))
	})
	delete(f.Nodes, viewtest.Coord3)
	got := clitest.Invoke(t, f, "", "slots", "list")
	clitest.Golden(t, "slots-list", got.Out)
	got = clitest.Invoke(t, f, "", "list")
	if !strings.Contains(got.Out, "- coord-1: slot manual has lost") {
		t.Errorf("list does not mention the unmanaged slot:\n%s", got.Out)
	}
	got = clitest.Invoke(t, f, "", "status", "coord-1")
	if !strings.Contains(got.Out, "slot manual (physical, other): not in use, WAL lost") {
		t.Errorf("status:\n%s", got.Out)
	}
}

func TestSlotsDropUnmanagedSlot(t *testing.T) {
	for isActive, want := range map[bool]string{false: "db2 is dropped on the primary", true: "is in use on coord-1"} {
		f := clitest.NewFake()
		f.EditNode(viewtest.Coord2, func(n *fsm.Node) {
			standby := decide.SlotView{Local: []decide.ObservedSlot{{Name: "db2"}}}
			n.Report.Conditions = decide.CheckStandbySlots(standby, "m_")
		})
		f.Nodes[viewtest.Coord1].Self.Slots = []decide.ObservedSlot{{Name: "db2", Active: isActive}}
		got := clitest.Invoke(t, f, "", "slots", "drop", "db2", "--dry-run")
		if !strings.Contains(got.Out+got.Err, want) || (got.Code != 0) != isActive {
			t.Errorf("%+v, want %q", got, want)
		}
	}
}
