package consensus

import (
	"strings"
	"testing"

	"matriarch/consensus/lease"
	"matriarch/fsm"
)

func TestUnprintableReportIsReplicatedOnce(t *testing.T) {
	bubble(t, func(t *testing.T, h *harness) {
		all := h.cluster(0, 0, 0)
		leader := h.leader()
		sender := others(all, leader)[0]
		send := func() fsm.Report {
			report := fsm.Report{Conditions: fsm.Conditions{fsm.ActionFailed.With("one\ntwo\x1b" + strings.Repeat("x", 100_000))}}
			if _, err := sender.Keepalive(t.Context(), lease.Keepalive{Node: sender.id, Report: report}); err != nil {
				t.Fatal(err)
			}
			return leader.State().Nodes[sender.id].Report
		}
		first := send()
		if why := first.Conditions[0].Args[0]; !strings.HasPrefix(why, "one; two x") || len(why) > 4096 {
			t.Errorf("the state has %d bytes: %.20q", len(why), why)
		}
		if second := send(); !second.At.Equal(first.At) {
			t.Error("the unchanged report was replicated again")
		}
	})
}
