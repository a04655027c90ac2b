// Package access enforces the permission table of package authz on a node's peer port. It also relays each user's RPC
// to the addressed node, within the connection and request limits of the user's role.
package access
