// Package wording turns single values of package fsm into English: the reason for a decision, a condition that a node
// reports, the hint for a refused command, a defect of a backup, a gap in the WAL archive, or a scope of parameters. It
// needs no view.Status, so the agent, the Raft leader and the node's jobs can use it too.
package wording
