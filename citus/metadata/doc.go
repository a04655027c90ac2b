// Package metadata reads and writes the Citus metadata on one server. It opens sessions, observes pg_dist_node, applies
// the steps of package plan in a transaction that proves the leader's Raft term, and identifies the transactions that
// block a lock.
package metadata
