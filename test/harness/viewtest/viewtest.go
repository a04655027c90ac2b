// Package viewtest provides sample statuses of a cluster, for tests of the code that displays them. Product code must
// not import it.
package viewtest

import (
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/internal/leader"
	"matriarch/internal/view"
)

// Now is when the sample was taken.
var Now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// Epoch is the epoch of every lease in the sample.
var Epoch = fsm.Epoch{Inc: 1, N: 2}

// These are the IDs of the sample's nodes. Each ID is the node's name with the prefix "id-".
const (
	Coord1 = fsm.NodeID("id-coord-1") // primary of group 0, Raft leader
	Coord2 = fsm.NodeID("id-coord-2") // quorum standby
	Coord3 = fsm.NodeID("id-coord-3") // asynchronous standby: nosync
	Work1  = fsm.NodeID("id-work1-1") // quorum standby of group 1
	Work2  = fsm.NodeID("id-work1-2") // primary of group 1
)

// State returns the state of a healthy cluster with two groups.
func State() *fsm.State {
	s := fsm.NewState()
	s.Index = 42
	s.Cluster = fsm.Cluster{
		ID: "0aaaaaaa-0000-4000-8000-000000000001", Incarnation: 1, ActiveProtocol: 2, Settings: fsm.DefaultSettings(),
	}
	s.Cluster.Settings.TTL = 5 * time.Second
	for i, n := range []struct {
		id    fsm.NodeID
		group fsm.GroupID
		tags  fsm.Tags
		role  fsm.ServerRole
		lsn   fsm.LSN
	}{
		{Coord1, 0, fsm.Tags{}, fsm.RolePrimary, 0x3000060},
		{Coord2, 0, fsm.Tags{FailoverPriority: 5}, fsm.RoleStandby, 0x3000060},
		{
			Coord3, 0,
			fsm.Tags{NoSync: true, NoLoadBalance: true, User: map[string]string{"disk": "hdd"}},
			fsm.RoleStandby, 0x2000060,
		},
		{Work1, 1, fsm.Tags{}, fsm.RoleStandby, 0x5000000},
		{Work2, 1, fsm.Tags{}, fsm.RolePrimary, 0x5000000},
	} {
		host := "10.0.0." + string(rune('1'+i))
		r := fsm.Report{
			At: Now, State: fsm.StateStreaming, Role: n.role, Timeline: 2, Receive: n.lsn, Replay: n.lsn, Epoch: Epoch,
			PGVersion: 150020, Rule: "R400", Open: true,
		}
		if n.role == fsm.RolePrimary {
			r.State, r.Receive, r.Clients = fsm.StateRunning, 0, fsm.ClientProbe{Epoch: Epoch}
		}
		s.Nodes[n.id] = fsm.Node{
			ID: n.id, Name: string(n.id[3:]), Group: n.group, Peer: host + ":7400", Postgres: host + ":5432",
			API: host + ":8008", Tags: n.tags,
			Version: "0.1.0", Protocol: 2, Joined: uint64(i + 1), Report: r,
		}
	}
	s.Groups[0] = sampleGroup(0, Coord1, Coord2)
	s.Groups[1] = sampleGroup(1, Work2, Work1)
	for g := range s.Groups {
		holder := s.Groups[g].Lease.Holder
		granted := fsm.Event{
			Kind: fsm.EventGranted, Node: holder, LSN: 0x2000000, Reason: fsm.Quote("best of 2 recruited"),
		}
		promoted := fsm.Event{Kind: fsm.EventPromoted, Node: holder, Timeline: 2, Parent: 1, LSN: 0x2000000}
		s.History[g] = []fsm.HistoryEntry{
			{Index: 10, At: Now.Add(-time.Hour), Epoch: Epoch, Event: granted},
			{Index: 11, At: Now.Add(-time.Hour), Epoch: Epoch, Event: promoted},
		}
	}
	s.Tokens["a1b2c3d4"] = fsm.Token{
		ID: "a1b2c3d4", Hash: "hash-of-a-secret", Expires: Now.Add(24 * time.Hour), Uses: 3, Created: Now,
	}
	return s
}

