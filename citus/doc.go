// Package citus keeps the Citus metadata correct: in each database, pg_dist_node on every primary names the primary of
// each group and the standbys that may be read from. The Raft leader calls Pool.Reconcile repeatedly. Each call is one
// reconciliation round: it observes all primaries (package metadata), computes the differences (package plan) and
// corrects them. Admin carries out operators' requests, and package pause makes clients wait during a switchover.
//
// Invariants:
//   - A pg_dist_node row keeps its nodeid; only its address changes. Two rows never have the same address. A deleted
//     row is restored with its nodeid as long as another worker still has the row.
//   - Every transaction that writes metadata first checks that the database has seen no higher Raft term than its own,
//     so a former leader writes nothing.
//   - The first transaction of a new session with the coordinator corrects the rows, under a lock that keeps Citus'
//     maintenance daemon from copying old rows to the workers.
//   - A transaction never waits for a stronger lock on pg_dist_node than it holds, or it could deadlock with DDL.
//   - Prepared transactions are recovered only from primaries on the expected timeline, which is checked before the
//     recovery and again before its commit. Citus would otherwise forget commits that a standby does not list.
//   - A new worker primary commits the decided transactions that it has inherited before its address is published.
//   - Nodes are added and removed only while every metadata node is in sync. An unreachable node delays no other.
//   - A registered standby keeps its row for ten seconds of absence, and may lag if no other standby is available.
//   - Matriarch's entries in pg_dist_poolinfo name only a port, so they survive a failover.
//   - shouldhaveshards, noderack and clones created by citus_add_clone_node belong to the operator. The exception is
//     a new worker that has fewer standbys than the others, while its row has the mark plan.RackAwaitsStandbys.
//   - A worker that is added or activated starts its sequences above all values drawn under its group number.
//   - A database that is removed from the cluster's settings is left unchanged.
//
// The Pool keeps a session open in each database, which also makes Citus start its maintenance daemon there.
//
// The package does not choose primaries, does not log, and never puts a password into an error.
package citus
