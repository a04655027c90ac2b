// Package archive connects PostgreSQL with the WAL archive.
//
// PostgreSQL's archive_command and restore_command run "matriarch wal", a thin client (client.go) that calls the agent
// on the same host (server.go). The agent applies the rules of package fsm/decide (push.go, fetch.go) and runs the
// operator's backup tool as its own child process. A tool that hangs therefore delays neither PostgreSQL's shutdown nor
// the handover of a lease. Standbys keep their WAL until the primary has archived it, so that no failover leaves a gap.
//
// The package must never let PostgreSQL recycle WAL that may be missing from the archive. It must never give a standby
// WAL that the standby's primary does not have.
package archive
