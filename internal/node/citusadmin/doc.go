// Package citusadmin does a node's work on Citus apart from the leader's reconciliation of the metadata: it answers
// the operators' calls, rebalances after a join, and cuts links to servers that are no longer primaries.
package citusadmin
