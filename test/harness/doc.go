// Package harness has the helpers that all tiers of cluster tests share: finding a node's processes, Linux namespaces,
// pseudo-terminals and unpacking archives. It knows nothing about how a cluster works.
package harness
