package decide

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// election returns a group without a lease holder, in which all three members have answered with the same LSN.
func election(edit ...func(*GroupView)) GroupView {
	s := newState(freeLease)
	v := GroupView{
		State: s, Group: s.Groups[0], SinceKeepalive: map[fsm.NodeID]time.Duration{"a": 0, "b": 0, "c": 0},
		RecruitingFor: time.Second, QuorumFor: time.Second,
		Recruits: []Recruit{rec("a", 200), rec("b", 200), rec("c", 200)},
		Refusals: map[fsm.NodeID]string{}, SinceUnhealthy: map[fsm.NodeID]time.Duration{},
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

func withNewestProtocol(v *GroupView) { v.State.Cluster.ActiveProtocol = fsm.Protocol }

func edit(f func(*fsm.Group)) func(*GroupView) { return func(v *GroupView) { f(&v.Group) } }

func tag(id fsm.NodeID, f func(*fsm.Tags)) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		f(&n.Tags)
		v.State.Nodes[id] = n
	}
}

// failingStart makes a node report that its PostgreSQL does not start.
func failingStart(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.Conditions.Add(fsm.StartFails.With())
		v.State.Nodes[id] = n
	}
}

// held gives the lease to node a, so that no election is running.
func held(v *GroupView) {
	v.State = newState()
	v.Group = v.State.Groups[0]
	v.Recruits, v.RecruitingFor = nil, 0
	setRole("b", fsm.RoleStandby)(v)
	setRole("c", fsm.RoleStandby)(v)
}

func setRole(id fsm.NodeID, role fsm.ServerRole) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.Role = role
		v.State.Nodes[id] = n
	}
}

func manualFailover(to fsm.NodeID, trust bool) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Op = &fsm.Operation{ID: "o", Kind: "failover", To: to, Trust: trust, By: fsm.UserAuthor("me")}
	})
}

// restoredOn records that a restore, which began in an epoch, has replaced the data of a member.
func restoredOn(id fsm.NodeID, began fsm.Epoch) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Sync.Unknown, g.LastHolder = true, id
		g.LastRestore = &fsm.RestoreResult{
			Node: id, Epoch: began, Outcome: fsm.Succeeded,
		}
	})
}

// switchover starts a switchover from a to b, in the given phase.
func switchover(phase fsm.OperationPhase, w Work) func(*GroupView) {
	return func(v *GroupView) {
		w.Phase = phase
		v.Work = w
		v.Group.Op = &fsm.Operation{
			ID: "o", Kind: fsm.Switchover, From: "a", To: "b", Phase: phase, Epoch: v.Group.Epoch,
			By: fsm.UserAuthor("me"),
		}
	}
}

// shutDownAt records that the primary shut down cleanly, with its shutdown checkpoint at the given LSN.
func shutDownAt(at fsm.LSN) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Shutdown = &fsm.CleanShutdown{
			Epoch: ep(1), Timeline: 2, LSN: at, SyncSets: []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")},
		}
		g.Sync.Sets = g.Shutdown.SyncSets
		g.StoppedCleanly = true
	})
}

// succeeds makes node a the unpromoted successor of a member that has shut down cleanly.
func succeeds(former fsm.NodeID) func(*GroupView) {
	return edit(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(2), ep(2)
		g.Grants = []fsm.Grant{{Epoch: ep(1), Holder: former, Timeline: 2}, {Epoch: ep(2), Holder: "a"}}
		g.Shutdown = &fsm.CleanShutdown{
			Epoch: ep(1), Timeline: 2, LSN: 100, SyncSets: []fsm.SyncSet{fsm.NewSyncSet(1, "a", "c")},
		}
	})
}

// silent sets the time since node a's last keepalive.
func silent(ago time.Duration) func(*GroupView) {
	return func(v *GroupView) { v.SinceKeepalive["a"] = ago }
}

func probes(dead ...bool) func(*GroupView) {
	return func(v *GroupView) {
		v.Probes = map[fsm.NodeID]Probe{}
		for i, d := range dead {
			finding := fsm.ReasonPortError.With(errors.New("no answer"))
			v.Probes[[]fsm.NodeID{"b", "c"}[i]] = Probe{Dead: d, Finding: finding}
		}
	}
}

// closedPort simulates the death of all processes on the lease holder's host.
func closedPort(v *GroupView) {
	v.HolderAgentDied = true
	for id := range v.Probes {
		v.Probes[id] = Probe{Dead: true, Closed: true}
	}
}

func revokedEarly(g *fsm.Group) { g.Lease.Revoked, g.Lease.Early = true, true }

// rebooted makes the lease holder a send its keepalives from another boot, with its server running as a standby.
func rebooted(v *GroupView) {
	v.HolderInstance, v.LeaseSilence = "o-ia", RevokeAfter
	setRole("a", fsm.RoleStandby)(v)
}

func standbyDown(v *GroupView) { delete(v.SinceKeepalive, "c") }

func onlyNode(v *GroupView) {
	v.State.Nodes = map[fsm.NodeID]fsm.Node{"a": v.State.Nodes["a"]}
	v.Group.Sync.Sets = []fsm.SyncSet{{}}
}

// answersUnderLease starts an early election, in which the lease holder a answers with the given sentinel and the most
// WAL.
func answersUnderLease(instance string, standbys ...Recruit) func(*GroupView) {
	return func(v *GroupView) {
		held(v)
		revokedEarly(&v.Group)
		holder := rec("a", 300)
		holder.Instance = instance
		v.Recruits, v.RecruitingFor = append(standbys, holder), time.Second
	}
}

func afterAMinute(v *GroupView) { v.RecruitingFor, v.QuorumFor = time.Minute, time.Minute }

// leaseAfterShutdown records that c got the lease after a's clean shutdown, and failed. Node a may have acknowledged
// commits of c.
func leaseAfterShutdown(g *fsm.Group) {
	g.Shutdown = &fsm.CleanShutdown{
		Epoch: ep(1), Timeline: 2, LSN: 199, SyncSets: []fsm.SyncSet{fsm.NewSyncSet(2, "b", "c")},
	}
	g.Epoch, g.LastHolder = ep(2), "c"
	g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "c"})
	g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "a")}
}

// failedOver says that the group has had count failovers in a row, the last one the given time ago.
func failedOver(count int, ago time.Duration) func(*GroupView) {
	return func(v *GroupView) { v.Group.RepeatedFailovers, v.SinceFailover = count-1, ago }
}

func stoppedCleanly(v *GroupView) { v.Group.StoppedCleanly = true }

func coldStart(ago time.Duration) func(*GroupView) {
	return func(v *GroupView) { v.SinceColdStart = ago }
}

func noAnswers(v *GroupView) { v.Recruits, v.RecruitingFor, v.QuorumFor = nil, 0, 0 }

// stayOnCrash sets on_crash=stay.
func stayOnCrash(v *GroupView) { v.Group.StayOnCrash = true }

func failoverOff(v *GroupView) { v.Group.AutoFailoverOff, v.Group.LastHolder = true, "a" }

