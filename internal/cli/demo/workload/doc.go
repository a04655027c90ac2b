// Package workload is a client that inserts consecutive numbers into PostgreSQL and records which inserts were
// acknowledged. The demo and the cluster tests use it to measure outages and to detect lost writes.
//
// Every attempt inserts a new number. An insert is never cancelled, because its outcome would then be unknown.
package workload
