// Package credentials manages a node's certificates and PostgreSQL passwords while the node runs, and carries out its
// steps of a rotation.
package credentials
