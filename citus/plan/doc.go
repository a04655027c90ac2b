// Package plan computes how the Citus metadata must change. Want derives the desired pg_dist_node rows from the
// replicated state, and Diff returns the steps that turn the observed rows into the desired rows. The package does no
// I/O.
package plan
