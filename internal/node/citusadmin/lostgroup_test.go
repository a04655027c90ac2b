package citusadmin

import (
	"fmt"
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
