// Package view says what a cluster looks like, as data: the Status that one node gives, and what list, status, the HTTP
// API, the metrics and the demo make of it.
//
// Only this package has the sentences for what nodes report: conditions.go words each fsm.Condition, and the files
// problems*.go derive the list of problems.
//
// Called by: internal/admin, which carries a Status between hosts; cmd, internal/api and internal/demo, which show it.
//
// Invariants: every view is a pure function of a Status; a Status for the wire holds no secret and no hash of one.
//
// It must never ask a node, decide anything, or print.
package view
