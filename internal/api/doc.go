// Package api is a node's HTTP interface: health checks for load balancers, the cluster as JSON, metrics, and Patroni's
// write requests. Paths, status codes and keys are Patroni's, so that tools made for Patroni work. Matriarch adds keys.
//
// A read is answered from one view.Status, which costs no I/O. It never reaches another node or PostgreSQL, and never
// shows a secret. A write is parsed here and carried out by package ops.
//
// Invariants: nothing is changed unless Access allows it and the request carries a credential over TLS. /primary
// answers 200 only while the lease is valid and PostgreSQL is open to clients under it. A slow or silent client costs
// one connection for a bounded time.
package api
