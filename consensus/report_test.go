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
			report := fsm.Report{Why: "one\ntwo\x1b" + strings.Repeat("x", 100_000)}
			if _, err := sender.Keepalive(t.Context(), lease.Keepalive{Node: sender.id, Report: report}); err != nil {
				t.Fatal(err)
			}
			return leader.State().Nodes[sender.id].Report
		}
		first := send()
		if !strings.HasPrefix(first.Why, "one; two x") || len(first.Why) > 4096 {
			t.Errorf("the state has %d bytes: %.20q", len(first.Why), first.Why)
		}
		if second := send(); !second.At.Equal(first.At) {
			t.Error("the unchanged report was replicated again")
		}
	})
}
