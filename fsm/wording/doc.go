// Package wording has the sentences that several packages need for a value of package fsm: a defect of a backup, a gap
// in the WAL archive, a failed probe, or a scope of parameters. It needs no view.Status, so the agent can use it too.
package wording
