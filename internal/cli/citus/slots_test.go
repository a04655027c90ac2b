package citus

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/test/harness/clitest"
)

func TestCitusCommandsNameUnreadSlots(t *testing.T) {
	for _, args := range []string{"drain 1", "remove-group 1 --yes", "drain 1 -o json"} {
		f := clitest.FakeWithSlot(clitest.CDCSlot,
			decide.ObservedSlot{Name: "cdc", Restart: 1000, Confirmed: 1000, Retained: 600})
		got := clitest.Invoke(t, f, "", strings.Fields("citus "+args)...)
		text := got.Out
		if strings.HasSuffix(args, "json") {
			text = got.Err
		}
		if got.Code != 0 || !strings.Contains(text, "warning: slot cdc of group 1 has unread changes") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestCitusCommandsNameMissingSlots(t *testing.T) {
	const want = "group 7 has no slot cdc, which group 1 has"
	for _, args := range []string{"rebalance --plan", "rebalance", "drain 1", "add-group 7"} {
		for _, slots := range [][]fsm.Slot{nil, {clitest.CDCSlot}} {
			f := clitest.FakeWithSlot(clitest.CDCSlot)
			f.Leader.State.Groups[7] = fsm.Group{ID: 7, Slots: slots, Retired: args == "add-group 7"}
			if args == "add-group 7" {
				status := databaseStatus()
				status.Nodes[0].Rows[1].Group = 7
				f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
					return statusAnswers(status), nil
				}
			}
			got := clitest.Invoke(t, f, "", strings.Fields("citus "+args)...)
			if got.Code != 0 || strings.Contains(got.Out, want) != (slots == nil) {
				t.Errorf("%s, slots %v: %+v", args, slots, got)
			}
		}
	}
}
