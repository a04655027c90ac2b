// Package pause makes the clients of a Citus cluster wait while one group switches to another primary.
//
// A Pause locks pg_dist_node on the primaries of all other groups, or on none of them. It looks for blocking
// transactions before it requests a lock, because a waiting lock request would block all new statements. The servers
// release the locks soon after the Raft leader has become silent. The metadata is not reconciled during a pause,
// because the reconciliation would wait for the locks and then write addresses that are out of date.
package pause
