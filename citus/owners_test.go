package citus

import (
	"strings"
	"testing"

	"matriarch/citus/cituswording"
	"matriarch/citus/plan"
)

func TestOwnerProblemText(t *testing.T) {
	o := tableOwner{name: `a"b`, table: "t", canLogin: true}
	at := plan.Addr{Host: "10.0.0.5", Port: 5432}
	for want, problem := range map[string]plan.Finding{
		`GRANT matriarch_links TO "a""b"`: o.problem(1, at, true),
		"pg_dist_authinfo":                o.problem(1, at, false),
	} {
		got := cituswording.Describe(problem)
		if !strings.Contains(got, want) || !strings.Contains(got, "group 1 at 10.0.0.5:5432") {
			t.Errorf("%s: want %s", got, want)
		}
	}
}
