// Package consensus replicates the cluster's state through a Raft peer that is embedded in each node, and runs
// Config.Lead on the leader. It hides hashicorp/raft, raft-boltdb and memberlist from the rest of the program.
//
// Invariants:
//   - In each term one goroutine (tick.go) proposes all entries, so the log has the order of the decisions.
//   - A renewal is answered only after a majority of the voters has accepted a later message (heartbeats.go).
//   - A leader answers nothing, expires no lease and does not run Config.Lead before a Barrier of its term is applied.
//   - An entry is ignored if it was appended in another term than the one in which it was decided (guard.go).
//   - VerifyLeader and gossip are never used as a proof of leadership.
//   - Raft identifies nodes only by UUID (addressbook.go). Addresses are hints that every connection verifies.
//   - A leader whose log write stalls stops sending (net.go). A vote and its term are stored in one write (store.go).
//   - A node whose log is missing or outdated takes no part in Raft until a majority has committed an entry without it
//     (logloss.go).
//   - Config.Lead returns before the next term starts it again.
//
// The package makes no decisions about PostgreSQL, and grants and ends leases only through log entries.
package consensus
