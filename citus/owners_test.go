package citus

import (
	"strings"
	"testing"

	"matriarch/citus/plan"
)

func TestOwnerProblemText(t *testing.T) {
	o := tableOwner{name: `a"b`, table: "t", canLogin: true}
	at := plan.Addr{Host: "10.0.0.5", Port: 5432}
	got := o.problem(1, at).String()
	if !strings.Contains(got, `set-password "a""b"`) || !strings.Contains(got, "group 1 at 10.0.0.5:5432") {
		t.Error(got)
	}
}
