package operate

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/util/tty"
	"matriarch/test/harness/clitest"
)

func TestEndQuestionWarnsThatStoppedPrimaryMayBeReplaced(t *testing.T) {
	plan := &ops.MaintenancePlan{
		Holder: fsm.Node{Name: "db1"}, Servers: ops.Servers{{Node: "db1", Primary: true, State: ops.ServerStopped}},
	}
	got := endQuestion("", plan)
	if !strings.Contains(got, "a standby may be promoted") || strings.Contains(got, "group") {
		t.Errorf("the question is %q", got)
	}
}

func TestSlotsListPrintsOneLinePerSlotAt100Columns(t *testing.T) {
	row := slotRow{
		Node: "coord-1", Kind: "permanent",
		Name: "m_" + strings.Repeat("f", 32), Type: fsm.Logical, Database: "warehouse", Plugin: "test_decoding",
		WALStatus: "unreserved", Retained: 100 << 20,
	}
	var out strings.Builder
	slotView{Slots: []slotRow{row, row}, showsGroups: true}.render(tty.Stream{Writer: &out, Width: 100})
	clitest.WantFits(t, "slots list", out.String(), 100)
	if n := strings.Count(out.String(), "Slot"); n != 1 {
		t.Errorf("the header is printed %d times:\n%s", n, &out)
	}
}
