package decide

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
)

var update = flag.Bool("update", false, "regenerate docs/internals/rules.md")

func ep(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// newState returns a state with one group of the nodes a, b and c. Node a is the primary in epoch 1 on timeline 2, and
// accepts clients. Its commits wait for b or c.
func newState(edit ...func(*fsm.Group)) *fsm.State {
	s := fsm.NewState()
	s.Index = 10
	s.Cluster = fsm.Cluster{ID: "x", Incarnation: 1, Settings: fsm.DefaultSettings()}
	// The expected configurations in the examples leave the corresponding fields empty.
	s.Cluster.Settings.PostgresTLS, s.Cluster.Settings.ClosedByDefault = "", false
	for i, id := range []fsm.NodeID{"a", "b", "c"} {
		s.Nodes[id] = fsm.Node{
			ID: id, Name: "n-" + string(id), Peer: string(id) + ":1", Postgres: string(id) + ":2",
			Joined: uint64(i + 1),
		}
	}
	g := fsm.Group{
		Mode: fsm.Quorum, ClaimedBy: "a", SystemID: "sys", LastHolder: "a", Epoch: ep(1),
		Lease: fsm.Lease{Holder: "a", Instance: "h-ia", Epoch: ep(1), TTL: 5 * time.Second},
		Sync:  fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")}, Confirmed: ep(1)},
		Grants: []fsm.Grant{
			{Holder: "a", Timeline: 1},
			{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 1, Fork: 100},
		},
	}
	for _, f := range edit {
		f(&g)
	}
	s.Groups[0] = g
	return s
}

// access is the value of Conf.Access for the nodes a, b and c.
const access = "a:2 b:2 c:2 "

// primary returns the view of node a as an idle primary.
func primary(edit ...func(*View)) View {
	v := View{
		Self: "a", State: newState(), Instance: "h-ia", LeaseLeft: 4 * time.Second, StateIsFresh: true,
		RolesEnsuredEpoch: ep(1),
		Sentinel:          Sentinel{Connected: true, Postmaster: 7, Primary: true, Epoch: ep(1)},
		PG: Postgres{Reachable: true, Timeline: 2, LSN: 200, Senders: []Sender{
			{Node: "b", Streaming: true}, {Node: "c", Streaming: true},
		}},
		Local: Local{
			HasData: true, SystemID: "sys", Promise: ep(1),
			Lineage: map[fsm.Timeline]fsm.Epoch{1: {}, 2: ep(1)},
		},
		Conf: Conf{Phase: Open, Sync: fsm.NewSyncSet(1, "b", "c"), Epoch: ep(1), Access: access, DatabaseCount: 1},
	}
	for _, f := range edit {
		f(&v)
	}
	return v
}

// standby returns the view of node b as an idle standby.
func standby(edit ...func(*View)) View {
	v := View{
		Self: "b", State: newState(), Instance: "ib",
		Sentinel: Sentinel{Connected: true, Postmaster: 8},
		PG:       Postgres{Reachable: true, InRecovery: true, Timeline: 2, LSN: 190, Streaming: true},
		Local: Local{
			HasData: true, SystemID: "sys", Promise: ep(1),
			Lineage: map[fsm.Timeline]fsm.Epoch{1: {}, 2: ep(1)},
		},
		Conf: Conf{Phase: Open, Epoch: ep(1), Upstream: "a", Access: access, DatabaseCount: 1},
	}
	for _, f := range edit {
		f(&v)
	}
	return v
}

func group(f func(*fsm.Group)) func(*View) {
	return func(v *View) {
		s := *v.State
		g := s.Groups[0]
		f(&g)
		s.Groups = map[fsm.GroupID]fsm.Group{0: g}
		v.State = &s
	}
}

func freeLease(g *fsm.Group) { g.Lease = fsm.Lease{} }

// interruptedRewind gives the node a pending rewind from the primary of epoch 1.
func interruptedRewind(v *View) {
	v.Local.Lineage = map[fsm.Timeline]fsm.Epoch{1: {}}
	v.Local.Unfinished, v.Local.RewindFailed = "unfinished rewind", true
	v.Local.PendingRewind = PendingRewind{Epoch: ep(1), Fork: 100}
}

// promotedFrom makes node c the open primary of epoch 2, on a child of the given timeline.
func promotedFrom(parent fsm.Timeline) func(*View) {
	return group(func(g *fsm.Group) {
		g.Epoch, g.LastHolder = ep(2), "c"
		g.Lease = fsm.Lease{Holder: "c", Instance: "ic", Epoch: ep(2), TTL: 5 * time.Second}
		g.Sync.Confirmed = ep(2)
		g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "c", Timeline: 3, Parent: parent, Fork: 150})
	})
}

// grantedB grants the lease to node b, which is not promoted yet.
func grantedB(g *fsm.Group) {
	g.Epoch, g.LastHolder = ep(2), "b"
	g.Lease = fsm.Lease{Holder: "b", Instance: "ib", Epoch: ep(2), TTL: 5 * time.Second}
	g.Sync.Sets = append(g.Sync.Sets, fsm.NewSyncSet(1, "c"))
	g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "b"})
}

// restored records a restore on node b that is ready to replace the data directory.
func restored(g *fsm.Group) {
	freeLease(g)
	g.Restore = &fsm.Restore{ID: "r", Node: "b", Final: true}
}

func upgraded(g *fsm.Group) { g.Former.SystemID, g.SystemID = g.SystemID, "new" }

func stoppingUpgrade(completed fsm.UpgradePhase) fsm.MajorUpgrade {
	groups := map[fsm.GroupID]fsm.Conversion{0: {Node: "a", Completed: completed}}
	return fsm.MajorUpgrade{ID: "u", Phase: fsm.UpgradeStopping, Groups: groups}
}

func upgrading(completed fsm.UpgradePhase) func(*View) {
	return func(v *View) { v.State.Cluster.Upgrade = stoppingUpgrade(completed) }
}

// electedAt records that the last lease holder was elected with WAL up to the given LSN, on the timeline of epoch 1.
func electedAt(at fsm.LSN) func(*fsm.Group) {
	return func(g *fsm.Group) {
		g.Grants = slices.Clone(g.Grants)
		g.Grants[len(g.Grants)-1].ElectedLSN, g.Grants[len(g.Grants)-1].From = at, ep(1)
	}
}

// restartedA makes a the primary again in epoch n, on timeline 3.
func restartedA(n uint64) func(*fsm.Group) {
	return func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(n), ep(n)
		restart := fsm.Grant{Epoch: ep(n), Holder: "a", Timeline: 3, Parent: 2, Fork: 195}
		g.Grants = append(slices.Clone(g.Grants), restart)
	}
}

// followedRestart makes a the open primary of epoch 2, and puts the standby on its timeline 3 without a record.
func followedRestart(v *View) {
	group(restartedA(2))(v)
	group(func(g *fsm.Group) { g.Sync.Confirmed = ep(2) })(v)
	v.PG.Timeline, v.PG.LSN = 3, 300
}

