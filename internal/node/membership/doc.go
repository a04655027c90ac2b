// Package membership maintains a node's membership in the cluster. It announces the node's configuration and saves the
// addresses of its peers. It detects that the node was removed, that the node is a copy of another host, or that
// 'matriarch recover' has replaced the node's cluster with a newer incarnation.
package membership
