package pause

import (
	"errors"
	"testing"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
)

func TestCheckMovesDuringVersionMismatch(t *testing.T) {
	from, to := plan.Addr{Host: "a"}, plan.Addr{Host: "b"}
	moving := []plan.Finding{plan.ShardMoving.With(1, "t", "app", coded.AsFormer(from), to)}
	failure := errors.New("query failed")
	for name, tc := range map[string]struct {
		library  fsm.CitusVersion
		running  []plan.Finding
		err      error
		refusals int
	}{
		"query fails":                   {"13.2.2", nil, failure, 1},
		"query fails during a mismatch": {"14.0.1", nil, failure, 0},
		"move runs during a mismatch":   {"14.0.1", moving, nil, 1},
	} {
		c := checker{seen: map[fsm.GroupID]plan.Actual{1: {Extension: "13.2-1", Library: tc.library}}}
		c.checkMoves(tc.running, tc.err)
		if len(c.refusals) != tc.refusals {
			t.Errorf("%s: refusals %+v, want %d", name, c.refusals, tc.refusals)
		}
	}
}
