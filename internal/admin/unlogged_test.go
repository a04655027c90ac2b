package admin

import (
	"testing"

	"matriarch/fsm"
)

func TestUnloggedTablesRequireOperator(t *testing.T) {
	if takes, err := TakesCall(&fsm.State{}, CallUnloggedTables, nil); err != nil || takes.Role != fsm.Operator {
		t.Errorf("the call requires the role %q, error %v; want operator", takes.Role, err)
	}
}
