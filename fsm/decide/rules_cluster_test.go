package decide

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/view/wording"
)

// election is a free group with all three recruited and equal.
func election(edit ...func(*GroupView)) GroupView {
	s := world(free)
	v := GroupView{
		State: s, Group: s.Groups[0], SinceKeepalive: map[fsm.NodeID]time.Duration{"a": 0, "b": 0, "c": 0}, RecruitingFor: time.Second, QuorumFor: time.Second,
		Recruits: []Recruit{rec("a", 200), rec("b", 200), rec("c", 200)}, Refusals: map[fsm.NodeID]string{}, SinceUnhealthy: map[fsm.NodeID]time.Duration{},
	}
	for _, f := range edit {
		f(&v)
	}
	return v
}

func rec(id fsm.NodeID, lsn fsm.LSN) Recruit {
	return Recruit{Node: id, Instance: "i" + string(id), Timeline: 2, Lineage: ep(1), LSN: lsn}
}

func recruits(rs ...Recruit) func(*GroupView) { return func(v *GroupView) { v.Recruits = rs } }

func edit(f func(*fsm.Group)) func(*GroupView) { return func(v *GroupView) { f(&v.Group) } }

func tag(id fsm.NodeID, f func(*fsm.Tags)) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		f(&n.Tags)
		v.State.Nodes[id] = n
	}
}

// fails: its PostgreSQL does not start.
func fails(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.Conditions.Add(fsm.StartFails.With())
		v.State.Nodes[id] = n
	}
}

func held(v *GroupView) {
	v.State = world()
	v.Group = v.State.Groups[0]
	v.Recruits, v.RecruitingFor = nil, 0
}

func op(to fsm.NodeID, trust bool) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Op = &fsm.Operation{ID: "o", Kind: "failover", To: to, Trust: trust, By: fsm.UserAuthor("me")}
	})
}

// work is a switchover from a to b, in one of its phases.
func work(phase fsm.OperationPhase, w Work) func(*GroupView) {
	return func(v *GroupView) {
		w.Phase = phase
		v.Work, v.Group.Op = w, &fsm.Operation{ID: "o", Kind: fsm.Switchover, From: "a", To: "b", Phase: phase, Epoch: v.Group.Epoch, By: fsm.UserAuthor("me")}
	}
}

// ended: the holder stopped cleanly, its last record beginning there.
func ended(at fsm.LSN) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Shutdown = &fsm.CleanShutdown{Epoch: ep(1), Timeline: 2, LSN: at, SyncSets: []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")}}
		g.Sync.Sets = g.Shutdown.SyncSets
	})
}

// silent: the holder's keepalives have been missing.
func silent(ago time.Duration) func(*GroupView) {
	return func(v *GroupView) { v.SinceKeepalive["a"] = ago }
}

func probes(dead ...bool) func(*GroupView) {
	return func(v *GroupView) {
		v.Probes = map[fsm.NodeID]Probe{}
		for i, d := range dead {
			v.Probes[[]fsm.NodeID{"b", "c"}[i]] = Probe{Dead: d, Finding: fsm.ReasonPortError.With("no answer")}
		}
	}
}

func closedPort(v *GroupView) {
	for id := range v.Probes {
		v.Probes[id] = Probe{Dead: true, Closed: true}
	}
}

func early(g *fsm.Group) { g.Lease.Revoked, g.Lease.Early = true, true }

func asked(v *GroupView) { v.RecruitingFor, v.QuorumFor = time.Minute, time.Minute }

// afterEnd: after the clean end another was granted the lease, and failed; a may have confirmed commits for it.
func afterEnd(g *fsm.Group) {
	g.Shutdown = &fsm.CleanShutdown{Epoch: ep(1), Timeline: 2, LSN: 199, SyncSets: []fsm.SyncSet{fsm.NewSyncSet(2, "b", "c")}}
	g.Epoch, g.LastHolder = ep(2), "c"
	g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "c"})
	g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "a")}
}

func changed(ago time.Duration) func(*GroupView) { return func(v *GroupView) { v.SinceFailover = ago } }