// restartOfOnlyCopy turns the operation into a restart of node a, which has the only copy of the last acknowledged
// commits.
func restartOfOnlyCopy(v *GroupView) {
	v.Group.Op.Kind, v.Group.Op.To, v.Group.LastHolder = fsm.Restart, "a", "a"
	v.Group.Sync.Sets = []fsm.SyncSet{{}}
}

var clusterExamples = []struct {
	name, rule string
	view       GroupView
	want       string // want is a prefix of the formatted action.
}{
	{"superseded", "C040", election(func(v *GroupView) { v.State.Cluster.Superseded.Incarnation = 2 }), ""},
	{
		"maintenance mode, and the primary is silent",
		"C050", election(held, silent(time.Hour), probes(true, true), maintenanceEnding), "",
	},
	{"a restore", "C060", election(edit(restored)), ""},
	{"a major upgrade", "C065", election(func(v *GroupView) { v.State.Cluster.Upgrade = stoppingUpgrade("") }), ""},
	{"a cold site", "C225", election(func(v *GroupView) { v.State.Cluster.Sites.Unconfirmed = true }), ""},
	{"beyond the point of a site failover", "C390", election(
		recruits(rec("a", 300), rec("b", 300), rec("c", 300)), func(v *GroupView) {
			point := fsm.SitePoint{Ends: map[fsm.GroupID]fsm.WALPosition{0: {LSN: 200}}}
			v.State.Cluster.Sites.Failover = fsm.SiteFailover{Incarnation: 11, Point: point}
		}), ""},
	{"a new group", "C100", election(edit(func(g *fsm.Group) { *g = fsm.Group{} })), "ClaimGroup{Node:a}"},
	{"the node chosen for initdb died", "C100", election(claimedByA, silent(time.Hour)), "ClaimGroup{Node:b}"},
	{
		"the node chosen for initdb died before this Raft term",
		"C100", election(claimedByA, unseenInTerm(time.Hour)), "ClaimGroup{Node:b}",
	},
	{"the node chosen for initdb may still respond", "C110", election(claimedByA, unseenInTerm(time.Second)), ""},
	{"initialising", "C110", election(claimedByA), ""},
	{"failover requested", "C200", election(held, manualFailover("b", false)), "RevokeLease{Epoch:1.1"},
	{"revoked", "C210", election(held, edit(func(g *fsm.Group) { g.Lease.Revoked = true })), ""},
	{"held", "C220", election(held), ""},
	{"the only node has rebooted", "C120", election(held, rebooted, onlyNode), "ReleaseLease{Epoch:1.1"},
	{"the only node is running", "C220", election(held, onlyNode), ""},
	{
		"rebooted", "C125", election(held, rebooted),
		"RevokeLease{Epoch:1.1 Reason:the host of n-a has rebooted since that node became primary Early:true}",
	},
	{"rebooted, and its server is starting", "C215", election(held, rebooted, setRole("a", "")), ""},
	{"rebooted, and a standby is down", "C215", election(held, rebooted, standbyDown), ""},
	{
		"rebooted, and every commit needs the live standby",
		"C125", election(held, rebooted, standbyDown, syncSet(2, "b", "c")), "RevokeLease",
	},
	{"rebooted after it continued alone", "C215", election(held, rebooted, syncSet(0)), ""},
	{"rebooted, asynchronous", "C215", election(held, rebooted, edit(func(g *fsm.Group) { g.Mode = fsm.Off })), ""},
	{"a copy beside the primary", "C220", election(held, rebooted, func(v *GroupView) { v.LeaseSilence = 0 }), ""},
	{"a new sentinel", "C220", election(held, rebooted, func(v *GroupView) { v.HolderInstance = "h-new" }), ""},
	{"the holder answers", "C400", election(answersUnderLease("h-new")), "GrantLease{To:a"},
	{"a possible copy and one standby answer", "C310", election(answersUnderLease("o-ia", rec("b", 200))), "Recruit"},
	{
		"a rebooted primary keeps its role",
		"C400", election(answersUnderLease("o-ia", rec("b", 300), rec("c", 300))), "GrantLease{To:a",
	},
	{
		"a possible copy has the WAL of both standbys",
		"C400", election(answersUnderLease("o-ia", rec("b", 200), rec("c", 250))), "GrantLease{To:a",
	},
	{
		"a possible copy is preferred, but behind a standby", "C400",
		election(answersUnderLease("o-ia", rec("b", 200), rec("c", 400)), stoppedCleanly), "GrantLease{To:c",
	},
	{"silent", "C135", election(held, silent(700*time.Millisecond)), "ProbeHolder{Witnesses:[b c]}"},
	{
		"silent, and a probe is running",
		"C220", election(held, silent(700*time.Millisecond), func(v *GroupView) { v.Probing = true }), "",
	},
	{
		"silent, but its standbys see it",
		"C135", election(held, silent(4*time.Second), probes(true, false)), "ProbeHolder",
	},
	{
		"dead", "C130", election(held, silent(4*time.Second), probes(true, true)),
		"RevokeLease{Epoch:1.1 Reason:primary n-a has not responded for 4s, and its standbys cannot reach it " +
			"(n-b: could not connect to the primary's port: no answer; " +
			"n-c: could not connect to the primary's port: no answer) Early:true}",
	},
	{"a firewall rejects the probes", "C135", election(held, silent(3*time.Second), probes(true, true), closedPort,
		func(v *GroupView) { v.HolderAgentDied = false }), "ProbeHolder"},
	{"a firewall has rejected the probes for long", "C130", election(held, silent(4*time.Second), probes(true, true),
		closedPort, func(v *GroupView) { v.HolderAgentDied = false }), "RevokeLease"},
	{"the former primary has a read lease", "C395", election(answersUnderLease("o-ia", rec("b", 300), rec("c", 300)),
		func(v *GroupView) { v.ReadLeaseLeft = time.Second }), "RecruitAll"},
	{"no agent is left to end the read lease", "C400", election(answersUnderLease("o-ia", rec("b", 300), rec("c", 300)),
		func(v *GroupView) { v.ReadLeaseLeft, v.HolderAgentDied = time.Second, true }), "GrantLease"},
	{
		"the candidate of a switchover is lost during its promotion",
		"C130", election(held, silent(4*time.Second), probes(true, true), succeeds("b")), "RevokeLease",
	},
	{"port closed", "C130", election(held, silent(ProbeAfter), probes(true, true), closedPort), "RevokeLease"},
	{"paused for 2 s", "C135", election(held, silent(3*time.Second), probes(true, true)), "ProbeHolder"},
	{"paused while its agent is down", "C135", election(held, silent(9*time.Second), probes(true, true),
		func(v *GroupView) { v.SinceReached = 3 * time.Second }), "ProbeHolder"},
	{"paused for a longer tolerated_silence", "C135", election(held, silent(9*time.Second), probes(true, true),
		func(v *GroupView) { v.State.Cluster.Settings.CustomSilence = 8 * time.Second }), "ProbeHolder"},
	{"port only slow", "C135", election(held, silent(ProbeAfter), probes(true, true)), "ProbeHolder"},
	{
		"port closed, one standby has not answered",
		"C135", election(held, silent(ProbeAfter), probes(true), closedPort), "ProbeHolder",
	},
	{
		"port closed, but the primary may restart",
		"C135", election(held, silent(ProbeAfter), probes(true, true), closedPort, stayOnCrash), "ProbeHolder",
	},
	{"port closed, but the agent is alive", "C220", election(held, probes(true, true), closedPort), ""},
	{
		"dead, one standby is unreachable",
		"C220",
		election(held, silent(4*time.Second), probes(true), func(v *GroupView) { v.SinceKeepalive["c"] = time.Minute }),
		"",
	},
	{
		"dead, but early failover is off",
		"C220",
		election(held, silent(4*time.Second), probes(true, true),
			edit(func(g *fsm.Group) { g.EarlyFailoverOff = true })),
		"",
	},
	{
		"dead, but automatic failover is off",
		"C220",
		election(held, silent(4*time.Second), probes(true, true),
			edit(func(g *fsm.Group) { g.AutoFailoverOff = true })),
		"",
	},
	{
		"dead, but commits did not wait",
		"C220",
		election(held, silent(4*time.Second), probes(true, true),
			edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })),
		"",
	},
	{
		"dead, but one synchronous set requires no standby",
		"C220",
		election(held, silent(4*time.Second), probes(true, true),
			edit(func(g *fsm.Group) { g.Sync.Sets = append(g.Sync.Sets, fsm.SyncSet{}) })),
		"",
	},
	{
		"unreachable soon after many failovers",
		"C135", election(held, silent(4*time.Second), probes(true, true), failedOver(9, 5*time.Second)), "ProbeHolder",
	},
	{
		"a timeout, but the other standby may acknowledge commits",
		"C135", election(held, silent(4*time.Second), probes(true)), "ProbeHolder",
	},
	{
		"a timeout on a standby that every commit needs",
		"C130", election(held, silent(4*time.Second), probes(true), syncSet(2, "b", "c")), "RevokeLease",
	},
	{
		"all nodes start, and the primary's host is late",
		"C135", election(held, coldStart(10*time.Second), unseenInTerm(2*time.Second), probes(true, true), closedPort),
		"ProbeHolder",
	},
	{
		"all nodes start, except the primary",
		"C130", election(held, coldStart(RestartGrace), unseenInTerm(4*time.Second), probes(true, true)), "RevokeLease",
	},
	{
		"all nodes start, and then the primary dies",
		"C130", election(held, coldStart(5*time.Second), silent(4*time.Second), probes(true, true)), "RevokeLease",
	},
	{
		"dead, after a recent failover",
		"C130", election(held, silent(4*time.Second), probes(true, true), failedOver(1, 4*time.Second)), "RevokeLease",
	},
	{
		"the primary was the Raft leader, and its failure caused the Raft election",
		"C130", election(held, probes(true, true), wasRaftLeader), "RevokeLease",
	},
	{
		"the primary was the Raft leader, and a standby reaches it",
		"C135", election(held, probes(true, false), wasRaftLeader), "ProbeHolder",
	},
	{
		"dead before this Raft term",
		"C130", election(held, probes(true, true), unseenInTerm(4*time.Second)), "RevokeLease",
	},
	{"cut off from its standbys", "C141", election(held, standbysAbsent, cutOffFor(time.Minute)), "RevokeLease"},
	{"no standby acknowledges commits", "C142", election(held, standbysAbsent), "ProbeHolder"},
	{
		"unhealthy", "C136", election(held, walHangs),
		"RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: a WAL write is not completing: " +
			"the disk of pg_wal is hung Early:true}",
	},
	{
		"unhealthy, early failover is off", "C136",
		election(held, walHangs, edit(func(g *fsm.Group) { g.EarlyFailoverOff = true })),
		"RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: a WAL write is not completing: " +
			"the disk of pg_wal is hung Early:false}",
	},
	{
		"unhealthy and silent",
		"C220", election(held, walHangs, silent(time.Hour), func(v *GroupView) { v.Probing = true }), "",
	},
	{
		"unhealthy, and a failover is requested",
		"C136", election(held, walHangs, manualFailover("b", false)), "RevokeLease{Epoch:1.1",
	},
	{"hung in its promotion, and the former primary is up", "C136", election(held, walHangs, takesOverFromB), "Revoke"},
	{
		"hung in its promotion, and the former primary is down", "C138",
		election(held, walHangs, takesOverFromB, setRole("b", "")), "",
	},
	{"unhealthy, and a scheduled switchover is due", "C136", election(held, walHangs, switchoverDue), "Revoke"},
	{
		"unhealthy, but failover_on_unhealthy is off",
		"C138", election(held, walHangs, edit(func(g *fsm.Group) { g.KeepUnhealthy = true })), "",
	},
	{
		"unhealthy, but automatic failover is off",
		"C138", election(held, walHangs, edit(func(g *fsm.Group) { g.AutoFailoverOff = true })), "",
	},
	{"unhealthy, but asynchronous", "C138", election(held, walHangs, asynchronous), ""},
	{"hung before the mode off takes effect", "C136", election(held, walHangs, becomesAsynchronous), "RevokeLease"},
	{
		"nearly full before the mode off takes effect",
		"C138", election(held, withFault("a", fsm.FaultDiskFull.Code()), becomesAsynchronous), "",
	},
	{
		"unhealthy, but the synchronous set is unknown",
		"C138", election(held, walHangs, edit(func(g *fsm.Group) { g.Sync.Unknown = true })), "",
	},
	{
		"unhealthy soon after many failovers", "C138", election(held, walHangs, failedOver(99, 9*time.Second)), "",
	},
	{"unhealthy after the longest backoff", "C136", election(held, walHangs, failedOver(99, maxBackoff)), "Revoke"},
	{"unhealthy during a switchover", "C136", election(held, walHangs, switchover(fsm.Check, Work{})), "Revoke"},
	{"hung before its shutdown", "C136", election(held, walHangs, switchover(fsm.Demote, Work{})), "Revoke"},
	{
		"hung before its shutdown, and a standby is lost",
		"C139", election(held, hungForAMinute, lostB, switchover(fsm.Demote, Work{})), "Revoke",
	},
	{
		"shutting down as requested",
		"C190", election(held, withFault("a", fsm.FaultShuttingDown), switchover(fsm.Demote, Work{})), "",
	},
	{
		"shutting down because its disk is full",
		"C190", election(held, withFault("a", fsm.FaultDiskFull.Code()), switchover(fsm.Demote, Work{})), "",
	},
	{"unhealthy like one standby", "C136", election(held, walHangs, withFault("b", fsm.FaultNoSpace)), "Revoke"},
	{
		"unhealthy, and both standbys recently were",
		"C136", election(held, walHangs, recentlyUnhealthy("b"), recentlyUnhealthy("c")), "RevokeLease",
	},
	{"hung, and a synchronous standby is lost", "C138", election(held, walHangs, lostB), ""},
	{"hung, and a standby's server is down", "C138", election(held, walHangs, setRole("b", "")), ""},
	{"hung for longer, and a standby is lost", "C139", election(held, hungForAMinute, lostB), "RevokeLease"},
	{"hung for longer, and asynchronous", "C139", election(held, hungForAMinute, asynchronous), "RevokeLease"},
	{"hung for longer, but automatic failover is off", "C138", election(held, hungForAMinute, failoverOff), ""},
	{
		"a restart would not free any space",
		"C138", election(held, withFault("a", fsm.FaultNoSpace), recentlyUnhealthy("a"), lostB), "",
	},
	{
		"unhealthy, and an asynchronous standby recently was",
		"C136", election(held, walHangs, syncSet(1, "c"), recentlyUnhealthy("b")), "RevokeLease",
	},
	{
		"unhealthy, and a nofailover standby counts for the quorum",
		"C136", election(held, walHangs, tag("b", noFailover)), "RevokeLease",
	},
	{
		"unhealthy, and all standbys are tagged nofailover",
		"C138", election(held, walHangs, tag("b", noFailover), tag("c", noFailover)), "",
	},
	{"hung, and no standby streams", "C136", election(held, walHangs, starting("b"), starting("c")), "Revoke"},
	{
		"disk full",
		"C137", election(held, withFault("a", fsm.FaultDiskFull.Code())),
		"BeginOperation{Operation:{ID:unhealthy-0-1.1 Kind:switchover From: To:b",
	},
	{
		"disk full, and the best candidate was recently unhealthy",
		"C137", election(held, withFault("a", fsm.FaultDiskFull.Code()), syncSet(2, "b", "c"), recentlyUnhealthy("b")),
		"BeginOperation{Operation:{ID:unhealthy-0-1.1 Kind:switchover From: To:c",
	},
	{
		"disk full, and the standbys have another collation version",
		"C138", election(held, withFault("a", fsm.FaultDiskFull.Code()), withOtherCollation("b", "c")), "",
	},
	{
		"hung, and the standbys have another collation version",
		"C138", election(held, walHangs, withOtherCollation("b", "c")), "",
	},
	{
		"hung, and the standbys lack a library",
		"C136", election(held, walHangs, withoutLibrary("b", "c")), "Revoke",
	},
	{
		"disk full, and a switchover was already tried",
		"C138",
		election(held, withFault("a", fsm.FaultDiskFull.Code()),
			func(v *GroupView) {
				v.Group.LastOp = &fsm.Operation{FromUnhealthy: true}
				v.Group.LastOp.Reason = fsm.Quote("lag")
			}),
		"",
	},
	{
		"disk full, and another group is in a switchover", "C138",
		election(held, withFault("a", fsm.FaultDiskFull.Code()), func(v *GroupView) {
			v.State.Groups[1] = fsm.Group{ID: 1, Op: &fsm.Operation{Kind: fsm.Switchover}}
		}), "",
	},
	{
		"the best candidate is read-only",
		"C400", election(readOnlyNode("b"), recruits(rec("a", 200), rec("b", 300), rec("c", 300))), "GrantLease{To:c",
	},
	{
		"read-only, ahead only by unacknowledged WAL",
		"C400", election(readOnlyNode("a"), recruits(rec("a", 400), rec("b", 300), rec("c", 300))), "GrantLease{To:b",
	},
	{
		"read-only, but the only member with every commit",
		"C400", election(readOnlyNode("b"), recruits(rec("b", 300), rec("c", 200))), "GrantLease{To:b",
	},
	{
		"read-only, asynchronous, same LSN",
		"C400", election(readOnlyNode("b"), asynchronous, recruits(rec("a", 200), rec("b", 300), rec("c", 300))),
		"GrantLease{To:c",
	},
	{
		"read-only, asynchronous, ahead",
		"C400", election(readOnlyNode("b"), asynchronous, recruits(rec("a", 200), rec("b", 301), rec("c", 300))),
		"GrantLease{To:b",
	},
	{
		"read-only and ahead before the mode off takes effect", "C400",
		election(readOnlyNode("b"), becomesAsynchronous, recruits(rec("a", 200), rec("b", 301), rec("c", 300))),
		"GrantLease{To:c",
	},
	{
		"the best candidate is unhealthy",
		"C400", election(recruits(rec("a", 200), unhealthyRecruit("b", 300), rec("c", 300))), "GrantLease{To:c",
	},
	{
		"the best candidate was recently unhealthy",
		"C400", election(recruits(rec("a", 200), rec("b", 300), rec("c", 300)), recentlyUnhealthy("b")),
		"GrantLease{To:c",
	},
	{
		"only an unhealthy member has every commit",
		"C400", election(recruits(unhealthyRecruit("b", 300), rec("c", 200)), silent(time.Hour)), "GrantLease{To:b",
	},
	{
		"so far only an unhealthy member has every commit",
		"C322",
		election(recruits(unhealthyRecruit("b", 300), rec("c", 200)), func(v *GroupView) { v.QuorumFor = time.Second }),
		"RecruitAll",
	},
	{
		"another collation version is the last choice",
		"C400", election(recruits(rec("a", 200), rec("b", 300), rec("c", 300)), withOtherCollation("a", "b")),
		"GrantLease{To:c",
	},
	{
		"only a member with another collation version has every commit",
		"C324", election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b")), "CopyWAL{From:{Node:b",
	},
	{
		"the copy from a member with another collation version has failed",
		"C324", election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b"), copyFailed("c")), "CopyWAL",
	},
	{
		"an asynchronous group copies from a member with another collation version",
		"C324",
		election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b"), asynchronous,
			recruitingFor(time.Hour)),
		"CopyWAL",
	},
	{
		"so far only a member without a library has every commit",
		"C322", election(recruits(rec("b", 300), rec("c", 200)), withoutLibrary("b")), "RecruitAll",
	},
	{
		"only a member without a library has every commit",
		"C324", election(recruits(rec("b", 300), rec("c", 200)), withoutLibrary("b"), afterGrace), "CopyWAL",
	},
	{
		"the copy from a member without a library has failed",
		"C400", election(recruits(rec("b", 300), rec("c", 200)), withoutLibrary("b"), afterGrace, copyFailed("c")),
		"GrantLease{To:b",
	},
	{
		"all standbys lack a library",
		"C400", election(recruits(rec("b", 300), rec("c", 200)), withoutLibrary("b", "c"), afterGrace),
		"GrantLease{To:b",
	},
	{
		"all standbys have another collation version",
		"C338", election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b", "c")), "RecruitAll",
	},
	{
		"an operator accepts another collation version",
		"C400",
		election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b"), manualFailover("b", false)),
		"GrantLease{To:b",
	},
	{
		"the crashed primary had the standbys' collation version",
		"C400", election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("b", "c"), primaryServedMissorted),
		"GrantLease{To:b",
	},
	{
		"the primary returns with another collation version",
		"C324", election(recruits(rec("a", 300), rec("b", 200), rec("c", 200)), withOtherCollation("a")),
		"CopyWAL{From:{Node:a",
	},
	{
		"the candidate of a switchover turns out to lack a library",
		"C315", election(switchover(fsm.Promote, Work{}), withoutLibrary("b")), "DropOperation",
	},
	{
		"a forced switchover accepts another collation version",
		"C400",
		election(switchover(fsm.Promote, Work{}), withOtherCollation("b"),
			func(v *GroupView) { v.Group.Op.Force = true }),
		"GrantLease{To:b",
	},
	{
		"all members have got another collation version",
		"C338",
		election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("a", "b", "c"), afterGrace,
			edit(func(g *fsm.Group) { g.Host.Needs = []fsm.HostNeed{{Kind: fsm.NeedLocale, Name: "en_US.UTF-8"}} })),
		"RecruitAll",
	},
	{
		"all members have another collation version, and no primary has recorded its needs",
		"C400",
		election(recruits(rec("b", 300), rec("c", 200)), withOtherCollation("a", "b", "c"), afterGrace),
		"GrantLease{To:b",
	},
	{
		"all members are unhealthy",
		"C400", election(recruits(unhealthyRecruit("a", 300), unhealthyRecruit("b", 300), unhealthyRecruit("c", 300))),
		"GrantLease{To:b",
	},
	{"revoked early", "C300", election(held, edit(revokedEarly), noAnswers), "RecruitAll"},
	{
		"revoked early, no quorum",
		"C310", election(held, edit(revokedEarly), afterAMinute, recruits(rec("b", 200))), "RecruitAll",
	},
	{
		"revoked early, quorum",
		"C400", election(held, edit(revokedEarly), afterAMinute, equalStandbys), "GrantLease{To:b {1 [c]}}",
	},
	{"the data was abandoned", "C199", election(func(v *GroupView) { v.Group.Lost = true }), ""},
	{"failover off, the primary is down", "C230", election(failoverOff, equalStandbys, silent(time.Hour)), ""},
	{"failover off, the primary was restarted manually", "C300", election(failoverOff, noAnswers), "RecruitAll"},
	{
		"failover off, the primary is not back yet",
		"C335", election(failoverOff, afterAMinute, equalStandbys), "RecruitAll",
	},
	{
		"failover off, the primary is back",
		"C400",
		election(failoverOff, afterAMinute, recruits(rec("a", 200), rec("b", 200), rec("c", 200)),
			tag("b", highPriority)),
		"GrantLease{To:a",
	},
	{"failover off, the primary is back with other data", "C335", election(failoverOff, afterAMinute, recruits(
		Recruit{Node: "a", Instance: "ia", Timeline: 9, Lineage: ep(2), LSN: 300}, rec("b", 200), rec("c", 200),
	)), "RecruitAll"},
	{
		"failover off, but a failover is requested",
		"C400",
		election(failoverOff, afterAMinute, manualFailover("b", false),
			recruits(rec("a", 200), rec("b", 200), rec("c", 200))),
		"GrantLease{To:b",
	},
	{
		"the only member with every commit died during its restart",
		"C305",
		election(switchover(fsm.Promote, Work{}), restartOfOnlyCopy, silent(time.Hour), afterAMinute,
			recruits(rec("b", 200)), recruitingFor(16*time.Second)),
		"DropOperation{ID:o",
	},
	{
		"the only member with every commit restarts slowly",
		"C310",
		election(switchover(fsm.Promote, Work{}), restartOfOnlyCopy, afterAMinute, recruits(rec("b", 200)),
			recruitingFor(16*time.Second)),
		"RecruitAll",
	},
	{
		"switchover without a quorum",
		"C305",
		election(switchover(fsm.Promote, Work{}), afterAMinute, recruits(),
			func(v *GroupView) { v.RecruitingFor, v.SinceKeepalive["b"] = time.Minute, time.Minute }),
		"DropOperation{ID:o",
	},
	{
		"shutting down", "C136",
		election(held, withFault("a", fsm.FaultShuttingDown)),
		"RevokeLease{Epoch:1.1 Reason:n-a is unhealthy: PostgreSQL is in a smart shutdown " +
			"('pg_ctl stop -m smart' or SIGTERM): it accepts no new connections, " +
			"and is waiting for existing sessions to end Early:true}",
	},
	{
		"shutting down, the standbys were recently unhealthy",
		"C136", election(held, withFault("a", fsm.FaultShuttingDown), recentlyUnhealthy("b"), recentlyUnhealthy("c")),
		"RevokeLease",
	},
	{
		"shutting down, the standbys are unhealthy",
		"C138",
		election(held, withFault("a", fsm.FaultShuttingDown), withFault("b", fsm.FaultIOError.Code()),
			withFault("c", fsm.FaultIOError.Code())),
		"",
	},
	{
		"a false standby", "C155", election(held, edit(hadFalseStandby)),
		"BeginOperation{Operation:{ID:false-standby-0-1.1 Kind:restart",
	},
	{
		"a false standby, and the restart was just refused", "C220",
		election(held, edit(hadFalseStandby),
			edit(func(g *fsm.Group) { g.LastOp = &fsm.Operation{ID: "false-standby-0-1.1"} })), "",
	},
	{
		"a false standby, and automatic_failover is off", "C220",
		election(held, edit(hadFalseStandby), edit(func(g *fsm.Group) { g.AutoFailoverOff = true })), "",
	},
	{"scheduled and due", "C150", election(held, switchoverDue), "MoveOperation{ID:p From: To:check"},
	{"scheduled and long overdue", "C145", election(held, func(v *GroupView) {
		v.Due, v.Overdue, v.Group.Scheduled = true, time.Hour, &fsm.Operation{ID: "p", Kind: fsm.Switchover}
	}), "DropOperation{ID:p Reason:it was scheduled for 1h ago"},
	{"scheduled after another group's operation", "C220", election(held, func(v *GroupView) {
		v.Due, v.Group.Scheduled = true, &fsm.Operation{ID: "p", Kind: fsm.Restart, Due: time.Unix(9, 0)}
		s := *v.State
		s.Groups = maps.Clone(s.Groups)
		s.Groups[7] = fsm.Group{ID: 7, Scheduled: &fsm.Operation{ID: "q", Kind: fsm.Restart, Due: time.Unix(8, 0)}}
		v.State = &s
	}), ""},
	{
		"scheduled and not due",
		"C220",
		election(held, edit(func(g *fsm.Group) { g.Scheduled = &fsm.Operation{ID: "p", Kind: fsm.Switchover} })), "",
	},
	{"check", "C165", election(held, switchover(fsm.Check, Work{})), "StartWork{Phase:check}"},
	{"checking", "C165", election(held, switchover(fsm.Check, Work{Busy: true})), ""},
	{
		"checked",
		"C170", election(held, switchover(fsm.Check, Work{Ready: true, Candidate: "b"})),
		"MoveOperation{ID:o From:check To:pause Node:b",
	},
	{
		"refused",
		"C160", election(held, switchover(fsm.Check, Work{Ready: true, Refusal: fsm.Quote("lag")})),
		"DropOperation{ID:o Reason:lag}",
	},
	{
		"the checkpoint takes long",
		"C165", election(held, switchover(fsm.Check, Work{Busy: true, Elapsed: time.Hour})), "",
	},
	{
		"the pause times out",
		"C160", election(held, switchover(fsm.Pause, Work{Busy: true, Elapsed: time.Hour})), "DropOperation",
	},
	{
		"clients are paused",
		"C170", election(held, switchover(fsm.Pause, Work{Ready: true})), "MoveOperation{ID:o From:pause To:demote",
	},
	{
		"the candidate left the synchronous set during the pause",
		"C162", election(held, switchover(fsm.Pause, Work{Ready: true}), syncSet(1, "c")), "DropOperation",
	},
	{"stopping", "C190", election(held, switchover(fsm.Demote, Work{Elapsed: time.Second})), ""},
	{
		"does not stop",
		"C180", election(held, switchover(fsm.Demote, Work{Elapsed: time.Minute})), "RevokeLease{Epoch:1.1",
	},
	{"stopped cleanly", "C300", election(switchover(fsm.Promote, Work{}), noAnswers), "RecruitAll"},
	{
		"the candidate has the shutdown checkpoint",
		"C400", election(switchover(fsm.Promote, Work{}), shutDownAt(199), recruits(rec("b", 200))),
		"GrantLease{To:b {1 [a c]}}",
	},
	{
		"the candidate is missing the shutdown checkpoint",
		"C310", election(switchover(fsm.Promote, Work{}), shutDownAt(200), recruits(rec("b", 200))), "RecruitAll",
	},
	{
		"the candidate is missing the shutdown checkpoint, and the former primary is back",
		"C330",
		election(switchover(fsm.Promote, Work{}), shutDownAt(210), recruits(rec("a", 211), rec("b", 200)),
			recruitingFor(time.Minute)),
		"DropOperation{ID:o",
	},
	{
		"no operation, a standby has the shutdown checkpoint", "C400",
		election(shutDownAt(199), recruits(rec("b", 200)), recruitingFor(RestartGrace)),
		"GrantLease{To:b",
	},
	{
		"the shutdown checkpoint does not cover a later lease",
		"C310", election(edit(leaseAfterShutdown), recruits(rec("b", 200))), "RecruitAll",
	},
	{
		"the shutdown checkpoint, and the later lease's synchronous standby",
		"C400", election(edit(leaseAfterShutdown), afterAMinute, recruits(rec("a", 200), rec("b", 200))),
		"GrantLease{To:",
	},
	{
		"a restart is slow",
		"C328", election(restartOfA, shutDownAt(199), equalStandbys, recruitingFor(10*time.Second)), "RecruitAll",
	},
	{
		"a restart times out",
		"C330", election(restartOfA, shutDownAt(199), equalStandbys, recruitingFor(16*time.Second)), "DropOperation",
	},
	{
		"a restart fails",
		"C330", election(restartOfA, shutDownAt(199), equalStandbys, failingStart("a"), recruitingFor(3*time.Second)),
		"DropOperation",
	},
	{
		"the node died during its restart",
		"C330",
		election(restartOfA, shutDownAt(199), equalStandbys,
			func(v *GroupView) { v.RecruitingFor, v.SinceKeepalive["a"] = 10*time.Second, time.Minute }),
		"DropOperation",
	},
	{
		"a restart succeeds",
		"C400", election(restartOfA, shutDownAt(199), recruits(rec("a", 200))), "GrantLease{To:a {1 [b c]}}",
	},
	{"promoting", "C190", election(held, switchover(fsm.Promote, Work{})), ""},
	{
		"the new primary accepts clients",
		"C195", election(held, switchover(fsm.Resume, Work{})), "StartWork{Phase:resume}",
	},
	{
		"the new primary has not confirmed that it is open", "C195",
		election(held, switchover(fsm.Resume, Work{NotOpen: fsm.Quote("no answer"), Elapsed: MaxPause})),
		"StartWork{Phase:resume}",
	},
	{
		"the new primary never confirms that it is open", "C193",
		election(held, switchover(fsm.Resume, Work{NotOpen: fsm.Quote("no answer"), Elapsed: MaxPause + 1})),
		"DropOperation{ID:o Reason:the step \"resume writes\" timed out after 20s; no answer}",
	},
	{
		"resumed",
		"C198", election(held, switchover(fsm.Resume, Work{Ready: true, Paused: 142 * time.Millisecond})),
		"MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b, writes paused 142 ms}",
	},
	{
		"resumed, one session terminated", "C198",
		election(held, switchover(fsm.Resume, Work{
			Ready: true, Paused: time.Millisecond, Terminated: []fsm.Reason{fsm.Quote("pid 7 of app")},
		})),
		"MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b, writes paused 1 ms; " +
			"terminated blocking transactions: pid 7 of app}",
	},
	{
		"resumed, many sessions terminated", "C198",
		election(held,
			switchover(fsm.Resume, Work{Ready: true, Terminated: slices.Repeat([]fsm.Reason{fsm.Quote("s")}, 10)})),
		"MoveOperation{ID:o From:resume To: Node: Reason:switched over group 0: n-a -> n-b; " +
			"terminated blocking transactions: s, s, s, s, s, s, s, s, and 2 more}",
	},
	{
		"resumed, but the metadata update failed",
		"C198", election(held, switchover(fsm.Resume, Work{Refusal: fsm.Quote("no answer")})),
		"MoveOperation{ID:o From:resume To:",
	},
	{"no lease holder", "C300", election(noAnswers), "RecruitAll"},
	{
		"shut down cleanly, and ran as a standby before it released the lease", "C327",
		election(equalStandbys, stoppedCleanly, recruitingFor(AliveWithin)), "RecruitAll",
	},
	{
		"shut down cleanly with all nodes, and has sent no keepalive yet", "C327",
		election(equalStandbys, stoppedCleanly, coldStart(10*time.Second), unseenInTerm(time.Second)), "RecruitAll",
	},
	{
		"shut down cleanly with all nodes, and does not return", "C400",
		election(equalStandbys, stoppedCleanly, coldStart(RestartGrace), unseenInTerm(time.Second)), "GrantLease{To:b",
	},
	{"shut down cleanly", "C327", election(shutDownAt(199), equalStandbys), "RecruitAll"},
	{
		"shut down cleanly, and is back", "C400",
		election(shutDownAt(199), recruits(rec("b", 200), rec("a", 200), rec("c", 200))), "GrantLease{To:a",
	},
	{
		"shut down cleanly, and is back at a new address", "C327",
		election(shutDownAt(199), recruits(rec("b", 200), atNewAddress(rec("a", 200)), rec("c", 200))), "RecruitAll",
	},
	{
		"shut down cleanly, and cannot be promoted for long", "C400",
		election(shutDownAt(199), recruits(rec("b", 200), atNewAddress(rec("a", 200)), rec("c", 200)),
			recruitingFor(RestartGrace)),
		"GrantLease{To:b",
	},
	{
		"shut down cleanly, and its node is gone", "C400",
		election(shutDownAt(199), equalStandbys, silent(time.Minute)), "GrantLease{To:b",
	},
	{
		"shut down cleanly, and does not start", "C400",
		election(shutDownAt(199), equalStandbys, failingStart("a")), "GrantLease{To:b",
	},
	{
		"shut down cleanly for a reboot, and is back", "C400",
		election(recruits(rec("b", 200), rec("a", 200), rec("c", 200)), func(v *GroupView) {
			v.Recruits[1].StoppedAsPrimary = true
		}), "GrantLease{To:a",
	},
	{"on_crash=stay waits for the primary", "C326", election(stayOnCrash, equalStandbys), "RecruitAll"},
	{
		"on_crash=stay, and the primary is back",
		"C400", election(stayOnCrash, recruits(rec("b", 200), rec("a", 200), rec("c", 200)), tag("b", highPriority)),
		"GrantLease{To:a",
	},
	{
		"crashed, and does not come back",
		"C400", election(stayOnCrash, equalStandbys, recruitingFor(CrashRestartWait)), "GrantLease{To:b",
	},
	{
		"crashed repeatedly",
		"C400", election(stayOnCrash, equalStandbys, func(v *GroupView) { v.RecentLeaseEnds = 3 }), "GrantLease{To:b",
	},
	{"crashed with its host", "C400", election(stayOnCrash, equalStandbys, silent(time.Minute)), "GrantLease{To:b"},
	{
		"crashed because its disk is full",
		"C400", election(stayOnCrash, withFault("a", fsm.FaultDiskFull.Code()), equalStandbys), "GrantLease{To:b",
	},
	{"the second crash", "C300", election(failedOver(1, time.Second), noAnswers), "RecruitAll"},
	{"the fifth crash", "C290", election(failedOver(4, 7*time.Second), noAnswers), ""},
	{
		"a primary that keeps crashing loses, although it has more WAL", "C400",
		election(failedOver(4, 8*time.Second), recruits(rec("a", 300), rec("b", 200), rec("c", 200))),
		"GrantLease{To:b",
	},
	{
		"the fifth crash, and a failover is requested",
		"C400", election(failedOver(4, time.Second), manualFailover("c", false), equalStandbys), "GrantLease{To:c",
	},
	{
		"asynchronous, and the best member has refused", "C400",
		election(asynchronous, refusedByA, recruits(rec("a", 300), rec("b", 200))), "GrantLease{To:b",
	},
	{
		"asynchronous, and the only member within maximum_lag has refused", "C400",
		election(asynchronous, refusedByA, afterAMinute, recruits(rec("a", 1<<30), rec("b", 200))), "GrantLease{To:a",
	},
	{
		"asynchronous, and the operator names a member beyond maximum_lag", "C400",
		election(asynchronous, manualFailover("c", false), afterAMinute, recruits(rec("b", 1<<30), rec("c", 200))),
		"GrantLease{To:c",
	},
	{"less to replay wins among equals", "C400", election(equalStandbys, backlogOfB(100)), "GrantLease{To:c"},
	{
		"priority outweighs a small backlog",
		"C400", election(equalStandbys, backlogOfB(100), tag("b", highPriority)), "GrantLease{To:b",
	},
	{
		"a large backlog outweighs priority",
		"C400", election(equalStandbys, backlogOfB(1<<30), tag("b", highPriority)), "GrantLease{To:c",
	},
	{
		"a large backlog, but the only member with every commit",
		"C400", election(recruits(rec("b", 300), rec("c", 200)), backlogOfB(1<<30)), "GrantLease{To:b",
	},
	{"one of two standbys has answered", "C310", election(recruits(rec("b", 200))), "RecruitAll"},
	{"no member has answered", "C310", election(recruits()), "RecruitAll"},
	{
		"a foreign timeline does not count for the quorum",
		"C310", election(recruits(rec("b", 200), Recruit{Node: "a", Timeline: 2, Lineage: ep(0), LSN: 900})),
		"RecruitAll",
	},
	{
		"more members may answer",
		"C320", election(equalStandbys, func(v *GroupView) { v.QuorumFor = 50 * time.Millisecond }), "",
	},
	{
		"the requested candidate is behind",
		"C330",
		election(manualFailover("c", false), recruits(rec("a", 300), rec("b", 300), rec("c", 100)),
			recruitingFor(time.Minute), syncSet(1, "b", "c")),
		"DropOperation",
	},
	{
		"all members are tagged nofailover",
		"C400", election(tag("a", noFailover), tag("b", noFailover), tag("c", noFailover)), "GrantLease{To:a",
	},
	{
		"only a nofailover member has every commit",
		"C324", election(withNewestProtocol, tag("c", noFailover), recruits(rec("c", 300), rec("b", 200))),
		"CopyWAL{From:{Node:c",
	},
	{
		"all standbys are tagged nofailover",
		"C340", election(tag("b", noFailover), tag("c", noFailover), recruits(rec("c", 300), rec("b", 200))),
		"RecruitAll",
	},
	{
		"a nofailover member is ahead before the mode off takes effect",
		"C324", election(withNewestProtocol, becomesAsynchronous, tag("c", noFailover),
			recruits(rec("c", 300), rec("b", 200))),
		"CopyWAL",
	},
	{
		"only the last primary has every commit, and it is tagged nofailover",
		"C400", election(tag("a", noFailover), afterAMinute, recruits(rec("a", 300), rec("b", 200))), "GrantLease{To:a",
	},
	{
		"the last primary is tagged nofailover, and a standby has every commit", "C400",
		election(tag("a", noFailover), recruits(rec("a", 300), rec("b", 200), rec("c", 200))), "GrantLease{To:b",
	},
	{
		"the member with the most WAL wins",
		"C400", election(recruits(rec("a", 200), rec("b", 300), rec("c", 250))), "GrantLease{To:b",
	},
	{"the last holder alone", "C400", election(recruits(rec("a", 200))), "GrantLease{To:a"},
	{
		"both standbys without the last holder",
		"C400", election(recruits(rec("b", 200), rec("c", 210))), "GrantLease{To:c",
	},
	{
		"trusted",
		"C400",
		election(manualFailover("b", true), recruits(rec("b", 1)), edit(func(g *fsm.Group) { g.Sync.Unknown = true })),
		"GrantLease{To:b",
	},
	{
		"the restored member has lost its lease before its promotion",
		"C400", election(restoredOn("b", ep(1)), recruits(rec("a", 300), rec("b", 1), rec("c", 300))),
		"GrantLease{To:b",
	},
	{
		"a member was promoted since the restore",
		"C400", election(restoredOn("b", ep(0)), recruits(rec("a", 300), rec("b", 1), rec("c", 200))),
		"GrantLease{To:a",
	},
	{
		"the requested candidate has every commit",
		"C400", election(manualFailover("c", false), recruits(rec("a", 300), rec("b", 200), rec("c", 200))),
		"GrantLease{To:c",
	},
}

