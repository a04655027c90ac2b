// Package leader does what only the Raft leader does: it elects primaries, leads switchovers and restarts through their
// phases, schedules backups and restore points, and maintains the Citus metadata.
//
// Run serves one Raft term. Its decision loop builds a decide.GroupView for each group, evaluates the rules of package
// decide, and executes their decision. Calls to other nodes run in separate goroutines and return their results by
// channel. The Citus metadata has its own goroutine, so that a slow database never delays an election.
//
// Nothing is decided before the leader's Raft barrier has passed. Every destructive command carries the epoch for which
// it was decided. This package never starts or stops a PostgreSQL server.
package leader
