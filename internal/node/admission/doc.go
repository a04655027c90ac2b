// Package admission decides whether a host with a join token may become a node, and hands it its certificate and
// secrets. It also exchanges a user's token for a key.
package admission
