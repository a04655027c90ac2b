package transcript

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestComparison(t *testing.T) {
	c := comparison{version: "0.3.0", optional: []*regexp.Regexp{regexp.MustCompile(`^copying`)}}
	for _, test := range []struct {
		name, shown, actual string
		agrees              bool
	}{
		{"durations", "restarted db2 in 304 ms\n", "restarted db2 in 1.2 s\n", true},
		{"long durations", "took 9 s, then 5s\n", "took 1m5s, then 2 min\n", true},
		{"sizes", "db2  streaming  360 B\n", "db2  streaming  1.5 MB\n", true},
		{"an empty cell", "db2  streaming  360 B\n", "db2  streaming\n", true},
		{"an unknown lag", "db1 -> db2 (0 B behind). It starts\n", "db1 -> db2. It starts\n", true},
		{"times and users", "2026-12-27 12:31:49 UTC by root@db1\n", "2027-01-04 01:02:03 UTC by ci@a.b\n", true},
		{"IDs and positions", "e9421574 at 0/7000398\n", "abcdefab at 0/A0000F8\n", true},
		{"column widths", "+---+\n| a | 1 |\n", "+------+\n| a   | 1000 |\n", true},
		{"wrapping", "one two\nthree\n", "one\ntwo three\n", true},
		{"further progress", "done\n", "waiting\ndone\n", true},
		{"optional progress", "copying 5 MB\ndb1: writing a checkpoint\ndone\n", "done\n", true},
		{"wrapped optional progress", "copying the\n    file\ndone\n", "done\n", true},
		{"a step after optional progress", "copying\n  check\ndone\n", "done\n", false},
		{"no output", "", "", true},
		{"a changed word", "db2 is the primary\n", "db2 is the leader\n", false},
		{"a negation", "the cluster is healthy\n", "the cluster is not healthy\n", false},
		{"a longer word", "db2 is reachable\nstable\n", "db2 is reachable\nunstable\n", false},
		{"a missing line", "check\ndone\n", "done\n", false},
		{"output that was never recorded", "", "done\n", false},
		{"an older release", "| db1 | 0.2.0 |\n", "| db1 | 0.3.0 |\n", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			err := c.check(test.shown, test.actual)
			require.Equal(t, test.agrees, err == nil, err)
		})
	}
}
