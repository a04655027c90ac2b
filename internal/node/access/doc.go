// Package access applies the permission table of package authz to a node's peer port. It also relays the calls of
// users to the nodes that they are for, within the limits of their roles.
package access
