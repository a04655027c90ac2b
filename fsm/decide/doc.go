// Package decide makes the cluster's decisions. It is pure: each decision is a function of a view, a struct that holds
// all inputs, including the time.
//
// Node decides what one node does about its PostgreSQL, and Cluster decides what the Raft leader does about a group.
// Each function applies the first matching Rule of an ordered rule table, in which the safety rules come first. The
// rule's id and its reason appear in the log, the metrics and `matriarch explain`. Other code depends only on a
// decision's action, class and interval.
//
// An election chooses a group's next primary. The Raft leader first recruits the members: each member stops following
// its primary, promises to follow no older epoch, and reports the end of its WAL. The answer is a Recruit. The leader
// grants the lease once a candidate certainly has every acknowledged commit.
//
// This package must never read a clock, start a goroutine, do I/O or depend on the order of a map.
package decide
