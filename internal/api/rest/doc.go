// Package rest is a node's HTTP interface: health checks for load balancers, the cluster as JSON, metrics, and
// Patroni's write requests. Paths, status codes and JSON keys are the same as Patroni's, so that tools for Patroni
// work. Matriarch adds some keys.
//
// A read is answered from one view.Status, without I/O. It never contacts another node or PostgreSQL, and never shows a
// secret. A write is parsed here and carried out by package ops.
//
// The package keeps three invariants. A request changes something only if Access allows writes and the request carries
// a credential over TLS. /primary answers 200 only while the node's lease is valid and its PostgreSQL accepts writes. A
// slow or idle client occupies one connection for a bounded time.
package rest
