package citus

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestRemoveLostGroupsNamesTheShards(t *testing.T) {
	for _, c := range []struct {
		flag, typed  string
		code, writes int
	}{{"--dry-run", "", 0, 0}, {"", "yes\n", 1, 0}, {"", "lose data\n", 0, 1}, {"--yes", "", 0, 1}} {
		f := clitest.NewFake()
		f.Citus = map[fsm.NodeID]upgrade.Installation{viewtest.Coord1: {Extensions: []fsm.CitusExtension{
			{Database: "app", Name: "citus"}, {Database: "old", Name: "citus"}, {Database: "x", Name: "citus_columnar"},
		}}}
		f.OnCitus = func(_ fsm.NodeID, _ string, r citusops.Request) ([]citusops.Answer, error) {
			if !slices.Equal(r.LostGroups, []fsm.GroupID{1, 2}) {
				t.Errorf("request %+v", r)
			}
			loss := citus.Loss{Shards: []citus.TableShards{{Table: "public.d", Shards: []int64{102009, 102011}}}}
			return []citusops.Answer{{Database: "app", Loss: &loss}}, nil
		}
		got := clitest.Invoke(t, f, c.typed, strings.Fields("citus remove-group 1 2 --accept-data-loss "+c.flag)...)
		text := got.Out + got.Err
		require.Equal(t, c.code, got.Code, "%+v: %+v", c, got)
		require.Len(t, f.CitusWrites, c.writes, c)
		require.Contains(t, text, "table public.d", c)
		require.Contains(t, text, "102009 102011", c)
		if c.flag != "--yes" && !strings.Contains(text, "nor repaired: old.") {
			t.Errorf("%+v: the unmanaged database is not named: %s", c, text)
		}
	}
}
