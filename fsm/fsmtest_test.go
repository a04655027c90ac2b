package fsm_test

import (
	"matriarch/fsm"
	"matriarch/test/harness/fsmtest"
)

func init() { fsm.CheckInvariants = fsmtest.CheckInvariants }
