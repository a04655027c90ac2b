package decide_test

import (
	"matriarch/fsm/decide"
	"matriarch/internal/view"
)

func init() { decide.DescribeForTest = view.Describe }
