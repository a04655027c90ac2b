// Package sim simulates whole clusters in a testing/synctest bubble. Consensus, TLS, the agents and the leader are the
// real code, and run over a fake network. PostgreSQL and its sentinel are models. The faults are random.
//
// The simulation checks these properties whenever the model changes:
//   - At most one server of a group accepts writes.
//   - A server that opens for clients, and the final primary, has every acknowledged write and every value that a
//     client has read.
//   - No standby streams from a server with a different timeline history.
//   - fsmtest.CheckInvariants passes on every node after every Raft log entry.
//   - A group that has a safe primary accepts writes in time (see availability.go).
//   - Disks and links that are only slow cost no primary and no synchronous standby (see slowness_test.go).
//
// At the end, all faults are repaired and the cluster must converge.
//
// A simulated standby receives a timeline's history together with its first WAL, so it never waits for an abandoned
// timeline (rule R332). The tests of internal/agent/pgadapter cover that case with real servers.
//
// A mutation test removes one safety rule from a World (see rules.go) and expects a check to fail.
//
// A seed determines the cluster and the plan of faults (see plan.go). Through package seeded, it also determines Raft's
// timers and the order of goroutines, so that a run replays exactly. The model must therefore not read the real clock,
// or wait for anything outside the bubble.
//
// The simulation must not help the agents, and must use no knowledge of PostgreSQL beyond what the model exposes.
//
// In this package, "The mutex is held" means that the caller must hold World.mu.
package sim