// promotedB makes b the primary on timeline 3, which forks from timeline 2 at LSN 180.
func promotedB(g *fsm.Group) {
	grantedB(g)
	g.Grants[2].Timeline, g.Grants[2].Parent, g.Grants[2].Fork = 3, 2, 180
}

// openB makes b the primary on timeline 3, and lets it accept clients.
func openB(g *fsm.Group) {
	promotedB(g)
	g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "c")}, Confirmed: ep(2)}
}

func detached(v *View) {
	v.Conf, v.PG.Streaming, v.PG.ReplayComplete = Conf{Phase: Closed}, false, true
}

// firstTimelineBy sets the node that created timeline 1, from which the primary's timeline forks.
func firstTimelineBy(id fsm.NodeID) func(*fsm.Group) {
	return func(g *fsm.Group) {
		g.Grants = slices.Clone(g.Grants)
		g.Grants[0].Holder = id
	}
}

// onFirstTimeline makes timeline 1 the only timeline that this node has been on.
func onFirstTimeline(v *View) { v.Local.Lineage = map[fsm.Timeline]fsm.Epoch{1: {}} }

func startsFrom(last fsm.LSN) func(*View) {
	return func(v *View) { v.PG, v.Shutdown = Postgres{UnreachableReason: "starting"}, Shutdown{1, last} }
}

// lockedOut makes PostgreSQL a standby that refuses all of the agent's logins.
func lockedOut(v *View) {
	v.Sentinel.Primary, v.PG = false, Postgres{RefusesLogins: true, UnreachableReason: "no"}
}

// otherGroupChanged adds another group that has had a change of primary.
func otherGroupChanged(v *View) {
	s := *v.State
	s.Groups = map[fsm.GroupID]fsm.Group{0: s.Groups[0], 1: {ID: 1, Sync: fsm.SyncState{Confirmed: ep(2)}}}
	v.State = &s
	v.ReconnectGeneration = ReconnectGeneration(&s)
}

type nodeExample struct {
	name string
	rule string
	view View
	want Action
}

// inMaintenance puts the group and the node's sentinel in maintenance mode.
func inMaintenance(v *View) {
	group(func(g *fsm.Group) { g.Maintenance = &fsm.Maintenance{Number: 9, By: fsm.UserAuthor("anna")} })(v)
	v.Sentinel.InMaintenance, v.Local.MaintenanceNumber = true, 9
}

func isEnding(v *View) {
	group(func(g *fsm.Group) {
		g.Maintenance = &fsm.Maintenance{Number: 9, By: fsm.UserAuthor("anna"), Ending: true}
	})(v)
}

func startedManually(v *View) {
	v.Sentinel.Postmaster, v.Sentinel.Primary, v.Local.Unmanaged = 0, false, true
}

