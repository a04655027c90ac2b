// Package backup keeps the WAL and the base backups of a PostgreSQL server in a repository outside the cluster, by a
// tool of the operator's choice.
//
// The agent calls it: for each file that PostgreSQL archives or asks for, for a backup that is due, and for a restore.
// There are two tools: pgBackRest, and a program of the operator's that speaks the protocol of script.go (deploy/backup
// has three). Both pass the same tests.
//
// Invariants:
//   - what is in the repository under a name stays: a file with other content is refused;
//   - ErrMissing means that the repository was asked and does not have the file. Whatever else goes wrong is a fault,
//     which says nothing about it;
//   - a restore writes to empty folders only;
//   - a call ends with its context.
//
// It must never decide which timeline is archived, when a backup is due, which one is restored or which one expires,
// nor touch the data directory of a server.
package backup
