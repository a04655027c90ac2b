// Package switchover prepares planned changes of a primary. The Planner checks the candidate and pauses the clients
// for the leader's loop. The Handover requests a switchover when the primary's own node is stopped.
package switchover
