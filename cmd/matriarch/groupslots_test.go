package main

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/agent"
	"matriarch/internal/view/viewtest"
)

var cdcSlot = fsm.Slot{Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput", Made: true}

// fakeWithSlot returns a cluster whose group 1 has a permanent slot, and whose primary reports the given slots.
func fakeWithSlot(slot fsm.Slot, reported ...agent.SlotSeen) *fake {
	f := newFake()
	f.group(1, func(g *fsm.Group) { g.Slots = []fsm.Slot{slot} })
	f.nodes[f.st.State.Groups[1].Lease.Holder].Self.Slots = reported
	f.citus = func(fsm.NodeID, string, admin.CitusRequest) ([]admin.CitusAnswer, error) {
		return []admin.CitusAnswer{{Database: "app"}}, nil
	}
	return f
}

func TestRemoveKeepsUnreadSlots(t *testing.T) {
	dropped := cdcSlot
	dropped.Dropped = true
	physical := fsm.Slot{Name: "cdc", Type: fsm.Physical}
	behind := agent.SlotSeen{Name: "cdc", Restart: 1000, Confirmed: 1500, Retained: 600}
	for name, tt := range map[string]struct {
		slot    fsm.Slot
		seen    agent.SlotSeen
		silent  bool
		refusal string
	}{
		"unread": {cdcSlot, behind, false, "slot cdc of group 1 has unread changes"},
		"all read": {
			cdcSlot, agent.SlotSeen{Name: "cdc", Restart: 1000, Confirmed: 1600, Retained: 600}, false, "",
		},
		"dropped":       {dropped, behind, false, ""},
		"physical":      {physical, agent.SlotSeen{Name: "cdc", Restart: 1000, Retained: 1}, false, "has unread"},
		"not reported":  {cdcSlot, agent.SlotSeen{Name: "other"}, false, "position is not known"},
		"a silent node": {cdcSlot, behind, true, "position is not known"},
	} {
		f := fakeWithSlot(tt.slot, tt.seen)
		delete(f.st.State.Nodes, viewtest.Work1)
		f.group(1, func(g *fsm.Group) { g.Retired, g.Sync.Pairs = true, []fsm.Pair{{}} })
		if tt.silent {
			delete(f.nodes, f.st.State.Groups[1].Lease.Holder)
		}
		got := invoke(t, f, "", "remove", "work1-2", "--yes")
		refused := tt.refusal != ""
		if (got.code != 0) != refused || (len(f.got) == 0) != refused || !strings.Contains(got.err, tt.refusal) {
			t.Errorf("%s: %+v, submitted %+v", name, got, f.got)
		}
	}
}

func TestCitusCommandsNameUnreadSlots(t *testing.T) {
	for _, args := range []string{"drain 1", "remove-group 1 --yes", "drain 1 -o json"} {
		f := fakeWithSlot(cdcSlot, agent.SlotSeen{Name: "cdc", Restart: 1000, Confirmed: 1000, Retained: 600})
		got := invoke(t, f, "", strings.Fields("citus "+args)...)
		text := got.out
		if strings.HasSuffix(args, "json") {
			text = got.err
		}
		if got.code != 0 || !strings.Contains(text, "warning: slot cdc of group 1 has unread changes") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestCitusCommandsNameMissingSlots(t *testing.T) {
	const want = "group 7 has no slot cdc, which group 1 has"
	for _, args := range []string{"rebalance --plan", "rebalance", "drain 1", "add-group 7"} {
		for _, slots := range [][]fsm.Slot{nil, {cdcSlot}} {
			f := fakeWithSlot(cdcSlot)
			f.st.State.Groups[7] = fsm.Group{ID: 7, Slots: slots, Retired: args == "add-group 7"}
			if args == "add-group 7" {
				status := databaseStatus()
				status.Nodes[0].Rows[1].Group = 7
				f.citus = func(fsm.NodeID, string, admin.CitusRequest) ([]admin.CitusAnswer, error) {
					return statusAnswers(status), nil
				}
			}
			got := invoke(t, f, "", strings.Fields("citus "+args)...)
			if got.code != 0 || strings.Contains(got.out, want) != (slots == nil) {
				t.Errorf("%s, slots %v: %+v", args, slots, got)
			}
		}
	}
}

func TestRemoveGroupDropsCopiesOnlyIfAsked(t *testing.T) {
	for args, want := range map[string]bool{"--yes": false, "--yes --drop-copies": true} {
		f := newFake()
		f.citus = func(_ fsm.NodeID, _ string, r admin.CitusRequest) ([]admin.CitusAnswer, error) {
			if r.DropCopies != want {
				t.Errorf("%s: request %+v", args, r)
			}
			return nil, nil
		}
		if got := invoke(t, f, "", strings.Fields("citus remove-group 1 "+args)...); got.code != 0 {
			t.Errorf("%s: %+v", args, got)
		}
	}
}