func noFailover(t *fsm.Tags) { t.NoFailover = true }

func TestClusterExamples(t *testing.T) {
	won := map[string]bool{}
	for _, e := range clusterExamples {
		t.Run(e.rule+" "+e.name, func(t *testing.T) {
			p := Cluster(e.view)
			won[p.Rule] = true
			if p.Rule != e.rule {
				t.Fatalf("rule %s matched (%s), want %s", p.Rule, p.Reason.String(), e.rule)
			}
			got := ""
			switch a := p.Action.(type) {
			case nil:
			case GrantLease:
				got = fmt.Sprintf("GrantLease{To:%s %v}", a.To.Node, a.SyncSet)
			default:
				got = strings.TrimPrefix(fmt.Sprintf("%T%+v", a, a), "decide.")
				if why := reflect.ValueOf(a).FieldByName("Reason"); why.IsValid() {
					got = strings.Replace(got, fmt.Sprintf("%+v", why), why.Interface().(fsm.Reason).String(),
						1)
				}
			}
			if (e.want == "") != (got == "") || !strings.HasPrefix(got, e.want) {
				t.Errorf("action %s, want %s", got, e.want)
			}
			if p.Reason.IsZero() || !isWorded(p.Reason) {
				t.Errorf("reason %q", p.Reason.String())
			}
		})
	}
	for _, r := range ClusterRules {
		if !won[r.ID] {
			t.Errorf("no example matches rule %s (%s)", r.ID, r.Name)
		}
	}
}