func nobody(v *GroupView) { v.Recruits, v.RecruitingFor, v.QuorumFor = nil, 0, 0 }

// stay: on_crash is stay.
func stay(v *GroupView) { v.Group.StayOnCrash = true }

func pausedGroup(v *GroupView) { v.Group.AutoFailoverOff, v.Group.LastHolder = true, "a" }

// alone: a restarts on request, and has the only copy of what was acknowledged last.
func alone(v *GroupView) {
	v.Group.Op.Kind, v.Group.Op.To, v.Group.LastHolder = fsm.Restart, "a", "a"
	v.Group.Sync.Sets = []fsm.SyncSet{{}}
}

var clusterExamples = []struct {
	name, rule string
	view       GroupView
	want       string // of the action
}{
	{"superseded", "C040", election(func(v *GroupView) { v.State.Cluster.Superseded.Incarnation = 2 }), ""},
	{"under maintenance, and the holder is silent", "C050", election(held, silent(time.Hour), probes(true, true), edit(func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{By: fsm.UserAuthor("anna"), Ending: true} })), ""},
	{"a restore", "C060", election(edit(restored)), ""},
	{"a new group", "C100", election(edit(func(g *fsm.Group) { *g = fsm.Group{} })), "ClaimGroup{Node:a}"},
	{"the beginner died", "C100", election(edit(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} }), func(v *GroupView) { v.SinceKeepalive["a"] = time.Hour }), "ClaimGroup{Node:b}"},
	{"the beginner died before this leader came", "C100", election(edit(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} }), func(v *GroupView) { delete(v.SinceKeepalive, "a"); v.LeadingFor = time.Hour }), "ClaimGroup{Node:b}"},
	{"the beginner may still come", "C110", election(edit(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} }), func(v *GroupView) { delete(v.SinceKeepalive, "a"); v.LeadingFor = time.Second }), ""},
	{"initialising", "C110", election(edit(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} })), ""},
	{"asked for", "C200", election(held, op("b", false)), "RevokeLease{Epoch:1.1"},
	{"revoked", "C210", election(held, edit(func(g *fsm.Group) { g.Lease.Revoked = true })), ""},
	{"held", "C220", election(held), ""},
	{"silent", "C135", election(held, silent(700*time.Millisecond)), "ProbeHolder{Witnesses:[b c]}"},
	{"silent, asked already", "C220", election(held, silent(700*time.Millisecond), func(v *GroupView) { v.Probing = true }), ""},
	{"silent, but its standbys see it", "C135", election(held, silent(2*time.Second), probes(true, false)), "ProbeHolder"},
	{"gone", "C130", election(held, silent(time.Second), probes(true, true)), "RevokeLease{Epoch:1.1 Reason:primary n-a has not responded for 1s, and its standbys cannot reach it (n-b: could not connect to the primary's port: no answer; n-c: could not connect to the primary's port: no answer) Early:true Unhealthy:false}"},
	{"its port is closed", "C130", election(held, silent(ProbeAfter), probes(true, true), closedPort), "RevokeLease"},
	{"its port is only slow", "C135", election(held, silent(ProbeAfter), probes(true, true)), "ProbeHolder"},
	{"its port is closed, one standby has not said", "C135", election(held, silent(ProbeAfter), probes(true), closedPort), "ProbeHolder"},
	{"its port is closed, it may start again", "C135", election(held, silent(ProbeAfter), probes(true, true), closedPort, stay), "ProbeHolder"},
	{"its port is closed, its agent lives", "C220", election(held, probes(true, true), closedPort), ""},
	{"gone, one standby is away", "C220", election(held, silent(3*time.Second), probes(true), func(v *GroupView) { v.SinceKeepalive["c"] = time.Minute }), ""},
	{"gone, but early failover is off", "C220", election(held, silent(3*time.Second), probes(true, true), edit(func(g *fsm.Group) { g.EarlyFailoverOff = true })), ""},
	{"gone, but the group is paused", "C220", election(held, silent(3*time.Second), probes(true, true), edit(func(g *fsm.Group) { g.AutoFailoverOff = true })), ""},
	{"gone, but commits did not wait", "C220", election(held, silent(3*time.Second), probes(true, true), edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })), ""},
	{"gone, but a pair in force needs nobody", "C220", election(held, silent(3*time.Second), probes(true, true), edit(func(g *fsm.Group) { g.Sync.Sets = append(g.Sync.Sets, fsm.SyncSet{}) })), ""},
	{"gone, but the group has just failed over early", "C220", election(held, silent(3*time.Second), probes(true, true), func(v *GroupView) { v.SinceFailover, v.Group.FailedOverEarly = 5*time.Second, true }), ""},
	{"gone, the group has just changed otherwise", "C130", election(held, silent(3*time.Second), probes(true, true), changed(5*time.Second)), "RevokeLease"},
	{"it was the Raft leader, and its silence caused the election", "C130", election(held, probes(true, true), func(v *GroupView) { delete(v.SinceKeepalive, "a"); v.LeadingFor, v.HolderSilence = 0, time.Second }), "RevokeLease"},
	{"it was the Raft leader, and a standby reaches it", "C135", election(held, probes(true, false), func(v *GroupView) { delete(v.SinceKeepalive, "a"); v.LeadingFor, v.HolderSilence = 0, time.Second }), "ProbeHolder"},
	{"gone before this leader came", "C130", election(held, probes(true, true), func(v *GroupView) { delete(v.SinceKeepalive, "a"); v.LeadingFor = 2 * time.Second }), "RevokeLease"},
	{"sick", "C136", election(held, sick("a", fsm.FaultWALHangs)), "RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: a WAL write is not completing: the disk of pg_wal is hung or overloaded Early:true Unhealthy:true}"},
	{"sick, early failover is off", "C136", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.EarlyFailoverOff = true })), "RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: a WAL write is not completing: the disk of pg_wal is hung or overloaded Early:false Unhealthy:true}"},
	{"sick, and silent", "C220", election(held, sick("a", fsm.FaultWALHangs), silent(time.Hour), func(v *GroupView) { v.Probing = true }), ""},
	{"sick, and a failover asked for", "C200", election(held, sick("a", fsm.FaultWALHangs), op("b", false)), "RevokeLease{Epoch:1.1"},
	{"sick, but planned work begins", "C150", election(held, sick("a", fsm.FaultWALHangs), func(v *GroupView) { v.Due, v.Group.Scheduled = true, &fsm.Operation{ID: "p", Kind: fsm.Switchover} }), "MoveOperation"},
	{"sick, but switched off", "C138", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.KeepUnhealthy = true })), ""},
	{"sick, but paused", "C138", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.AutoFailoverOff = true })), ""},
	{"sick, but asynchronous", "C138", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.Mode = fsm.Off })), ""},
	{"sick, but after a recovery", "C138", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.Sync.Unknown = true })), ""},
	{"sick, as another was", "C138", election(held, sick("a", fsm.FaultWALHangs), func(v *GroupView) { v.SinceUnhealthyFailover = 9 * time.Minute }), ""},
	{"sick, as another was long ago", "C136", election(held, sick("a", fsm.FaultWALHangs), func(v *GroupView) { v.SinceUnhealthyFailover = 11 * time.Minute }), "RevokeLease"},
	{"sick, a standby is sick, too", "C138", election(held, sick("a", fsm.FaultWALHangs), sick("b", fsm.FaultDiskFull)), ""},
	{"sick, a standby was so lately and may alone have commits", "C138", election(held, sick("a", fsm.FaultWALHangs), func(v *GroupView) { v.SinceUnhealthy["b"] = time.Minute }), ""},
	{"sick, a standby was so lately and confirms nothing", "C136", election(held, sick("a", fsm.FaultWALHangs), edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c")} }), func(v *GroupView) { v.SinceUnhealthy["b"] = time.Minute }), "RevokeLease"},
	{"sick, a standby is no candidate, but proves", "C136", election(held, sick("a", fsm.FaultWALHangs), tag("b", noFailover)), "RevokeLease"},
	{"sick, all standbys are no candidates", "C138", election(held, sick("a", fsm.FaultWALHangs), tag("b", noFailover), tag("c", noFailover)), ""},
	{"sick, a standby does not stream", "C138", election(held, sick("a", fsm.FaultWALHangs), func(v *GroupView) { n := v.State.Nodes["b"]; n.Report.State = "starting"; v.State.Nodes["b"] = n }), ""},
	{"sick, but writes", "C137", election(held, sick("a", fsm.FaultDiskFull)), "BeginOperation{Operation:{ID:unhealthy-0-1.1 Kind:switchover From: To:b"},
	{"sick, but writes, the first choice was sick lately", "C137", election(held, sick("a", fsm.FaultDiskFull), edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(2, "b", "c")} }), func(v *GroupView) { v.SinceUnhealthy["b"] = time.Minute }), "BeginOperation{Operation:{ID:unhealthy-0-1.1 Kind:switchover From: To:c"},
	{"sick, but writes, tried already", "C138", election(held, sick("a", fsm.FaultDiskFull), func(v *GroupView) { v.SinceUnhealthySwitchover = time.Minute }), ""},
	{"sick, but writes, another group pauses", "C138", election(held, sick("a", fsm.FaultDiskFull), func(v *GroupView) {
		v.State.Groups[1] = fsm.Group{ID: 1, Op: &fsm.Operation{Kind: fsm.Switchover}}
	}), ""},
	{"the first is read-only", "C400", election(takesNoWrites("b"), recruits(rec("a", 200), rec("b", 300), rec("c", 300))), "GrantLease{To:c"},
	{"read-only, ahead by what was not acknowledged", "C400", election(takesNoWrites("a"), recruits(rec("a", 400), rec("b", 300), rec("c", 300))), "GrantLease{To:b"},
	{"read-only, alone with every commit", "C400", election(takesNoWrites("b"), recruits(rec("b", 300), rec("c", 200))), "GrantLease{To:b"},
	{"read-only, asynchronous, level", "C400", election(takesNoWrites("b"), edit(func(g *fsm.Group) { g.Mode = fsm.Off }), recruits(rec("a", 200), rec("b", 300), rec("c", 300))), "GrantLease{To:c"},
	{"read-only, asynchronous, ahead", "C400", election(takesNoWrites("b"), edit(func(g *fsm.Group) { g.Mode = fsm.Off }), recruits(rec("a", 200), rec("b", 301), rec("c", 300))), "GrantLease{To:b"},
	{"the best is sick", "C400", election(recruits(rec("a", 200), ill("b", 300), rec("c", 300))), "GrantLease{To:c"},
	{"the best was sick lately", "C400", election(recruits(rec("a", 200), rec("b", 300), rec("c", 300)), func(v *GroupView) { v.SinceUnhealthy["b"] = time.Minute }), "GrantLease{To:c"},
	{"only a sick one has everything", "C400", election(recruits(ill("b", 300), rec("c", 200)), silent(time.Hour)), "GrantLease{To:b"},
	{"only a sick one has everything yet", "C322", election(recruits(ill("b", 300), rec("c", 200)), func(v *GroupView) { v.QuorumFor = time.Second }), "RecruitAll"},
	{"all are sick", "C400", election(recruits(ill("a", 300), ill("b", 300), ill("c", 300))), "GrantLease{To:b"},
	{"just changed, its holder lives and is sick", "C400", election(changed(5*time.Second), sick("a", fsm.FaultReadOnly), recruits(rec("b", 200), rec("c", 200))), "GrantLease{To:b"},
	{"just changed, its holder lives and is sick as the others", "C325", election(changed(5*time.Second), sick("a", fsm.FaultReadOnly), recruits(ill("b", 200), ill("c", 200)), func(v *GroupView) { v.QuorumFor = time.Minute }), "RecruitAll"},
	{"just changed, its holder has come back sick", "C400", election(changed(5*time.Second), recruits(ill("a", 300), rec("b", 200), rec("c", 200))), "GrantLease{To:b"},
	{"revoked early", "C300", election(held, edit(early), nobody), "RecruitAll"},
	{"revoked early, not enough", "C310", election(held, edit(early), asked, recruits(rec("b", 200))), "RecruitAll"},
	{"revoked early, enough", "C400", election(held, edit(early), asked, recruits(rec("b", 200), rec("c", 200))), "GrantLease{To:b {1 [c]}}"},
	{"paused, its primary is away", "C230", election(pausedGroup, recruits(rec("b", 200), rec("c", 200)), silent(time.Hour)), ""},
	{"paused, its primary was restarted by hand", "C300", election(pausedGroup, nobody), "RecruitAll"},
	{"paused, its primary is not back yet", "C335", election(pausedGroup, asked, recruits(rec("b", 200), rec("c", 200))), "RecruitAll"},
	{"paused, its primary is back", "C400", election(pausedGroup, asked, recruits(rec("a", 200), rec("b", 200), rec("c", 200)), tag("b", func(t *fsm.Tags) { t.FailoverPriority = 9 })), "GrantLease{To:a"},
	{"paused, its primary is back with other data", "C335", election(pausedGroup, asked, recruits(Recruit{Node: "a", Instance: "ia", Timeline: 9, Lineage: ep(2), LSN: 300}, rec("b", 200), rec("c", 200))), "RecruitAll"},
	{"paused, and a failover asked for", "C400", election(pausedGroup, asked, op("b", false), recruits(rec("a", 200), rec("b", 200), rec("c", 200))), "GrantLease{To:b"},
	{"a restart took the only copy away", "C305", election(work(fsm.Promote, Work{}), alone, silent(time.Hour), asked, recruits(rec("b", 200)), func(v *GroupView) { v.RecruitingFor = 16 * time.Second }), "DropOperation{ID:o"},
	{"a restart takes long where the only copy is", "C310", election(work(fsm.Promote, Work{}), alone, asked, recruits(rec("b", 200)), func(v *GroupView) { v.RecruitingFor = 16 * time.Second }), "RecruitAll"},
	{"a switchover of a group that has no majority", "C305", election(work(fsm.Promote, Work{}), asked, recruits(), func(v *GroupView) { v.RecruitingFor, v.SinceKeepalive["b"] = time.Minute, time.Minute }), "DropOperation{ID:o"},
	{"told to shut down, as another was sick", "C136", election(held, sick("a", fsm.FaultShuttingDown), func(v *GroupView) { v.SinceUnhealthyFailover = time.Minute }), "RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: PostgreSQL is in a smart shutdown ('pg_ctl stop -m smart' or SIGTERM): it accepts no new connections, and is waiting for existing sessions to end Early:true Unhealthy:false}"},
	{"told to shut down, the others were sick lately", "C136", election(held, sick("a", fsm.FaultShuttingDown), func(v *GroupView) { v.SinceUnhealthy["b"], v.SinceUnhealthy["c"] = time.Minute, time.Minute }), "RevokeLease"},
	{"told to shut down, the others are sick", "C138", election(held, sick("a", fsm.FaultShuttingDown), sick("b", fsm.FaultIOError), sick("c", fsm.FaultIOError)), ""},
	{"planned, its time has come", "C150", election(held, func(v *GroupView) { v.Due, v.Group.Scheduled = true, &fsm.Operation{ID: "p", Kind: fsm.Switchover} }), "MoveOperation{ID:p From: To:check"},
	{"planned, its time is long past", "C145", election(held, func(v *GroupView) {
		v.Due, v.Overdue, v.Group.Scheduled = true, time.Hour, &fsm.Operation{ID: "p", Kind: fsm.Switchover}
	}), "DropOperation{ID:p Reason:it was scheduled for 1h ago"},
	{"planned, another group's turn comes first", "C220", election(held, func(v *GroupView) {
		v.Due, v.Group.Scheduled = true, &fsm.Operation{ID: "p", Kind: fsm.Restart, Due: time.Unix(9, 0)}
		s := *v.State
		s.Groups = maps.Clone(s.Groups)
		s.Groups[7] = fsm.Group{ID: 7, Scheduled: &fsm.Operation{ID: "q", Kind: fsm.Restart, Due: time.Unix(8, 0)}}
		v.State = &s
	}), ""},
	{"planned, its time has not come", "C220", election(held, edit(func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "p", Kind: fsm.Switchover} })), ""},
	{"check", "C165", election(held, work(fsm.Check, Work{})), "StartWork{Phase:check}"},
	{"checking", "C165", election(held, work(fsm.Check, Work{Busy: true})), ""},
	{"checked", "C170", election(held, work(fsm.Check, Work{Ready: true, Candidate: "b"})), "MoveOperation{ID:o From:check To:pause Node:b"},
	{"refused", "C160", election(held, work(fsm.Check, Work{Ready: true, Refusal: fsm.Quote("lag")})), "DropOperation{ID:o Reason:lag}"},
	{"check takes for ever", "C160", election(held, work(fsm.Check, Work{Busy: true, Elapsed: time.Hour})), "DropOperation"},
	{"paused", "C170", election(held, work(fsm.Pause, Work{Ready: true})), "MoveOperation{ID:o From:pause To:demote"},
	{"the candidate fell out during the pause", "C162", election(held, work(fsm.Pause, Work{Ready: true}), edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c")} })), "DropOperation"},
	{"stopping", "C190", election(held, work(fsm.Demote, Work{Elapsed: time.Second})), ""},
	{"does not stop", "C180", election(held, work(fsm.Demote, Work{Elapsed: time.Minute})), "RevokeLease{Epoch:1.1"},
	{"stopped in good order", "C300", election(work(fsm.Promote, Work{}), nobody), "RecruitAll"},
	{"the candidate has the end", "C400", election(work(fsm.Promote, Work{}), ended(199), recruits(rec("b", 200))), "GrantLease{To:b {1 [a c]}}"},
	{"the candidate lacks the end", "C310", election(work(fsm.Promote, Work{}), ended(200), recruits(rec("b", 200))), "RecruitAll"},
	{"the candidate lacks the end, the former holder is back", "C330", election(work(fsm.Promote, Work{}), ended(210), recruits(rec("a", 211), rec("b", 200)), func(v *GroupView) { v.RecruitingFor = time.Minute }), "DropOperation{ID:o"},
	{
		"nobody asked, somebody has the end", "C400",
		election(ended(199), recruits(rec("b", 200)), func(v *GroupView) { v.RecruitingFor = RestartGrace }),
		"GrantLease{To:b",
	},
	{"the end is no proof for what came after it", "C310", election(edit(afterEnd), recruits(rec("b", 200))), "RecruitAll"},
	{"the end, and who confirms what came after it", "C400", election(edit(afterEnd), asked, recruits(rec("a", 200), rec("b", 200))), "GrantLease{To:"},
	{"a restart takes its time", "C328", election(work(fsm.Promote, Work{}), edit(func(g *fsm.Group) { g.Op.Kind, g.Op.To = fsm.Restart, "a" }), ended(199), recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.RecruitingFor = 10 * time.Second }), "RecruitAll"},
	{"a restart does not come back", "C330", election(work(fsm.Promote, Work{}), edit(func(g *fsm.Group) { g.Op.Kind, g.Op.To = fsm.Restart, "a" }), ended(199), recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.RecruitingFor = 16 * time.Second }), "DropOperation"},
	{"a restart fails", "C330", election(work(fsm.Promote, Work{}), edit(func(g *fsm.Group) { g.Op.Kind, g.Op.To = fsm.Restart, "a" }), ended(199), recruits(rec("b", 200), rec("c", 200)), fails("a"), func(v *GroupView) { v.RecruitingFor = 3 * time.Second }), "DropOperation"},
	{"who was to restart has died", "C330", election(work(fsm.Promote, Work{}), edit(func(g *fsm.Group) { g.Op.Kind, g.Op.To = fsm.Restart, "a" }), ended(199), recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.RecruitingFor, v.SinceKeepalive["a"] = 10*time.Second, time.Minute }), "DropOperation"},
	{"a restart comes back", "C400", election(work(fsm.Promote, Work{}), edit(func(g *fsm.Group) { g.Op.Kind, g.Op.To = fsm.Restart, "a" }), ended(199), recruits(rec("a", 200))), "GrantLease{To:a {1 [b c]}}"},
	{"promoting", "C190", election(held, work(fsm.Promote, Work{})), ""},
	{"open again", "C195", election(held, work(fsm.Resume, Work{})), "StartWork{Phase:resume}"},
	{"resumed", "C198", election(held, work(fsm.Resume, Work{Ready: true, Paused: 142 * time.Millisecond})), "MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b, writes paused 142 ms}"},
	{"resumed, by force", "C198", election(held, work(fsm.Resume, Work{Ready: true, Paused: time.Millisecond, Terminated: []fsm.Reason{fsm.Quote("pid 7 of app")}})), "MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b, writes paused 1 ms; terminated blocking transactions: pid 7 of app}"},
	{"resumed, many sessions ended", "C198", election(held, work(fsm.Resume, Work{Ready: true, Terminated: slices.Repeat([]fsm.Reason{fsm.Quote("s")}, 10)})), "MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b; terminated blocking transactions: s, s, s, s, s, s, s, s, and 2 more}"},
	{"resumed, but not all rows", "C198", election(held, work(fsm.Resume, Work{Refusal: fsm.Quote("no answer")})), "MoveOperation{ID:o From:resume To:"},
	{"free", "C300", election(nobody), "RecruitAll"},
	{"shut down cleanly", "C327", election(ended(199), recruits(rec("b", 200), rec("c", 200))), "RecruitAll"},
	{
		"shut down cleanly, and is back", "C400",
		election(ended(199), recruits(rec("b", 200), rec("a", 200), rec("c", 200))), "GrantLease{To:a",
	},
	{
		"shut down cleanly, and its node is gone", "C400",
		election(ended(199), recruits(rec("b", 200), rec("c", 200)), silent(time.Minute)), "GrantLease{To:b",
	},
	{
		"shut down cleanly, and does not start", "C400",
		election(ended(199), recruits(rec("b", 200), rec("c", 200)), fails("a")), "GrantLease{To:b",
	},
	{
		"shut down cleanly for a reboot, and is back", "C400",
		election(recruits(rec("b", 200), rec("a", 200), rec("c", 200)), func(v *GroupView) {
			v.Recruits[1].StoppedAsPrimary = true
		}), "GrantLease{To:a",
	},
	{"crashed, and stays", "C326", election(stay, recruits(rec("b", 200), rec("c", 200))), "RecruitAll"},
	{"crashed, stays, and is back", "C400", election(stay, recruits(rec("b", 200), rec("a", 200), rec("c", 200)), tag("b", func(t *fsm.Tags) { t.FailoverPriority = 9 })), "GrantLease{To:a"},
	{"crashed, and does not come back", "C400", election(stay, recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.RecruitingFor = CrashRestartWait }), "GrantLease{To:b"},
	{"crashed again and again", "C400", election(stay, recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.RecentLeaseEnds = 3 }), "GrantLease{To:b"},
	{"crashed with its host", "C400", election(stay, recruits(rec("b", 200), rec("c", 200)), silent(time.Minute)), "GrantLease{To:b"},
	{"crashed, as its disk is sick", "C400", election(stay, sick("a", fsm.FaultDiskFull), recruits(rec("b", 200), rec("c", 200))), "GrantLease{To:b"},
	{"just changed, its holder lives", "C325", election(changed(5*time.Second), recruits(rec("b", 200), rec("c", 200))), "RecruitAll"},
	{"just changed, its holder does not start", "C400", election(changed(5*time.Second), recruits(rec("b", 200), rec("c", 200)), fails("a")), "GrantLease{To:b"},
	{"just changed, its holder has come back behind the best", "C400", election(changed(5*time.Second), recruits(rec("a", 200), rec("b", 300), rec("c", 300))), "GrantLease{To:a"},
	{"just changed, its holder is dead", "C400", election(changed(5*time.Second), recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.SinceKeepalive["a"] = time.Minute }), "GrantLease{To:b"},
	{"just changed, asked for", "C400", election(changed(5*time.Second), op("c", false), recruits(rec("b", 200), rec("c", 200))), "GrantLease{To:c"},
	{"changed long ago", "C400", election(changed(time.Minute), recruits(rec("b", 200), rec("c", 200))), "GrantLease{To:b"},
	{"one of two", "C310", election(recruits(rec("b", 200))), "RecruitAll"},
	{"nobody", "C310", election(recruits()), "RecruitAll"},
	{"a foreign timeline proves nothing", "C310", election(recruits(rec("b", 200), Recruit{Node: "a", Timeline: 2, Lineage: ep(0), LSN: 900})), "RecruitAll"},
	{"more may come", "C320", election(recruits(rec("b", 200), rec("c", 200)), func(v *GroupView) { v.QuorumFor = 50 * time.Millisecond }), ""},
	{"the wanted one is behind", "C330", election(op("c", false), recruits(rec("a", 300), rec("b", 300), rec("c", 100)), func(v *GroupView) { v.RecruitingFor = time.Minute }, edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")} })), "DropOperation"},
	{"all tagged", "C340", election(tag("a", noFailover), tag("b", noFailover), tag("c", noFailover)), "RecruitAll"},
	{"only a node that may not be primary has everything", "C340", election(tag("a", noFailover), recruits(rec("a", 300), rec("b", 200))), "RecruitAll"},
	{"the best", "C400", election(recruits(rec("a", 200), rec("b", 300), rec("c", 250))), "GrantLease{To:b"},
	{"the last holder alone", "C400", election(recruits(rec("a", 200))), "GrantLease{To:a"},
	{"the standbys without it", "C400", election(recruits(rec("b", 200), rec("c", 210))), "GrantLease{To:c"},
	{"trusted", "C400", election(op("b", true), recruits(rec("b", 1)), edit(func(g *fsm.Group) { g.Sync.Unknown = true })), "GrantLease{To:b"},
	{"the wanted one has enough", "C400", election(op("c", false), recruits(rec("a", 300), rec("b", 200), rec("c", 200))), "GrantLease{To:c"},
}

func noFailover(t *fsm.Tags) { t.NoFailover = true }

func TestClusterExamples(t *testing.T) {
	won := map[string]bool{}
	for _, e := range clusterExamples {
		t.Run(e.rule+" "+e.name, func(t *testing.T) {
			p := Cluster(e.view)
			won[p.Rule] = true
			if p.Rule != e.rule {
				t.Fatalf("%s won (%s), want %s", p.Rule, wording.Describe(p.Reason), e.rule)
			}
			got := ""
			switch a := p.Action.(type) {
			case nil:
			case GrantLease:
				got = fmt.Sprintf("GrantLease{To:%s %v}", a.To.Node, a.SyncSet)
			default:
				got = strings.TrimPrefix(fmt.Sprintf("%T%+v", a, a), "decide.")
				if why := reflect.ValueOf(a).FieldByName("Reason"); why.IsValid() {
					got = strings.Replace(got, fmt.Sprintf("%+v", why), wording.Describe(why.Interface().(fsm.Reason)), 1)
				}
			}
			if (e.want == "") != (got == "") || !strings.HasPrefix(got, e.want) {
				t.Errorf("action %s, want %s", got, e.want)
			}
			if p.Reason.IsZero() || !isWorded(p.Reason) {
				t.Errorf("reason %q", wording.Describe(p.Reason))
			}
		})
	}
	for _, r := range ClusterRules {
		if !won[r.ID] {
			t.Errorf("no example is won by %s (%s)", r.ID, r.Name)
		}
	}
}
