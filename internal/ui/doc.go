// Package ui serves the web page at /ui/ on a node's HTTP port. The HTML is rendered on the node; the style sheet and
// the script are part of the binary.
//
// Showing a page and logging in work without a Raft leader. A GET changes nothing, and no action can lose data. The
// same process renews leases, so the work that browsers can cause is bounded.
package ui
