package citusjob

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

func TestCheckGroupsLost(t *testing.T) {
	startFails := fsm.Report{Conditions: fsm.Conditions{fsm.StartFails.With()}}
	for name, c := range map[string]struct {
		group   fsm.Group
		report  fsm.Report
		silence time.Duration
		want    string
	}{
		"silent":           {silence: time.Minute, want: "<nil>"},
		"no data":          {report: fsm.Report{RuleClass: decide.ClassNoData}, want: "<nil>"},
		"standby responds": {want: "w responds and has data"},
		"primary responds": {group: fsm.Group{Lease: fsm.Lease{Holder: "w"}}, want: "'matriarch citus drain 2'"},
		"lease still held": {group: fsm.Group{Lease: fsm.Lease{Holder: "w"}}, silence: time.Hour, want: "not expired"},
		"host returned":    {group: fsm.Group{Lost: true}, want: "<nil>"},
		"start fails":      {report: startFails, want: "stop the agent on w"},
		"agent stopped":    {report: startFails, silence: time.Minute, want: "<nil>"},
	} {
		c.group.ID, c.group.SystemID = 2, "1"
		s := &fsm.State{
			Groups: map[fsm.GroupID]fsm.Group{2: c.group},
			Nodes:  map[fsm.NodeID]fsm.Node{"w": {ID: "w", Name: "w", Group: 2, Report: c.report}},
		}
		err := checkGroupsLost(s, []fsm.GroupID{2}, func(fsm.NodeID) time.Duration { return c.silence })
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: error %v, want %q", name, err, c.want)
		}
	}
}

// TestFinishedRemovalIsNotRepeated checks that the removal of group 3 leaves group 1 alone. A new group could take that
// number while the removal runs, and would be detached and retired.
func TestFinishedRemovalIsNotRepeated(t *testing.T) {
	s := &fsm.State{Groups: map[fsm.GroupID]fsm.Group{0: {}, 1: {Lost: true, Retired: true}, 2: {Lost: true}, 3: {}}}
	for named, want := range map[fsm.GroupID][]fsm.GroupID{3: {2, 3}, 1: {1, 2}} {
		if got := withUnfinishedGroups(s, []fsm.GroupID{named}); !slices.Equal(got, want) {
			t.Errorf("the removal of group %d includes the groups %v, want %v", named, got, want)
		}
	}
}
