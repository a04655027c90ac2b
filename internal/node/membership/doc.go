// Package membership maintains a node's place in the cluster. It announces the node's configuration and saves the
// addresses of its peers. It detects that the node was removed, is a copy of another host, or belongs to an
// incarnation that a recovery has replaced.
package membership
