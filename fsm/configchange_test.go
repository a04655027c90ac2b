package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConfigChangeIsAtomic(t *testing.T) {
	before, _ := applyAll(t, NewState(), withSyncSet...)
	parameters := func(scope Scope, value string) ParametersPut {
		return ParametersPut{Scope: scope, Parameters: Parameters{Values: map[string]string{"work_mem": value}}}
	}
	for name, tc := range map[string]struct {
		spoil func(*ConfigChange)
		want  string
	}{
		"valid":              {func(*ConfigChange) {}, ""},
		"invalid last part":  {func(c *ConfigChange) { c.SlotPuts[0].Slot.Name = "A" }, `"A"`},
		"control character":  {func(c *ConfigChange) { c.Parameters[1] = parameters(GroupScope(0), "\n") }, "control"},
		"one scope, twice":   {func(c *ConfigChange) { c.Parameters[1].Scope = ClusterScope }, "more than once"},
		"too many parts":     {func(c *ConfigChange) { c.SlotDrops = make([]SlotDrop, maxParts) }, "limit is 512"},
		"slot of no group":   {func(c *ConfigChange) { c.SlotPuts[0].Group = 9 }, "group 9"},
		"invalid first part": {func(c *ConfigChange) { c.Group.Values["mode"] = "x" }, "mode"},
	} {
		change := ConfigChange{
			Group:      &GroupSet{Values: SettingValues{AutomaticFailover: "false"}},
			Parameters: []ParametersPut{parameters(ClusterScope, "8MB"), parameters(GroupScope(0), "9MB")},
			SlotPuts:   []SlotPut{{Slot: Slot{Name: "archive", Type: Physical}}},
		}
		tc.spoil(&change)
		s, res := applyAll(t, before, change)
		if res.OK != (tc.want == "") || !strings.Contains(res.Reason, tc.want) {
			t.Errorf("%s: %+v", name, res)
		}
		g, revision := s.Groups[0], s.Cluster.Parameters.Revision
		require.Equal(t, res.OK, g.AutoFailoverOff, "%s: %+v: %+v", name, res, g)
		require.Equal(t, res.OK, revision > 0, "%s: %+v", name, revision)
		require.Equal(t, res.OK, len(g.Slots) > 0, name)
	}
}
