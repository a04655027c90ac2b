// Package switchover prepares planned changes of primary. On the Raft leader, the Planner checks the candidate and
// pauses the clients. On a node that is being stopped, the Handover requests a switchover or leaves the synchronous
// standbys.
package switchover
