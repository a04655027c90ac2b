// Package admission decides whether a host with a join token may become a node, and sends the new node its certificate
// and secrets. It also registers a user's key in exchange for a login token.
package admission
