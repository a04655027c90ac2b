// Package backup stores the WAL and the base backups of a PostgreSQL server in a repository outside the cluster, using
// a tool that the operator chooses.
//
// The agent calls this package for each file that PostgreSQL archives or requests, for scheduled backups, and for
// restores. There are two kinds of tool: pgBackRest, and an operator's program that implements the protocol in
// script.go (deploy/backup has three such programs). Both kinds pass the same tests.
//
// Invariants:
//   - A stored file is never overwritten. Pushing different content under the same name fails.
//   - ErrMissing means that the repository was reached and does not have the file. Any other error says nothing about
//     whether the file exists.
//   - A restore writes only to empty directories.
//   - Every call returns when its context ends.
//
// The package never decides which timeline is archived, when a backup is due, or which backup is restored or expires.
// It never modifies the data directory of a server.
package backup