func highPriority(t *fsm.Tags) { t.FailoverPriority = 9 }

func asynchronous(v *GroupView) { v.Group.Mode, v.Group.Sync.Sets = fsm.Off, []fsm.SyncSet{{}} }

// becomesAsynchronous sets the mode off, which the primary has not applied yet.
func becomesAsynchronous(v *GroupView) { v.Group.Mode = fsm.Off }

func walHangs(v *GroupView) { withFault("a", fsm.FaultWALHangs)(v) }

// takesOverFromB makes b the last primary. Its only synchronous standby was a, which is not promoted yet.
func takesOverFromB(v *GroupView) {
	g := &v.Group
	g.Epoch, g.Lease.Epoch = ep(2), ep(2)
	g.Grants = []fsm.Grant{{Epoch: ep(1), Holder: "b", Timeline: 2, Parent: 1}, {Epoch: ep(2), Holder: "a"}}
	g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "a"), fsm.NewSyncSet(1, "b")}
}

func hungForAMinute(v *GroupView) {
	walHangs(v)
	v.SinceUnhealthy["a"] = time.Minute
}

func refusedByA(v *GroupView) {
	n := v.State.Nodes["a"]
	n.Report.Conditions.Add(fsm.CannotPromote.With("hook", false, false))
	v.State.Nodes["a"] = n
}

