// Package ui is the web page at /ui/: HTML rendered on the node, one style sheet and one script, all part of the binary.
//
// Called by: internal/node, which mounts it on the HTTP port.
//
// It must never need a Raft leader to show a page or to log in, change anything on GET, or offer an action that can lose data. The same
// process renews leases, so the work that browsers can cause is bounded.
package ui
