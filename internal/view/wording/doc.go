// Package wording is the part of view that words single values of package fsm: the remedy for a refusal, a defect of a
// backup, a gap in the archive, a scope of parameters. It needs no view.Status, so the node's jobs can use it too.
package wording