var nodeExamples = []nodeExample{
	{
		"maintenance begins",
		"R035", primary(inMaintenance, func(v *View) { v.Sentinel.InMaintenance = false }),
		BeginMaintenance{9},
	},
	{
		"maintenance begins, for a standby",
		"R035", standby(inMaintenance, func(v *View) { v.Sentinel.InMaintenance = false }),
		BeginMaintenance{9},
	},
	{"maintenance begins, but this server is a former primary", "R112", primary(inMaintenance, func(v *View) {
		v.Sentinel.InMaintenance, v.Local.MaintenanceNumber, v.Sentinel.Epoch = false, 0, fsm.Epoch{}
	}), Fence{}},
	{
		"maintenance, and the lease expired long ago",
		"R050", primary(inMaintenance, func(v *View) { v.LeaseLeft, v.StateIsFresh = -time.Hour, false }), nil,
	},
	{
		"maintenance, and PostgreSQL was stopped manually",
		"R050",
		primary(inMaintenance,
			func(v *View) { v.Sentinel.Postmaster, v.Sentinel.Primary, v.PG = 0, false, Postgres{} }),
		nil,
	},
	{
		"maintenance, and PostgreSQL was started manually",
		"R025", primary(inMaintenance, startedManually),
		WatchUnmanaged{ep(1)},
	},
	{
		"maintenance, and a standby was started manually",
		"R025", standby(inMaintenance, startedManually),
		WatchUnmanaged{},
	},
	{
		"maintenance, and a standby was promoted manually",
		"R050",
		standby(inMaintenance,
			func(v *View) { v.Sentinel.Primary, v.PG.InRecovery, v.Conf.AsyncIfPromoted = true, false, true }),
		nil,
	},
	{
		"maintenance, and a manually started standby follows again",
		"R045", standby(inMaintenance, detached),
		Configure{Conf{Phase: Closed, Epoch: ep(1), Upstream: "a", AsyncIfPromoted: true}},
	},
	{
		"maintenance, and a former primary's rewind has to wait",
		"R050", standby(inMaintenance, detached, func(v *View) { v.PG.Timeline, v.Conf.AsyncIfPromoted = 7, true }),
		nil,
	},
	{
		"maintenance, and a standby is prepared for a manual promotion",
		"R045", standby(inMaintenance),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a", AsyncIfPromoted: true}},
	},
	{
		"maintenance, and a standby was stopped manually",
		"R045", primary(inMaintenance, func(v *View) { v.PG.Senders[0] = Sender{Node: "b", MissingFor: time.Hour} }),
		Configure{primaryConf(Open, "c")},
	},
	{
		"maintenance, and all standbys of a strict group were stopped", "R050",
		primary(inMaintenance, group(func(g *fsm.Group) { g.Strict = true }), func(v *View) {
			v.PG.Senders = []Sender{{Node: "b", MissingFor: time.Hour}, {Node: "c", MissingFor: time.Hour}}
		}), nil,
	},
	{
		"maintenance, and a standby came back",
		"R040", primary(inMaintenance, func(v *View) { v.PG.SlotsOutdated = true }),
		ReconcileSlots{},
	},
	{
		"maintenance, and the sentinel died",
		"R015", primary(inMaintenance, func(v *View) { v.Sentinel.Connected = false }),
		ReplaceSentinel{},
	},
	{
		"maintenance, known only from the record on disk",
		"R020", primary(inMaintenance, maintenanceOver, func(v *View) { v.Local.MaintenanceNumber = 99 }), nil,
	},
	{
		"maintenance, and a job is running",
		"R010", primary(inMaintenance, func(v *View) { v.Job = fsm.StateReconcilingSlots }), nil,
	},
	{
		"the maintenance ends, and the database was replaced",
		"R028", primary(inMaintenance, isEnding, func(v *View) { v.Local.SystemID = "other" }), nil,
	},
	{
		"the maintenance ends, and the control file is damaged",
		"R028", primary(inMaintenance, isEnding, damageControlFile), nil,
	},
	{"the maintenance ends", "R030", primary(inMaintenance, isEnding), EndMaintenanceAsHolder{9}},
	{
		"the maintenance ends, and a standby waits for the primary",
		"R050", standby(inMaintenance, isEnding, func(v *View) { v.Conf.AsyncIfPromoted = true }), nil,
	},
	{
		"the maintenance ends while the primary is started manually",
		"R025", primary(inMaintenance, isEnding, startedManually),
		WatchUnmanaged{ep(1)},
	},
	{"a standby was started manually", "R145", standby(startedManually), WatchUnmanaged{}},
	{"the maintenance is over", "R114", standby(inMaintenance, maintenanceOver), EndMaintenance{}},
	{
		"the maintenance is over, and this node was promoted manually",
		"R110", standby(inMaintenance, maintenanceOver, func(v *View) { v.Sentinel.Primary = true }),
		Fence{Late: true},
	},
	{
		"a frozen sentinel and no lease",
		"R100", primary(func(v *View) { v.Sentinel.SinceAnswer, v.LeaseLeft = time.Second, 0 }),
		KillAll{},
	},
	{
		"a frozen sentinel that last reported a standby on the lease holder",
		"R100",
		primary(func(v *View) { v.Sentinel.Primary, v.Sentinel.SinceAnswer, v.LeaseLeft = false, time.Second, 0 }),
		KillAll{},
	},
	{
		"a frozen sentinel and a valid lease",
		"R250", primary(func(v *View) { v.Sentinel.SinceAnswer = time.Second }), nil,
	},
	{"a dead sentinel", "R105", standby(func(v *View) { v.Sentinel = Sentinel{} }), KillAll{}},
	{"no lease", "R110", primary(func(v *View) { v.LeaseLeft = -time.Second }), Fence{Late: true}},
	{
		"the lease expires during a job",
		"R110", primary(func(v *View) { v.LeaseLeft, v.Job = 0, fsm.StateConfirmingSync }),
		Fence{Late: true},
	},
	{"promoted manually", "R110", standby(func(v *View) { v.Sentinel.Primary = true }), Fence{Late: true}},
	{"revoked", "R112", primary(group(func(g *fsm.Group) { g.Lease.Revoked = true })), Fence{}},
	{
		"primary of an older epoch",
		"R112", primary(group(func(g *fsm.Group) { openB(g); g.Lease.Holder, g.Lease.Instance = "a", "ia" })),
		Fence{},
	},
	{"another holds the lease", "R112", primary(group(openB)), Fence{}},
	{"another sentinel's lease", "R112", primary(func(v *View) { v.Instance = "new" }), Fence{}},
	{"a restarted agent knows nothing yet", "R113", primary(func(v *View) { v.State = fsm.NewState() }), nil},
	{
		"a restarted agent does not act on a stale synchronous set or switchover", "R113",
		primary(func(v *View) { v.StateIsFresh = false }, group(func(g *fsm.Group) {
			g.Op, g.Sync.Sets = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote, Epoch: ep(1)}, []fsm.SyncSet{{}}
		})), nil,
	},
	{
		"a restarted agent has not replayed its own join, and ignores the lease of group 0", "R113",
		primary(group(openB), func(v *View) { v.Self, v.StateIsFresh = "worker", false }), nil,
	},
	{"a restarted agent knows an old state", "R113", primary(func(v *View) { v.Sentinel.Epoch = ep(5) }), nil},
	{"the last primary of a removed group stops", "R122", primary(func(v *View) {
		s := *v.State
		s.Nodes, s.Groups = map[fsm.NodeID]fsm.Node{}, map[fsm.GroupID]fsm.Group{}
		s.Removed = map[fsm.NodeID]string{"a": "n-a"}
		v.State = &s
	}), StopPG{}},
	{
		"removed and stopped, although the state does not show the removal",
		"R122", primary(func(v *View) { v.Sentinel, v.Removed = Sentinel{Connected: true}, true }),
		Exit{},
	},
	{"a superseded primary", "R116", primary(func(v *View) { v.Superseded, v.StateIsFresh = true, false }), Fence{}},
	{"a superseded standby", "R116", standby(func(v *View) { v.Superseded = true }), StopPG{}},
	{"superseded and stopped", "R116", standby(func(v *View) { v.Superseded, v.Sentinel.Postmaster = true, 0 }), nil},
	{
		"crashed",
		"R115", primary(func(v *View) { v.Sentinel = Sentinel{Connected: true, Exit: fsm.Quote("signal 9")} }),
		Release{ep(1)},
	},
	{
		"crashed with the lease of an earlier sentinel",
		"R115", primary(func(v *View) { v.Sentinel, v.Instance = Sentinel{Connected: true}, "h-new" }),
		Release{ep(1)},
	},
	{
		"stopped, with a lease from before a reboot or from a cloned host",
		"R150", primary(func(v *View) { v.Sentinel, v.Instance = Sentinel{Connected: true}, "copy-new" }),
		StartPG{},
	},
	{
		"running, with a lease from before a reboot or from a cloned host",
		"R900", primary(func(v *View) { v.Sentinel.Primary, v.Instance = false, "copy-new" }), nil,
	},
	{"a switchover", "R117", primary(inSwitchover(fsm.Demote)), StepDown{ep(1)}},
	{"a switchover before the demote phase", "R250", primary(inSwitchover(fsm.Pause)), nil},
	{
		"a switchover of an older epoch",
		"R250", primary(group(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Demote} })),
		nil,
	},
	{
		"a running standby holds a lease of an earlier sentinel",
		"R118", primary(func(v *View) { v.Sentinel.Primary, v.Instance = false, "h-new" }),
		Fence{},
	},
	{"a stopped standby with a stale state", "R150", standby(func(v *View) {
		v.State = newState(func(g *fsm.Group) { g.Lease.Holder = "b" })
		v.Sentinel.Postmaster, v.Local.Lineage[3] = 0, ep(9)
		group(freeLease)(v)
	}), StartPG{}},
	{
		"restarted as a standby in the epoch of its promotion",
		"R119", primary(func(v *View) { v.Sentinel.Primary, v.PG.InRecovery = false, true }, detached),
		Fence{},
	},
	{
		"restarted before the promotion was recorded",
		"R119", standby(group(grantedB), detached, func(v *View) { v.PG.Timeline, v.Local.Lineage[0] = 3, ep(2) }),
		Fence{},
	},
	{
		"granted, still replaying",
		"R190",
		standby(group(grantedB), detached, func(v *View) { v.LeaseLeft, v.PG.ReplayComplete = time.Second, false }),
		nil,
	},
	{
		"granted, and its replay has a delay",
		"R185",
		standby(group(grantedB), detached,
			func(v *View) { v.StateIsFresh, v.PG.ReplayComplete, v.PG.ReplayObstacle = true, false, "late" }),
		Configure{Conf{Phase: Closed, Sync: fsm.NewSyncSet(1, "c"), Epoch: ep(2)}},
	},
	{"granted, and readers block its replay", "R187", standby(group(grantedB), detached, func(v *View) {
		v.StateIsFresh, v.PG.ReplayComplete, v.PG.ReplayObstacle = true, false, "readers"
		v.Conf = Conf{Phase: Closed, Sync: fsm.NewSyncSet(1, "c"), Epoch: ep(2), Access: access, DatabaseCount: 1}
	}), UnblockReplay{}},
	{
		"elected for more WAL than it could replay",
		"R192", standby(group(grantedB), group(electedAt(191)), detached, freshState),
		DeclineGrant{ep(2), 191, ep(1)},
	},
	{
		"replay switched to another timeline",
		"R192",
		standby(group(grantedB), group(electedAt(190)), detached,
			func(v *View) { v.StateIsFresh, v.PG.Timeline, v.PG.LSN, v.Local.Lineage[3] = true, 3, 300, ep(0) }),
		DeclineGrant{ep(2), 190, ep(1)},
	},
	{
		"replay reached the elected LSN",
		"R205", standby(group(grantedB), group(electedAt(190)), detached, freshState), nil,
	},
	{"suspended", "R121", primary(func(v *View) { v.IsSuspended, v.PG = true, Postgres{} }), nil},
	{
		"suspended until the lease ends", "R110", primary(func(v *View) { v.IsSuspended, v.LeaseLeft = true, 0 }),
		Fence{Late: true},
	},
	{"a job is running", "R120", standby(func(v *View) { v.Job = "cloning" }), nil},
	{"removed", "R122", standby(func(v *View) {
		s := newState()
		delete(s.Nodes, "b")
		s.Removed["b"] = "n-b"
		v.State = s
	}), StopPG{}},
	{"removed and stopped", "R122", standby(func(v *View) {
		s := newState()
		delete(s.Nodes, "b")
		s.Removed["b"] = "n-b"
		v.State, v.Sentinel.Postmaster = s, 0
	}), Exit{}},
	{"no state yet", "R124", standby(func(v *View) { v.State, v.Local = fsm.NewState(), Local{} }), nil},
	{
		"after a failure",
		"R126", standby(func(v *View) { v.Backoff, v.LastFailure = time.Second, "starting: no disk" }), nil,
	},
	{"primary in an upgrade", "R125", primary(upgrading("")), StepDown{ep(1)}},
	{"upgrade is aborted during the stop", "R125", primary(func(v *View) {
		v.State.Cluster.Upgrade = fsm.MajorUpgrade{
			Phase: fsm.UpgradeAborted, HasOrderedStop: true,
			Groups: map[fsm.GroupID]fsm.Conversion{0: {Node: "a", Epoch: ep(1)}},
		}
	}), StepDown{ep(1)}},
	{
		"stopped for an upgrade",
		"R125", primary(group(freeLease), upgrading(""), notRunning),
		RunUpgradePhase{"u", fsm.UpgradeStopping},
	},
	{"other groups still stop", "R125", primary(group(freeLease), upgrading(fsm.UpgradeStopping), notRunning), nil},
	{"upgrade is final", "R127", primary(group(freeLease), notRunning, func(v *View) {
		v.Local.ConvertingTo = v.Local.SystemID
	}), InstallUpgrade{}},
	{"old standby runs", "R129", standby(group(upgraded)), StopPG{}},
	{"old standby", "R129", standby(group(upgraded), notRunning), Clone{"a", ep(1)}},
	{"damaged control file", "R139", standby(damageControlFile), nil},
	{"foreign data", "R130", standby(func(v *View) { v.Local.SystemID, v.Sentinel.Postmaster = "other", 0 }), nil},
	{"foreign data running", "R130", standby(func(v *View) { v.Local.SystemID = "other" }), StopPG{}},
	{
		"chosen to run initdb",
		"R140", primary(notRunning, noData, group(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} })),
		InitDB{},
	},
	{
		"initdb has finished",
		"R142",
		primary(notRunning, func(v *View) { v.Local.Lineage = nil },
			group(func(g *fsm.Group) { *g = fsm.Group{ClaimedBy: "a"} })),
		RecordSystemID{},
	},
	{"new node", "R144", standby(notRunning, noData), Clone{"a", ep(1)}},
	{
		"broken clone",
		"R144", standby(notRunning, func(v *View) { v.Local.Unfinished = "unfinished clone" }),
		Clone{"a", ep(1)},
	},
	{"broken rewind", "R144", standby(func(v *View) {
		v.Sentinel = Sentinel{Connected: true}
		v.Local.Unfinished, v.Local.RewindFailed = "unfinished rewind (no such file)", true
	}), Clone{"a", ep(1)}},
	{"broken rewind, and the setting forbids a clone", "R136", standby(rewindStop, func(v *View) {
		v.Sentinel = Sentinel{Connected: true}
		v.Local.Unfinished, v.Local.RewindFailed = "unfinished rewind (no such file)", true
	}), nil},
	{"interrupted rewind", "R141", standby(notRunning, rewindStop, interruptedRewind), Rewind{"a", ep(1), 100}},
	{
		"interrupted rewind, no primary",
		"R146", standby(notRunning, rewindStop, interruptedRewind, group(freeLease)), nil,
	},
	{
		"interrupted rewind, and the source has a successor",
		"R141", standby(notRunning, interruptedRewind, promotedFrom(2)),
		Rewind{"c", ep(2), 100},
	},
	{
		"interrupted rewind, and the source's timeline was abandoned",
		"R144", standby(notRunning, interruptedRewind, promotedFrom(1)),
		Clone{"c", ep(2)},
	},
	{
		"interrupted rewind, and the successor's timeline number is used locally",
		"R144", standby(notRunning, interruptedRewind, promotedFrom(2), func(v *View) { v.Local.Lineage[3] = ep(0) }),
		Clone{"c", ep(2)},
	},
	{
		"interrupted replay after a rewind, and the source has a successor",
		"R144", standby(notRunning, interruptedRewind, promotedFrom(2), func(v *View) {
			v.Local.PendingRewind.NeedsOnlyReplay = true
		}),
		Clone{"c", ep(2)},
	},
	{"restored data, and the server runs", "R138", standby(group(restored)), StopPG{}},
	{"restored data", "R138", standby(group(restored), notRunning), InstallRestoredCopy{"r"}},
	{
		"restored data on another node",
		"R900",
		standby(group(restored), group(func(g *fsm.Group) { g.Restore.Node = "c" }),
			func(v *View) { v.Conf.Upstream = "" }),
		nil,
	},
	{
		"broken clone, regardless of the rewind setting",
		"R144", standby(rewindStop, notRunning, func(v *View) { v.Local.Unfinished = "unfinished clone" }),
		Clone{"a", ep(1)},
	},
	{
		"interrupted clone",
		"R144", standby(notRunning, func(v *View) { v.Local.CloneInterrupted = true }),
		Clone{"a", ep(1)},
	},
	{
		"interrupted clone, and an election",
		"R150", standby(notRunning, func(v *View) { v.Local.CloneInterrupted = true }, group(freeLease)),
		StartPG{},
	},
	{
		"interrupted clone, and the server runs on its old data",
		"R340", standby(func(v *View) { v.Local.CloneInterrupted = true }), nil,
	},
	{"new node, no primary", "R146", standby(notRunning, noData, group(freeLease)), nil},
	{"unmanaged server with a lease", "R147", primary(notRunning, unmanaged), Adopt{ep(1)}},
	{"unmanaged server beside a primary", "R143", primary(func(v *View) {
		v.Sentinel, v.Local.Unmanaged, v.PG.InRecovery, v.Conf = Sentinel{Connected: true}, true, false, Conf{}
	}, group(openB)), KillAll{}},
	{
		"unmanaged server beside a primary, and it does not answer",
		"R143", primary(startedManually, group(openB), func(v *View) { v.PG, v.Local.Writable = Postgres{}, true }),
		KillAll{},
	},
	{
		"unmanaged standby that is starting",
		"R148", primary(startedManually, group(openB), func(v *View) { v.PG = Postgres{} }), nil,
	},
	{
		"partly killed server",
		"R128", primary(startedManually, group(freeLease), func(v *View) { v.PG, v.Local.Frozen = Postgres{}, true }),
		KillAll{},
	},
	{
		"frozen server during maintenance",
		"R025", primary(inMaintenance, startedManually, func(v *View) { v.PG, v.Local.Frozen = Postgres{}, true }),
		WatchUnmanaged{ep(1)},
	},
	{"unmanaged server", "R148", primary(notRunning, unmanaged, group(freeLease)), nil},
	{"stopped", "R150", standby(notRunning), StartPG{}},
	{"limits raised on the primary", "R155", standby(func(v *View) { v.PG.LimitsTooLow = true }), StopPG{}},
	{"starting", "R152", standby(func(v *View) { v.PG = Postgres{UnreachableReason: "refused"} }), nil},
	{
		"granted and answered", "R200", standby(group(grantedB), detached, func(v *View) { v.LeaseLeft = time.Second }),
		Promote{
			Epoch: ep(2), From: 2, Conf: Conf{Phase: Closed, Sync: fsm.NewSyncSet(1, "c"), Epoch: ep(2)}, Armed: true,
		},
	},
	{"locked out, the last primary", "R149", primary(group(freeLease), lockedOut), RepairRoles{ep(1)}},
	{
		"starting, the primary has its shutdown record",
		"R152", standby(detached, onFirstTimeline, startsFrom(99)),
		ConfigureStarting{Conf{Phase: Closed, Epoch: ep(1), Upstream: "a"}},
	},
	{
		"starting, the primary is missing its shutdown record",
		"R152", standby(detached, onFirstTimeline, startsFrom(100)), nil,
	},
	{
		"starting after a clean shutdown, no primary",
		"R152", standby(detached, onFirstTimeline, startsFrom(99), group(freeLease)), nil,
	},
	{"locked out, the last primary has the lease", "R152", primary(lockedOut), nil},
	{"locked out, another was the last primary", "R152", standby(detached, group(freeLease), lockedOut), nil},
	{
		"locked out, the primary is as before",
		"R151", standby(detached, lockedOut),
		Configure{Conf{Phase: Closed, Epoch: ep(1), Upstream: "a"}},
	},
	{
		"locked out, followed another before",
		"R151", standby(detached, lockedOut, group(firstTimelineBy("c")), onFirstTimeline),
		Configure{Conf{Phase: Closed, Epoch: ep(1), Upstream: "a"}},
	},
	{
		"locked out, was primary before",
		"R151", standby(detached, lockedOut, group(firstTimelineBy("b")), onFirstTimeline),
		Rewind{"a", ep(1), 100},
	},
	{
		"locked out, with data from before the join",
		"R151", standby(detached, lockedOut, func(v *View) { v.Local.Lineage = nil }),
		Clone{"a", ep(1)},
	},
	{
		"locked out, with data from before the join, and the primary is not open",
		"R151", standby(detached, lockedOut, func(v *View) { v.Local.Lineage = nil },
			group(func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} })),
		nil,
	},
	{
		"locked out, of another history",
		"R151",
		standby(detached, lockedOut, group(firstTimelineBy("b")),
			func(v *View) { v.Local.Lineage = map[fsm.Timeline]fsm.Epoch{7: {}} }),
		nil,
	},
	{
		"granted, but a failsafe pledge is in force",
		"R195",
		standby(detached, group(grantedB), func(v *View) { v.LeaseLeft, v.PledgeLeft = 4*time.Second, 3*time.Second }),
		nil,
	},
	{
		"a failsafe pledge does not affect a running primary",
		"R250", primary(func(v *View) { v.PledgeLeft = 3 * time.Second }), nil,
	},
	{
		"failsafe switched on", "R235", primary(group(func(g *fsm.Group) { g.Failsafe = true }), leaseConfirmed),
		MakeEligible{ep(1), []fsm.NodeID{"a", "b", "c"}},
	},
	{
		"a member joined", "R235", primary(group(func(g *fsm.Group) {
			g.Failsafe, g.Eligible = true, []fsm.NodeID{"a", "b"}
		}), leaseConfirmed),
		MakeEligible{ep(1), []fsm.NodeID{"a", "b", "c"}},
	},
	{
		"a member joined after failsafe was switched off", "R235",
		primary(group(func(g *fsm.Group) { g.Eligible = []fsm.NodeID{"a", "b"} }), leaseConfirmed),
		MakeEligible{ep(1), []fsm.NodeID{"a", "b", "c"}},
	},
	{
		"a member joined while failsafe mode extends the lease",
		"R250", primary(group(func(g *fsm.Group) { g.Failsafe, g.Eligible = true, []fsm.NodeID{"a", "b"} })), nil,
	},
	{"failsafe in force", "R250", primary(group(withFailsafe), leaseConfirmed), nil},
	{"granted", "R205", standby(group(grantedB), detached), nil},
	{"promoted", "R210", standby(group(grantedB), detached, func(v *View) {
		v.LeaseLeft, v.Sentinel.Primary, v.Sentinel.Epoch, v.StateIsFresh = time.Second, true, ep(2), true
	}), RecordTimeline{ep(2)}},
	{
		"a standby is missing", "R215",
		primary(func(v *View) { v.PG.Senders[1] = Sender{Node: "c", MissingFor: 3 * time.Second} }),
		ProposeSync{Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b"), Reason: cIsMissingFor(3 * time.Second)},
	},
	{
		"a standby is missing while clients wait", "R215", primary(inSwitchover(fsm.Promote),
			func(v *View) { v.PG.Senders[1] = Sender{Node: "c", MissingFor: time.Second} }),
		ProposeSync{Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b"), Reason: cIsMissingFor(time.Second)},
	},
	{
		"a standby is missing briefly",
		"R250", primary(func(v *View) { v.PG.Senders[1] = Sender{Node: "c", MissingFor: time.Second / 2} }), nil,
	},
	{"a standby lags briefly", "R250", primary(func(v *View) { v.PG.Senders[1].StalledFor = 4 * time.Second }), nil},
	{
		"a standby is far behind, but advances", "R250",
		primary(func(v *View) { v.PG.Senders[1].BehindFor, v.PG.Senders[1].Lag = time.Hour, 1<<40 }), nil,
	},
	{
		"a standby catches up after it has reconnected", "R250",
		primary(func(v *View) { v.PG.Senders[1] = Sender{Node: "c", CatchingUp: true, MissingFor: time.Hour} }), nil,
	},
	{"a standby waits for a slow disk", "R250", primary(stallStandby(fsm.DiskSlow.With())), nil},
	{
		"a standby's slow disk hangs", "R215",
		primary(stallStandby(fsm.DiskSlow.With(), fsm.FaultDiskHangs.With(false))),
		ProposeSync{
			Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b"),
			Reason: fsm.ReasonSyncLeave.With("n-c", fsm.ReasonStandbyBehind.With(5*time.Second)),
		},
	},
	{
		"a standby with a slow disk loses power", "R215",
		primary(func(v *View) {
			stallStandby(fsm.DiskSlow.With())(v)
			v.PG.Senders[1].IsNodeMissing = true
		}),
		ProposeSync{
			Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b"),
			Reason: fsm.ReasonSyncLeave.With("n-c", fsm.ReasonStandbyBehind.With(5*time.Second)),
		},
	},
	{
		"a standby stands still", "R215", primary(stallStandby()),
		ProposeSync{
			Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b"),
			Reason: fsm.ReasonSyncLeave.With("n-c", fsm.ReasonStandbyBehind.With(5*time.Second)),
		},
	},
	{
		"a standby that is behind does not return", "R250",
		primary(group(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b")} }),
			func(v *View) { v.Conf.Sync, v.PG.Senders[1].BehindFor = fsm.NewSyncSet(1, "b"), 2*time.Second }), nil,
	},
	{
		"all standbys of a strict group stay behind", "R250", primary(group(func(g *fsm.Group) { g.Strict = true }),
			func(v *View) { v.PG.Senders[0].StalledFor, v.PG.Senders[1].StalledFor = time.Hour, time.Hour }), nil,
	},
	{
		"the last standby is missing", "R215",
		primary(group(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c")} }),
			func(v *View) { v.PG.Senders = []Sender{{Node: "c", MissingFor: 3 * time.Second}} }),
		ProposeSync{Epoch: ep(1), SyncSet: fsm.NewSyncSet(0), Reason: cIsMissingFor(3 * time.Second)},
	},
	{
		"a standby streams", "R215",
		primary(group(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c")} })),
		ProposeSync{Epoch: ep(1), SyncSet: fsm.NewSyncSet(1, "b", "c"), Reason: fsm.ReasonSyncJoin.With("n-b", 0)},
	},
	{
		"two synchronous sets are in force", "R220",
		primary(group(func(g *fsm.Group) { g.Sync.Sets = append(g.Sync.Sets, fsm.NewSyncSet(1, "b")) }),
			func(v *View) { v.PG.Senders = v.PG.Senders[:1] }),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b"), primaryConf(Open, "b"), false},
	},
	{
		"synchronous_standby_names was overridden", "R212", primary(func(v *View) { v.PG.SyncOverridden = true }),
		RestoreSync{ep(1), primaryConf(Open, "b", "c")},
	},
	{
		"the override is recorded before the first barrier", "R220",
		primary(func(v *View) { v.PG.SyncOverridden = true }, group(func(g *fsm.Group) {
			g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")}, Overridden: true}
		})),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b"), primaryConf(Members, "b"), true},
	},
	{
		"a primary that was alone has a standby again", "R220",
		primary(group(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")} })),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b"), primaryConf(Open, "b"), true},
	},
	{
		"a synchronous set of an earlier lease required no standby", "R220", primary(group(func(g *fsm.Group) {
			g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")}}
		})),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b"), primaryConf(Members, "b"), false},
	},
	{
		"an earlier lease of this node required no standby and had no promotion", "R220",
		primary(group(func(g *fsm.Group) {
			g.Sync = fsm.SyncState{Sets: []fsm.SyncSet{{}, fsm.NewSyncSet(1, "b")}}
			g.Grants = []fsm.Grant{g.Grants[0], {Holder: "a"}, g.Grants[1]}
		})),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b"), primaryConf(Members, "b"), true},
	},
	{
		"adopted", "R220", primary(group(func(g *fsm.Group) {
			g.Sync.Confirmed, g.Grants = fsm.Epoch{}, []fsm.Grant{
				g.Grants[0],
				{Epoch: ep(1), Holder: "a", Timeline: 2, Parent: 2},
			}
		})),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b", "c"), primaryConf(Members, "b", "c"), true},
	},
	{
		"not open yet", "R220", primary(group(func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} })),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b", "c"), primaryConf(Members, "b", "c"), false},
	},
	{
		"the primary's configuration differs",
		"R230", primary(func(v *View) { v.Conf.Phase = Members }),
		Configure{primaryConf(Open, "b", "c")},
	},
	{
		"a strict group creates slots before it accepts clients", "R218",
		primary(func(v *View) { v.PG.SlotsOutdated, v.PG.Senders = true, nil }, group(func(g *fsm.Group) {
			g.Strict, g.Sync.Confirmed, g.Sync.Sets = true, fsm.Epoch{}, []fsm.SyncSet{fsm.NewSyncSet(1)}
		})),
		ReconcileSlots{},
	},
	{
		"slots wait while enough standbys acknowledge commits", "R220", primary(func(v *View) {
			v.PG.SlotsOutdated = true
		}, group(func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} })),
		ConfirmSync{ep(1), fsm.NewSyncSet(1, "b", "c"), primaryConf(Members, "b", "c"), false},
	},
	{"slots", "R240", primary(func(v *View) { v.PG.SlotsOutdated = true }), ReconcileSlots{}},
	{"roles", "R245", primary(func(v *View) { v.RolesEnsuredEpoch = fsm.Epoch{} }), EnsureRolesAndDatabases{ep(1)}},
	{"idle primary", "R250", primary(), nil},
	{
		"a new primary",
		"R300", standby(func(v *View) { v.Self, v.Instance = "c", "ic" }, group(promotedB)),
		Configure{Conf{Phase: Open}},
	},
	{
		"replaying",
		"R302",
		standby(func(v *View) { v.Self, v.Instance = "c", "ic" }, group(promotedB), detached,
			func(v *View) { v.PG.ReplayComplete = false }),
		nil,
	},
	{
		"another timeline 2",
		"R310",
		primary(func(v *View) { v.Sentinel.Primary, v.Local.Lineage[2] = false, ep(0) }, group(openB), detached),
		Clone{"b", ep(2)},
	},
	{
		"has WAL after the fork",
		"R312", primary(func(v *View) { v.Sentinel.Primary = false }, group(openB), detached),
		Rewind{"b", ep(2), 180},
	},
	{
		"follows, with WAL after the fork",
		"R297", standby(onFirstTimeline, func(v *View) { v.PG.Streaming, v.PG.Timeline, v.PG.LSN = false, 1, 101 }),
		Configure{Conf{Phase: Open}},
	},
	{
		"follows, and is at the fork",
		"R350", standby(onFirstTimeline, func(v *View) { v.PG.Streaming, v.PG.Timeline, v.PG.LSN = false, 1, 100 }),
		nil,
	},
	{
		"diverged, not open",
		"R314", primary(func(v *View) { v.Sentinel.Primary = false }, group(promotedB), detached), nil,
	},
	{
		"WAL removed",
		"R320", standby(func(v *View) { v.PG.Streaming, v.PG.WALRemoved = false, true }),
		Clone{"a", ep(1)},
	},
	{
		"WAL removed, an archive may have it",
		"R330", standby(walRemoved),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a", FetchFromArchive: true}},
	},
	{"fetching WAL from the archive", "R350", standby(walRemoved, fetching), nil},
	{
		"fetching WAL from the archive while the primary does not answer",
		"R350", standby(walRemoved, fetching, func(v *View) { v.PG.WALRemoved = false }), nil,
	},
	{
		"the archive does not have it either",
		"R320", standby(walRemoved, fetching, func(v *View) { v.PG.ArchiveMissesWAL = true }),
		Clone{"a", ep(1)},
	},
	{
		"streams again, and needs no archive",
		"R330", standby(fetching),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a"}},
	},
	{
		"the archive is not used unless WAL was removed",
		"R350", standby(walRemoved, func(v *View) { v.PG.WALRemoved = false }), nil,
	},
	{
		"the archive is not used without a primary",
		"R300", standby(walRemoved, fetching, group(freeLease)),
		Configure{Conf{Phase: Open}},
	},
	{
		"a backup tool archives WAL",
		"R230", primary(withBackupTool),
		Configure{Conf{Phase: Open, Sync: fsm.NewSyncSet(1, "b", "c"), Epoch: ep(1), Archive: fsm.PgBackRest}},
	},
	{"stuck before an abandoned timeline", "R332", standby(stuckBeforeFork), StopPG{}},
	{
		"only lags before an abandoned timeline",
		"R350", standby(stuckBeforeFork, func(v *View) { v.PG.Stuck = false }), nil,
	},
	{"stuck for another reason", "R350", standby(stuckBeforeFork, func(v *View) { v.PG.AbandonedTimeline = 0 }), nil},
	{
		"stuck with WAL that the primary does not have",
		"R297", standby(stuckBeforeFork, func(v *View) { v.PG.LSN = 101 }),
		Configure{Conf{Phase: Open}},
	},
	{"stuck without a primary", "R300", standby(stuckBeforeFork, group(freeLease)), Configure{Conf{Phase: Open}}},
	{"slots of a former primary", "R335", standby(func(v *View) { v.PG.SlotsOutdated = true }), ReconcileSlots{}},
	{"logical slots to copy", "R337", standby(func(v *View) { v.PG.CopySlots = true }), StopPG{}},
	{
		"logical slots to copy during a major upgrade", "R340", standby(func(v *View) {
			v.PG.CopySlots = true
			v.State.Cluster.Upgrade = fsm.MajorUpgrade{ID: "u", To: 18, Phase: fsm.UpgradePausing}
		}), nil,
	},
	{"a parameter trial has ended", "R338", standby(func(v *View) { v.RunsExpiredTrial = true }), StopPG{}},
	{
		"logical slots to copy, but no primary",
		"R900", standby(group(freeLease), detached, func(v *View) { v.PG.CopySlots = true }), nil,
	},
	{
		"a logical slot was requested",
		"R330", standby(group(func(g *fsm.Group) { g.Slots = []fsm.Slot{{Name: "cdc", Type: fsm.Logical}} })),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a", HasLogicalSlots: true}},
	},
	{"another group's primary changed", "R230", primary(otherGroupChanged), Configure{primaryConf(Open, "b", "c")}},
	{
		"another group's primary changed, on a standby",
		"R330", standby(otherGroupChanged),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a"}},
	},
	{"connections use certificates", "R230", primary(func(v *View) {
		s := *v.State
		s.Cluster.Settings.PostgresTLS = fsm.LinksBoth
		v.State = &s
	}), Configure{Conf{Phase: Open, Sync: fsm.NewSyncSet(1, "b", "c"), Epoch: ep(1), Security: "both"}}},
	{"another database", "R230", primary(func(v *View) {
		s := *v.State
		s.Cluster.Settings.Databases = []string{"app", "web"}
		v.State = &s
	}), Configure{primaryConf(Open, "b", "c")}},
	{
		"follow",
		"R330", primary(func(v *View) { v.Sentinel.Primary, v.PG.LSN = false, 180 }, group(promotedB), detached),
		Configure{Conf{Phase: Closed, Epoch: ep(2), Upstream: "b", SkipsZeroFill: true}},
	},
	{
		"opens once it streams",
		"R330", standby(func(v *View) { v.Conf.Phase = Closed }),
		Configure{Conf{Phase: Open, Epoch: ep(1), Upstream: "a"}},
	},
	{"streams", "R340", standby(), nil},
	{"does not stream", "R350", standby(func(v *View) { v.PG.Streaming = false }), nil},
	{"lease free", "R900", standby(group(freeLease), detached), nil},
	{"lease free, still attached", "R300", standby(group(freeLease)), Configure{Conf{Phase: Open}}},
	{"lease free in an old entry", "R299", standby(group(freeLease), func(v *View) { v.IsReplayingLog = true }), nil},
	{"missed a restart of the primary", "R296", standby(group(restartedA(2))), RecordLineage{}},
	{
		"has recorded the restart of the primary", "R300",
		standby(group(restartedA(2)), func(v *View) { v.Local.Lineage[3] = ep(2) }),
		Configure{Conf{Phase: Open}},
	},
	{"missed another primary before the restart", "R300", standby(group(restartedA(3))), Configure{Conf{Phase: Open}}},
	{
		"missed the restart behind a relay", "R300",
		standby(group(restartedA(2)), func(v *View) { v.Conf.Via = "c" }),
		Configure{Conf{Phase: Open}},
	},
	{
		"missed a restart, and was started manually", "R300",
		standby(followedRestart, func(v *View) { v.Sentinel.Adopted = true }),
		Configure{Conf{Phase: Open}},
	},
	{
		"missed a restart, and has just been promoted manually", "R300",
		standby(followedRestart, func(v *View) { v.PG.InRecovery = false }),
		Configure{Conf{Phase: Open}},
	},
	{"missed an adoption that may have lost WAL", "R300", standby(group(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(2), ep(2)
		g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 2, Parent: 2})
	})), Configure{Conf{Phase: Open}}},
	{"followed a restart, and is disconnected", "R298", standby(followedRestart, detached), CompareWAL{ep(2), 3}},
	{
		"followed a restart, and still replays", "R298",
		standby(followedRestart, detached, func(v *View) { v.PG.ReplayComplete = false }),
		CompareWAL{ep(2), 3},
	},
	{
		"differed from an earlier primary", "R298",
		standby(followedRestart, detached, func(v *View) { v.WALMismatchEpoch = ep(1) }),
		CompareWAL{ep(2), 3},
	},
	{
		"has other WAL on a timeline with the primary's number", "R310",
		standby(followedRestart, detached, func(v *View) { v.WALMismatchEpoch = ep(2) }),
		Clone{"a", ep(2)},
	},
	{
		"has the number of the primary's timeline, and no record at all", "R310",
		standby(followedRestart, detached, func(v *View) { v.Local.Lineage = nil }),
		Clone{"a", ep(2)},
	},
	{
		"followed a promoted relay, and has lost its tag since", "R295",
		standby(func(v *View) { v.Conf.Via, v.PG.Timeline = "c", 3 }),
		Configure{Conf{Phase: Open}},
	},
	{"granted, not recorded, still attached", "R300", standby(group(func(g *fsm.Group) {
		g.Epoch, g.Lease.Epoch = ep(2), ep(2)
		g.Grants = append(slices.Clone(g.Grants), fsm.Grant{Epoch: ep(2), Holder: "a"})
	})), Configure{Conf{Phase: Open}}},
	{
		"lease free, and the node is the switchover candidate", "R900",
		standby(group(freeLease), group(func(g *fsm.Group) {
			g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: fsm.Promote, To: "b", Epoch: ep(1)}
		})), nil,
	},
	{
		"a stale state does not detach the standby",
		"R900", standby(func(v *View) { v.Local.Lineage[3], v.Local.Promise = ep(4), fsm.Epoch{} }), nil,
	},
	{
		"an epoch below the promise is not followed",
		"R900", standby(detached, func(v *View) { v.Local.Promise = ep(2) }), nil,
	},
	{
		"a holder that has answered in the next election is not promoted",
		"R118", standby(group(grantedB), detached, func(v *View) { v.LeaseLeft, v.Local.Promise = time.Second, ep(3) }),
		Fence{},
	},
	{
		"a primary that was revoked before it opened is not followed",
		"R900", standby(detached, group(func(g *fsm.Group) { g.Lease.Revoked, g.Sync.Confirmed = true, ep(0) })), nil,
	},
}