func sampleGroup(id fsm.GroupID, holder, standby fsm.NodeID) fsm.Group {
	return fsm.Group{
		ID: id, Mode: fsm.Quorum, ClaimedBy: holder, SystemID: "7300000000000000001", Epoch: Epoch, LastHolder: holder,
		Lease: fsm.Lease{Holder: holder, Instance: "i-" + string(holder), Epoch: Epoch, TTL: 5 * time.Second},
		Sync:  fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, standby)}, Confirmed: Epoch},
		Grants: []fsm.Grant{
			{Holder: holder, Timeline: 1},
			{Epoch: Epoch, Holder: holder, Timeline: 2, Parent: 1, Fork: 0x2000000},
		},
	}
}

// Status returns the status of the given node of the healthy cluster. Coord1 is the Raft leader, so only its status has
// the leader's decisions, the Citus metadata and the keepalive times.
func Status(id fsm.NodeID) view.Status {
	s := State()
	n := s.Nodes[id]
	st := view.Status{
		Node: id, Name: n.Name, Version: "0.1.0", At: Now, State: s,
		Raft: view.Raft{
			Leader: Coord1, State: "follower", Term: 3, Applied: 42, Commit: 42, LastContact: 120 * time.Millisecond,
			Suffrage: map[fsm.NodeID]fsm.Suffrage{
				Coord1: "voter", Coord2: "voter", Coord3: "nonvoter", Work1: "nonvoter", Work2: "voter",
			},
		},
		Self: sampleSelf(n),
	}
	if id == Coord1 {
		st.Raft.Leads, st.Raft.State, st.Raft.LastContact, st.Raft.SlowestTick = true, "leader", 0, 12*time.Millisecond
		st.SinceKeepalive = map[fsm.NodeID]time.Duration{}
		for _, x := range s.NodeIDs() {
			st.SinceKeepalive[x] = 200 * time.Millisecond
		}
		st.LeaderDecisions = map[fsm.GroupID]leader.Decision{
			0: {
				At: Now, Rule: "C220", Class: decide.ClassHeld, Name: "held",
				Reason: "coord-1 holds epoch 1.2, last heard 0.2s ago",
			},
			1: {
				At: Now, Rule: "C220", Class: decide.ClassHeld, Name: "held",
				Reason: "work1-2 holds epoch 1.2, last heard 0.2s ago",
			},
		}
		st.Metadata = &leader.MetadataReport{At: Now.Add(-time.Second), Synced: true}
	}
	return st
}

func sampleSelf(n fsm.Node) *view.Self {
	s := &view.Self{
		Age: 100 * time.Millisecond, Rule: "R400", Name: "follows", Reason: "streams from the primary, 0 bytes behind",
		Since: Now.Add(-time.Hour), Instance: "i-" + string(n.ID),
		Sentinel: "ok", Report: n.Report, Postmaster: 300,
		PastDecisions: []agent.Decision{
			{
				At: Now.Add(-time.Hour), Rule: "R400", Name: "follows",
				Reason: "streams from the primary, 0 bytes behind",
			},
		},
		Processes: view.Processes{Agent: 100, Sentinel: 200, PostmasterStarted: Now.Add(-2 * time.Hour)},
		Postgres:  view.Postgres{Reachable: true, InRecovery: true, Streaming: true, Phase: "open"},
	}
	if n.Report.Role == fsm.RolePrimary {
		s.Rule, s.Name, s.Reason = "R300", "primary", "writable under epoch 1.2, 4.2s of the lease left"
		s.Epoch, s.Writable, s.LeaseLeft = Epoch, true, 4200*time.Millisecond
		s.Postgres = view.Postgres{
			Reachable: true, Phase: "open", Senders: []view.Sender{{Node: "id-coord-2", Streaming: true}},
		}
	}
	return s
}
