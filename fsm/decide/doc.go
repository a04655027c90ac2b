// Package decide makes every decision of the system. It is pure: a decision is a function of a view, which holds all
// inputs, including the time.
//
// Node decides what one node does about its PostgreSQL, and Cluster decides what the Raft leader does about a group.
// Each applies the first matching Rule of an ordered table, in which the safety rules come first. The rule's id and its
// reason reach the log, the metrics and `matriarch explain`. Other code depends only on a decision's action, class and
// interval.
//
// This package must never read a clock, start a goroutine, do I/O or depend on the order of a map.
package decide
