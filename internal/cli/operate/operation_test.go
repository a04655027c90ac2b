package operate

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/pgmanager/unlogged"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestCommandsNameUnloggedTables(t *testing.T) {
	type answers = map[fsm.NodeID][]unlogged.Table
	cache := []unlogged.Table{{Database: "app", Name: "public.cache"}}
	for _, tc := range []struct {
		args     string
		unlogged answers
		want     string
	}{
		{"switchover --group 0 --dry-run", answers{viewtest.Coord1: cache, viewtest.Coord2: nil}, "public.cache"},
		{"switchover --group 0 --yes --wait 1ms", answers{viewtest.Coord1: cache}, "public.cache"},
		{"failover --group 0 --candidate coord-2 --yes --wait 1ms", answers{viewtest.Coord2: cache}, "public.cache"},
		{"switchover --group 0 --dry-run", answers{}, "If group 0 has unlogged tables"},
	} {
		f := clitest.NewFake()
		f.Unlogged = tc.unlogged
		if got := clitest.Invoke(t, f, "", strings.Fields(tc.args)...); !strings.Contains(got.Err, tc.want) {
			t.Errorf("%s: %+v, want %q", tc.args, got, tc.want)
		}
	}
}

func TestRestartNamesTheUnloggedTablesThatItEmpties(t *testing.T) {
	cache := unlogged.Table{Database: "app", Name: "public.cache"}
	places := unlogged.Table{Database: "app", Name: "public.places", IsEmptiedByRestart: true}
	const warning = "has an unlogged GiST index: public.places (database app). To keep"
	for _, tc := range []struct {
		args   string
		tables []unlogged.Table
		want   string
	}{
		{"--role primary --dry-run", []unlogged.Table{cache, places}, warning},
		{"--role primary --yes --wait 1ms", []unlogged.Table{cache, places}, warning},
		{"--role primary --dry-run", nil, "If group 0 has unlogged tables with a GiST index"},
		{"--role primary --dry-run", []unlogged.Table{cache}, ""},
		{"--role standby --dry-run", []unlogged.Table{places}, ""},
	} {
		f := clitest.NewFake()
		f.Unlogged = map[fsm.NodeID][]unlogged.Table{}
		if tc.tables != nil {
			f.Unlogged[viewtest.Coord1] = tc.tables
		}
		got := clitest.Invoke(t, f, "", strings.Fields("restart --group 0 "+tc.args)...)
		if !strings.Contains(got.Err, tc.want) || tc.want == "" && strings.Contains(got.Err, "unlogged") {
			t.Errorf("%s: %+v, want %q", tc.args, got, tc.want)
		}
	}
}
