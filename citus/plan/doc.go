// Package plan computes how the Citus metadata must change. Want derives the desired rows from the replicated state,
// and Diff returns the steps that lead from the observed rows to them. The package does no I/O.
package plan
