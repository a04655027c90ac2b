// Package archive connects PostgreSQL with the WAL archive.
//
// PostgreSQL's archive_command and restore_command are a thin client (client.go, the command wal) that calls the agent
// on the same host (server.go). The agent decides by the rules of fsm/decide (archiver.go, fetch.go) and runs the
// operator's backup tool as its own child, so a tool that hangs delays neither a shutdown nor a lease. Standbys keep
// their WAL until the primary has archived it, so that no failover leaves a gap.
//
// The package must never release WAL that may be missing from the archive, nor give a standby WAL that its primary does
// not have.
package archive
