// Package metadata reads and writes the Citus metadata on one server. It opens sessions, reads pg_dist_node, applies
// the steps of package plan, and identifies the transactions that block a lock. Every write transaction first checks
// that no leader of a higher Raft term has written to the database.
package metadata