// walRemoved says that the primary has removed WAL that this standby needs, and that there is an archive.
func walRemoved(v *View) { v.PG.Streaming, v.PG.WALRemoved, v.PG.HasArchive = false, true, true }

// stuckBeforeFork puts the primary on timeline 3. The standby waits for timeline 2, which also forks from timeline 1.
func stuckBeforeFork(v *View) {
	onFirstTimeline(v)
	group(func(g *fsm.Group) { g.Grants[1].Timeline = 3 })(v)
	v.PG.Streaming, v.PG.Timeline, v.PG.LSN, v.PG.Stuck, v.PG.AbandonedTimeline = false, 1, 100, true, 2
}

func fetching(v *View) { v.Conf.FetchFromArchive = true }

func withBackupTool(v *View) {
	s := *v.State
	s.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	v.State = &s
}

func rewindStop(v *View) {
	s := *v.State
	s.Cluster.Settings.RewindFailure = RewindStop
	v.State = &s
}

// commonConfFields matches the Conf fields that are the same on all nodes, which the examples omit.
var commonConfFields = regexp.MustCompile(`Access:[a-c:2 ]* ReconnectGeneration:\d+ DatabaseCount:\d+`)

func TestNodeExamples(t *testing.T) {
	won := map[string]bool{}
	for _, e := range slices.Concat(nodeExamples, routeExamples) {
		t.Run(e.rule+" "+e.name, func(t *testing.T) {
			before := cmp.Diff(View{}, e.view)
			p := Node(e.view)
			won[p.Rule] = true
			if p.Rule != e.rule {
				t.Fatalf("rule %s matched (%s), want %s", p.Rule, p.Reason.String(), e.rule)
			}
			got := commonConfFields.ReplaceAllString(fmt.Sprintf("%T%+v", p.Action, p.Action),
				"Access: ReconnectGeneration:0 DatabaseCount:0")
			if want := fmt.Sprintf("%T%+v", e.want, e.want); got != want {
				t.Errorf("action %s, want %s", got, want)
			}
			if p.Reason.IsZero() || !isWorded(p.Reason) {
				t.Errorf("reason %q", p.Reason.String())
			}
			if cmp.Diff(View{}, e.view) != before {
				t.Error("the decision modified its view")
			}
		})
	}
	for _, r := range NodeRules {
		if !won[r.ID] {
			t.Errorf("no example matches rule %s (%s)", r.ID, r.Name)
		}
	}
}

