package takeover

import (
	"strconv"
	"testing"

	"matriarch/fsm"
)

func TestChooseSuccessor(t *testing.T) {
	for _, c := range []struct {
		edit            func(b, c *Survey)
		want, wantError string
	}{
		{func(_, c *Survey) { c.Server.LSN++ }, "c", ""},
		{func(b, _ *Survey) { b.Node.Tags.NoFailover = true }, "c", ""},
		{func(b, _ *Survey) { b.Node.Tags.NoFailover, b.Server.LSN = true, 1 }, "b", ""},
		{func(_, c *Survey) { c.Server.UpstreamHost = "b" }, "b", ""},
		{func(_, c *Survey) { c.Server.UpstreamHost = "a" }, "", "still connected to a"},
		{func(_, c *Survey) { c.Server.HasReplayedAllWAL = false }, "", "not replayed"},
		{func(_, c *Survey) { c.Server.History = "other" }, "", "different timelines"},
		{func(_, c *Survey) { c.Server.IsPrimary = true }, "", "already running"},
		{func(_, c *Survey) { c.ServerError = "down" }, "", "c: down"},
	} {
		standbys := newSurveys()[1:]
		for i := range standbys {
			standbys[i].Server.UpstreamHost, standbys[i].Server.HasReplayedAllWAL = "", true
		}
		c.edit(&standbys[0], &standbys[1])
		got, err := standbys.ChooseSuccessor()
		expectError(t, err, c.wantError)
		if err == nil && got.Member != c.want {
			t.Errorf("got %s, want %s", got.Member, c.want)
		}
	}
}

func TestHaveAllCommits(t *testing.T) {
	all, s := newSurveys(), fsm.NewState()
	for _, host := range all {
		s.Nodes[host.Node.ID] = host.Node
	}
	onB := fsm.NewSyncSet(1, "b")
	for name, c := range map[string]struct {
		sets      []fsm.SyncSet
		inherited *fsm.InheritedSync
		hosts     Surveys
		want      bool
	}{
		"synchronous":           {[]fsm.SyncSet{onB}, nil, all[1:], true},
		"inherited, not strict": {[]fsm.SyncSet{{}}, &fsm.InheritedSync{K: 1}, all[1:], false},
		"unconfirmed set":       {[]fsm.SyncSet{{}, onB}, nil, all[1:], false},
		"removed standby":       {[]fsm.SyncSet{fsm.NewSyncSet(1, "b", "d")}, nil, all[1:], false},
		"second loss":           {[]fsm.SyncSet{onB}, nil, all[1:2], false},
	} {
		g := fsm.Group{LastHolder: "a", Sync: fsm.SyncState{Sets: c.sets}, InheritedSync: c.inherited}
		if got := c.hosts.HaveAllCommits(s, g); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestCommitsDuringUndoNeedStrictModeOfBothManagers(t *testing.T) {
	for _, c := range [][2]bool{{true, true}, {true, false}, {false, true}} {
		standbys := newSurveys()[1:]
		standbys[0].Policy.Group["strict"] = strconv.FormatBool(c[0])
		g := fsm.Group{Strict: c[1], Maintenance: &fsm.Maintenance{}, InheritedSync: &fsm.InheritedSync{K: 1}}
		if got := standbys.HaveAllCommits(fsm.NewState(), g); got != (c[0] && c[1]) {
			t.Errorf("strict under Patroni and Matriarch %v: got %t", c, got)
		}
	}
}
