// Package fsm is the replicated state machine of a cluster. State holds the nodes, groups, leases, synchronous sets,
// settings, backups, users and history, and each Raft log entry carries one Command that changes it.
//
// Apply is a pure function. It reads no clock, starts no goroutine, does no I/O and never depends on the order of a
// map, so that every node reaches the same state from the same log. The only time that it knows is the proposer's,
// which is part of the entry. That time is recorded for display, for schedules and for backoffs. The expiry of a lease
// never depends on it. Machine and the snapshot functions adapt the package to raft.FSM.
//
// A State is immutable once it is published. A command copies what it changes, and no other code may write to a State.
//
// A group is a primary with its standbys. Its primary holds the group's Lease, and each grant of the lease begins a
// new Epoch.
//
// Each file covers one subject, with its part of the state and its commands. A command is a struct with the methods
// Kind and apply. The init function of its file registers it, and internal/authz/commands.go says who may send
// it. settings.go defines the settings of the cluster and of its groups. protocol.go explains how to add a command or a
// field after the first release.
//
// These invariants hold after every entry. The tests and the simulation verify them with fsmtest.CheckInvariants:
//   - The epochs of a group only rise, and each lease grant has its own epoch.
//   - While a node holds the lease of a group, no other node is granted the lease, except in an early failover.
//   - While a group has a list of eligible members (failsafe mode), only listed members are granted the lease, and the
//     last holder is on the list.
//   - Every set of nodes that can acknowledge a commit overlaps every set that can elect a primary. A SyncSet stays in
//     force until its successor is confirmed.
package fsm