func lostB(v *GroupView) { v.SinceKeepalive["b"] = time.Minute }

func backlogOfB(bytes int64) func(*GroupView) {
	return func(v *GroupView) { v.Recruits[slices.Index(nodesOf(v.Recruits), "b")].Backlog = bytes }
}

// claimedByA makes the group a new one, with node a chosen to run initdb.
func claimedByA(v *GroupView) { v.Group = fsm.Group{ClaimedBy: "a"} }

// equalStandbys makes only b and c answer in the election, with the same LSN.
func equalStandbys(v *GroupView) { v.Recruits = []Recruit{rec("b", 200), rec("c", 200)} }

func recruitingFor(d time.Duration) func(*GroupView) {
	return func(v *GroupView) { v.RecruitingFor = d }
}

func recentlyUnhealthy(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) { v.SinceUnhealthy[id] = time.Minute }
}

func syncSet(k int, ids ...fsm.NodeID) func(*GroupView) {
	return edit(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(k, ids...)} })
}

func starting(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.State = "starting"
		v.State.Nodes[id] = n
	}
}

// restartOfA puts the group in a restart of node a, at the phase in which a must be promoted again.
func restartOfA(v *GroupView) {
	switchover(fsm.Promote, Work{})(v)
	v.Group.Op.Kind, v.Group.Op.To = fsm.Restart, "a"
}