func notRunning(v *View)     { v.Sentinel = Sentinel{Connected: true} }
func noData(v *View)         { v.Local = Local{} }
func unmanaged(v *View)      { v.Local.Unmanaged = true }
func freshState(v *View)     { v.StateIsFresh = true }
func leaseConfirmed(v *View) { v.LeaseConfirmed = true }

func maintenanceOver(v *View) { group(func(g *fsm.Group) { g.Maintenance = nil })(v) }

func inSwitchover(phase fsm.OperationPhase) func(*View) {
	return group(func(g *fsm.Group) { g.Op = &fsm.Operation{Kind: fsm.Switchover, Phase: phase, Epoch: ep(1)} })
}

// primaryConf returns the configuration of a primary in epoch 1 whose commits wait for one of the standbys.
func primaryConf(phase Phase, standbys ...fsm.NodeID) Conf {
	return Conf{Phase: phase, Sync: fsm.NewSyncSet(1, standbys...), Epoch: ep(1)}
}

// cIsMissingFor returns the reason for removing node c from the synchronous set.
func cIsMissingFor(duration time.Duration) fsm.Reason {
	return fsm.ReasonSyncLeave.With("n-c", fsm.ReasonStandbyMissing.With(duration))
}

func damageControlFile(v *View) {
	v.Local.Damage, v.Local.SystemID, v.Sentinel.Postmaster = "pg_control is damaged", "", 0
}

// stallStandby lets the standby c stand still for 5 s, and report the conditions.
func stallStandby(conditions ...fsm.Condition) func(*View) {
	return func(v *View) {
		n := v.State.Nodes["c"]
		n.Report.Conditions = conditions
		v.State.Nodes["c"] = n
		v.PG.Senders[1].StalledFor = 5 * time.Second
	}
}
