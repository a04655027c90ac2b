// Package workload is a client that inserts consecutive numbers into PostgreSQL and records which inserts were
// acknowledged. The demo and the cluster tests use it to measure outages and to detect lost writes.
//
// Every attempt has its own number, and a write is never cancelled, because its outcome would then be unknown.
package workload
