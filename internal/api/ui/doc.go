// Package ui serves the web page at /ui/ on a node's HTTP port. The HTML is rendered on the node; the style sheet and
// the script are embedded in the binary.
//
// Showing a page and logging in work without a Raft leader. A GET request changes nothing, and no action can lose data.
// The work that browsers can cause is bounded, because the same process has to renew the primary's lease.
package ui
