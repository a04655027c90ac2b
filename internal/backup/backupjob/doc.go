// Package backupjob runs a node's backups, restores and restore tests, and checks its archive.
//
// The replicated state assigns each job to a node. An agent that restarts begins its unfinished job again, because the
// backup tool ends with the agent.
package backupjob
