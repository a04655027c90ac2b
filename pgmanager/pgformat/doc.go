// Package pgformat parses and generates PostgreSQL's formats: configuration files, pg_hba.conf rules, connection
// strings, WAL records, timeline histories and the output of pg_controldata. It also defines the managed settings,
// which Matriarch writes to a file that postgresql.conf includes.
//
// The package does no I/O. Its callers, mainly the packages of pgmanager, read and write the files.
//
// Invariants:
//   - It uses no file, clock, goroutine or randomness, so equal input gives equal output.
//   - Generated values are quoted, so that a value cannot inject another setting.
//   - Parsers never panic on malformed input.
//
// It supports PostgreSQL 14 to 18.
package pgformat
