package viewtest

import (
	"regexp"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/leader"
	"matriarch/internal/view"
)

// States returns a sample status for each state that has its own headline. The keys are usable as names of golden
// files.
func States() map[string]view.Status {
	return map[string]view.Status{
		"healthy": Healthy(), "degraded": Degraded(), "no-primary": NoPrimary(), "paused": Paused(),
		"paused-no-primary": PausedNoPrimary(),
		"maintenance":       Maintenance(), "no-leader": NoLeader(), "failsafe": Failsafe(), "cut-off": CutOff(),
	}
}

// ChangeGroup edits a group of a status.
func ChangeGroup(st *view.Status, id fsm.GroupID, change func(*fsm.Group)) {
	g := st.State.Groups[id]
	change(&g)
	st.State.Groups[id] = g
}

// ChangeNode edits a node of a status.
func ChangeNode(st *view.Status, id fsm.NodeID, change func(*fsm.Node)) {
	n := st.State.Nodes[id]
	change(&n)
	st.State.Nodes[id] = n
}

// AppendEvent appends an entry to the history of a group.
func AppendEvent(st *view.Status, g fsm.GroupID, ago time.Duration, e fsm.Event) {
	st.State.Index++
	entry := fsm.HistoryEntry{Index: st.State.Index, At: Now.Add(-ago), Epoch: st.State.Groups[g].Epoch, Event: e}
	st.State.History[g] = append(st.State.History[g], entry)
}

func writableStatus(id fsm.NodeID) view.Status {
	st := Status(id)
	AppendEvent(&st, 0, time.Hour, fsm.Event{Kind: fsm.EventOpened, Node: Coord1, Cause: fsm.CauseFirstCommit})
	AppendEvent(&st, 1, time.Hour, fsm.Event{Kind: fsm.EventOpened, Node: Work2, Cause: fsm.CauseFirstCommit})
	return st
}

// Healthy returns the Raft leader's status an hour after both primaries started to accept writes.
func Healthy() view.Status { return writableStatus(Coord1) }

// Degraded returns a status in which the only standby of group 1 is down.
func Degraded() view.Status {
	st := Healthy()
	st.SinceKeepalive[Work1] = 12 * time.Second
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	AppendEvent(&st, 1, 10*time.Second, fsm.Event{
		Kind: fsm.EventSyncProposed, Node: Work2, Reason: fsm.Quote("work1-1 leaves the synchronous set"),
	})
	return st
}

// NoPrimary returns a status in which both members of group 1 are down.
func NoPrimary() view.Status {
	st := Healthy()
	st.SinceKeepalive[Work1] = 12 * time.Second
	return withoutPrimary(st, leader.Decision{
		At: Now, Rule: "C310", Class: decide.ClassNoQuorum,
		Name: "waiting until enough members have answered",
		Reason: "0 of 2 members recruited after 7s: any 1 of 1 standbys could have acknowledged a commit; " +
			"work1-1 did not answer",
	})
}

func withoutPrimary(st view.Status, plan leader.Decision) view.Status {
	st.SinceKeepalive[Work2], st.LeaderDecisions[1] = 12*time.Second, plan
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	AppendEvent(&st, 1, 7*time.Second, fsm.Event{Kind: fsm.EventExpired, Node: Work2})
	return st
}

// Paused returns a status in which automatic failover is off in group 1.
func Paused() view.Status {
	st := Healthy()
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.AutoFailoverOff = true })
	AppendEvent(&st, 1, 20*time.Minute, fsm.Event{Kind: fsm.EventFailoverOff, By: fsm.UserAuthor("anna")})
	return st
}

// PausedNoPrimary returns a status in which automatic failover is off in group 1, and the group has lost its primary.
func PausedNoPrimary() view.Status {
	st := Paused()
	ChangeNode(&st, Work1, func(n *fsm.Node) { n.Report.State = fsm.StateRunning })
	return withoutPrimary(st, leader.Decision{
		At: Now, Rule: "C230", Class: decide.ClassFailoverOff,
		Name:   "automatic_failover off, and the last primary is away",
		Reason: "there is no primary, and automatic_failover is off",
	})
}

// Maintenance returns a status in which group 1 is in maintenance mode.
func Maintenance() view.Status {
	st := Healthy()
	ChangeGroup(&st, 1, func(g *fsm.Group) {
		g.Maintenance = &fsm.Maintenance{
			By: fsm.UserAuthor("anna"), At: Now.Add(-20 * time.Minute), Until: Now.Add(time.Hour),
		}
	})
	AppendEvent(&st, 1, 20*time.Minute, fsm.Event{
		Kind: fsm.EventMaintenanceBegun, Node: Work2, By: fsm.UserAuthor("anna"),
	})
	st.LeaderDecisions[1] = leader.Decision{
		At: Now, Rule: "C050", Class: decide.ClassMaintenance, Name: "under maintenance",
		Reason: "maintenance mode is on",
	}
	return st
}

func leaderless(id fsm.NodeID, age time.Duration) view.Status {
	st := writableStatus(id)
	st.Raft.Leader, st.Raft.State, st.Raft.LastContact = "", "candidate", age
	return st
}

// NoLeader returns the status of a Raft voter that has just lost contact with the majority.
func NoLeader() view.Status { return leaderless(Coord2, 4*time.Second) }

// Failsafe returns the status of a primary that stays writable in failsafe mode, without a Raft majority.
func Failsafe() view.Status {
	st := leaderless(Work2, 42*time.Second)
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Failsafe, g.Eligible = true, []fsm.NodeID{Work1, Work2} })
	st.Self.Failsafe = &agent.Failsafe{On: true, Active: true, Since: Now.Add(-40 * time.Second)}
	return st
}

// CutOff returns the status of a non-voter that has lost contact with the Raft leader.
func CutOff() view.Status { return leaderless(Coord3, 42*time.Second) }

// WithoutCitus turns a sample into a cluster without Citus. Only group 1 remains, and the other nodes become
// asynchronous standbys in it.
func WithoutCitus(st view.Status) view.Status {
	plain := fsm.NewState()
	plain.Index, plain.Cluster = st.State.Index, st.State.Cluster
	plain.Cluster.Settings.Citus = false
	plain.Groups[1], plain.History[1] = st.State.Groups[1], st.State.History[1]
	for id, n := range st.State.Nodes {
		if n.Group == 0 {
			n.Group, n.Tags.NoSync = 1, true
			n.Report.Role, n.Report.State = fsm.RoleStandby, fsm.StateStreaming
		}
		plain.Nodes[id] = n
	}
	st.State, st.Metadata = plain, nil
	return st
}

// GroupWords matches the words that a cluster without Citus must not use, with some context.
var GroupWords = regexp.MustCompile(`(?i).{0,60}\b(groups?|coordinators?)\b.{0,30}`)
