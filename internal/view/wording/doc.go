// Package wording is the part of view that words single values of package fsm: a reason, a condition, the remedy for a
// refusal, a defect of a backup, a gap in the archive, a scope of parameters. It needs no view.Status, so the agent,
// the leader and the node's jobs can use it too.
package wording