// unseenInTerm says that node a has sent no keepalive in a Raft term of the given length.
func unseenInTerm(length time.Duration) func(*GroupView) {
	return func(v *GroupView) {
		delete(v.SinceKeepalive, "a")
		v.LeadingFor = length
	}
}

// wasRaftLeader says that node a was the Raft leader until a second ago, and that the new term has just begun.
func wasRaftLeader(v *GroupView) {
	delete(v.SinceKeepalive, "a")
	v.LeadingFor, v.HolderSilence = 0, 4*time.Second
}

func switchoverDue(v *GroupView) {
	v.Due, v.Group.Scheduled = true, &fsm.Operation{ID: "p", Kind: fsm.Switchover}
}

func maintenanceEnding(v *GroupView) {
	v.Group.Maintenance = &fsm.Maintenance{By: fsm.UserAuthor("anna"), Ending: true}
}

func hadFalseStandby(g *fsm.Group) { g.FalseStandby = &fsm.FalseStandby{} }

func TestElectionAfterFalseStandbyNeedsLastPrimary(t *testing.T) {
	g := fsm.Group{LastHolder: "a", Sync: fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b")}}}
	hasQuorum := func(recruited fsm.NodeID) bool {
		ok, _ := CheckElectionQuorum(fsm.NewState(), g, []fsm.NodeID{"a", "b"}, []fsm.NodeID{recruited}, false)
		return ok
	}
	require.True(t, hasQuorum("b"))
	hadFalseStandby(&g)
	require.False(t, hasQuorum("b"))
	require.True(t, hasQuorum("a"))
}

func TestElectionKeepsWALThatClientsMayHaveRead(t *testing.T) {
	sets := []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")}
	for _, tc := range []struct {
		name                  string
		visibleSince          fsm.Epoch
		hasShutdownCheckpoint bool
		want                  bool
	}{
		{"only acknowledged commits were visible", fsm.Epoch{}, false, true},
		{"all WAL was visible, and the standbys do not have its end", ep(1), false, false},
		{"all WAL was visible, and a standby has it", ep(1), true, true},
	} {
		g := fsm.Group{
			Epoch: ep(1), LastHolder: "a", Sync: fsm.SyncState{Sets: sets},
			Shutdown: &fsm.CleanShutdown{Epoch: ep(1), SyncSets: sets, VisibleSince: tc.visibleSince},
		}
		members := []fsm.NodeID{"a", "b", "c"}
		got, _ := CheckElectionQuorum(fsm.NewState(), g, members, members[1:], tc.hasShutdownCheckpoint)
		require.Equal(t, tc.want, got, tc.name)
	}
}

func TestFormerPrimaryStandsInForLostSuccessor(t *testing.T) {
	g := fsm.Group{
		LastHolder: "b",
		Grants:     []fsm.Grant{{Epoch: ep(1), Holder: "a", Timeline: 1}, {Epoch: ep(2), Holder: "b", Timeline: 2}},
		Sync:       fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c"), fsm.NewSyncSet(1, "c")}},
	}
	hasQuorum := func(recruited ...fsm.NodeID) bool {
		ok, _ := CheckElectionQuorum(fsm.NewState(), g, []fsm.NodeID{"a", "b", "c"}, recruited, false)
		return ok
	}
	require.True(t, hasQuorum("a", "c"))
	require.False(t, hasQuorum("a"), "c may have acknowledged a commit of b")
	require.False(t, hasQuorum("c"), "b may have acknowledged a commit of a")
	hadFalseStandby(&g)
	require.False(t, hasQuorum("a", "c"))
}

func atNewAddress(r Recruit) Recruit {
	r.PromotionObstacle = fsm.CannotPromote.With("its advertised address is not recorded yet", false, false)
	return r
}
