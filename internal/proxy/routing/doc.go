// Package routing runs a node's proxy, and derives from the replicated state where the proxy sends clients.
package routing
