// Package certificates maintains a node's certificates: the one for the peer port, and those of its PostgreSQL. It
// issues them, renews them after two thirds of their lifetime, follows changes of the CA and of the operator's files,
// and maintains the revocation list for removed nodes. An arbiter has no CA key, so another node issues its
// certificate.
//
// A running node has one Manager, which answers the RPCs in calls.go and also rotates PostgreSQL's passwords. It calls
// Keeper.Ensure before the first handshake, and then Keeper.Run. The Keeper does one thing at a time.
//
// A file is written before its reader is notified. A CA that is only staged never issues a certificate. A replaced
// certificate stays valid until it expires, so that no connection is cut. A CA rotation has three steps (TrustNextCA,
// ActivateNextCA, DropOldCA), each durable and idempotent. The package never advances by itself: the caller checks that
// all nodes have completed the previous step.
//
// The package must never log a key or send one to a node that has not proved its membership.
package certificates
