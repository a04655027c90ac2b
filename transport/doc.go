// Package transport connects nodes. Each node has one TCP port, which uses TLS 1.3 under the cluster's own CA. ALPN
// selects the protocol of a connection: Raft, RPC, gossip, join, or a user's calls.
//
// Invariants:
//   - A connection between nodes carries a client certificate, signed by the cluster's CA, that names the cluster and
//     the node. A user's connection carries a self-signed key and can only make users' calls.
//   - Both sides of a handshake check the cluster id and the incarnation before any data is exchanged.
//   - A successful Dial means that each side has accepted the other's certificate.
//   - Unauthenticated clients share a bounded number of handshakes and join connections, and cannot delay others.
//   - The server shows its certificate only to a client that names the cluster or proves that it has a join token.
//   - A joining host sends its secret only to a server whose CA has the fingerprint in the token.
//
// The incarnation is a counter that each disaster recovery of the control plane increments. It keeps nodes from before
// a recovery apart from the recovered cluster.
//
// The package authenticates peers and leaves authorization to its callers. It never logs a secret.
package transport
