// Package pgwal reads and maintains the pg_wal directory of a server: segments, timeline history files and archive
// status. It also finds where the WAL ends and whether it is damaged. The formats are in package pgformat.
package pgwal
