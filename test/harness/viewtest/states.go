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

// States has the sample in each state that has a headline of its own, by a name that suits a golden file.
func States() map[string]view.Status {
	return map[string]view.Status{
		"healthy": Healthy(), "degraded": Degraded(), "no-primary": NoPrimary(), "paused": Paused(), "paused-no-primary": PausedNoPrimary(),
		"maintenance": Maintenance(), "no-leader": NoLeader(), "failsafe": Failsafe(), "cut-off": CutOff(),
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

// Happened appends an entry to the history of a group.
func Happened(st *view.Status, g fsm.GroupID, ago time.Duration, e fsm.Event) {
	st.State.Index++
	entry := fsm.HistoryEntry{Index: st.State.Index, At: Now.Add(-ago), Epoch: st.State.Groups[g].Epoch, Event: e}
	st.State.History[g] = append(st.State.History[g], entry)
}

func opened(id fsm.NodeID) view.Status {
	st := Status(id)
	Happened(&st, 0, time.Hour, fsm.Event{Kind: fsm.EventOpened, Node: Coord1, Cause: fsm.CauseFirstCommit})
	Happened(&st, 1, time.Hour, fsm.Event{Kind: fsm.EventOpened, Node: Work2, Cause: fsm.CauseFirstCommit})
	return st
}

// Healthy is the leader's status an hour after both primaries opened.
func Healthy() view.Status { return opened(Coord1) }

// Degraded has lost the only standby of group 1.
func Degraded() view.Status {
	st := Healthy()
	st.SinceKeepalive[Work1] = 12 * time.Second
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	Happened(&st, 1, 10*time.Second, fsm.Event{Kind: fsm.EventSyncProposed, Node: Work2, Reason: fsm.Quote("work1-1 leaves the synchronous set")})
	return st
}

// NoPrimary has lost both members of group 1.
func NoPrimary() view.Status {
	st := Healthy()
	st.SinceKeepalive[Work1] = 12 * time.Second
	return withoutPrimary(st, leader.Decision{
		At: Now, Rule: "C310", Class: decide.ClassNoQuorum, Name: "too few members to be sure of every acknowledged commit",
		Reason: "0 of 2 members recruited after 7s: any 1 of 1 standbys could have acknowledged a commit; work1-1 did not answer",
	})
}

func withoutPrimary(st view.Status, plan leader.Decision) view.Status {
	st.SinceKeepalive[Work2], st.LeaderDecisions[1] = 12*time.Second, plan
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Lease = fsm.Lease{} })
	Happened(&st, 1, 7*time.Second, fsm.Event{Kind: fsm.EventExpired, Node: Work2})
	return st
}

// Paused has automatic failover off in group 1.
func Paused() view.Status {
	st := Healthy()
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.AutoFailoverOff = true })
	Happened(&st, 1, 20*time.Minute, fsm.Event{Kind: fsm.EventFailoverOff, By: fsm.UserAuthor("anna")})
	return st
}

// PausedNoPrimary has then lost the primary of that group.
func PausedNoPrimary() view.Status {
	st := Paused()
	ChangeNode(&st, Work1, func(n *fsm.Node) { n.Report.State = fsm.StateRunning })
	return withoutPrimary(st, leader.Decision{
		At: Now, Rule: "C230", Class: decide.ClassFailoverOff, Name: "automatic_failover off, and the last primary is away", Reason: "there is no primary, and automatic_failover is off",
	})
}

// Maintenance has group 1 under maintenance.
func Maintenance() view.Status {
	st := Healthy()
	ChangeGroup(&st, 1, func(g *fsm.Group) {
		g.Maintenance = &fsm.Maintenance{By: fsm.UserAuthor("anna"), At: Now.Add(-20 * time.Minute), Until: Now.Add(time.Hour)}
	})
	Happened(&st, 1, 20*time.Minute, fsm.Event{Kind: fsm.EventMaintenanceBegun, Node: Work2, By: fsm.UserAuthor("anna")})
	st.LeaderDecisions[1] = leader.Decision{At: Now, Rule: "C050", Class: decide.ClassMaintenance, Name: "under maintenance", Reason: "maintenance mode is on"}
	return st
}

func leaderless(id fsm.NodeID, age time.Duration) view.Status {
	st := opened(id)
	st.Raft.Leader, st.Raft.State, st.Raft.LastContact = "", "candidate", age
	return st
}

// NoLeader is the status of a voter that has just lost the majority.
func NoLeader() view.Status { return leaderless(Coord2, 4*time.Second) }

// Failsafe is the status of a primary that stays up without a majority.
func Failsafe() view.Status {
	st := leaderless(Work2, 42*time.Second)
	ChangeGroup(&st, 1, func(g *fsm.Group) { g.Failsafe, g.Eligible = true, []fsm.NodeID{Work1, Work2} })
	st.Self.Failsafe = &agent.Failsafe{On: true, Active: true, Since: Now.Add(-40 * time.Second)}
	return st
}

// CutOff is the status of a node without a vote that no longer hears the leader.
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
