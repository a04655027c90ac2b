package fsm

import "time"

// MaxCommitWait is how long commits may wait for a disk or a standby before that counts as an outage.
const MaxCommitWait = 10 * time.Second

// ClientProbe is the result of a primary's latest client probe. In that probe, an ordinary role logs in to one managed
// database and checks that it may write. On a Citus coordinator it also queries every worker. The zero value means that
// there is no recent result. No failover depends on the result, because a database's owner can make a probe fail.
type ClientProbe struct {
	Epoch   Epoch        `json:"epoch"`            // the epoch of the primary that was probed
	Failure ProbeFailure `json:"failure,omitzero"` // zero if any database works
	// AllDatabasesAreReadOnly is set if there are managed databases, and each has failed with IsDatabaseReadOnly.
	AllDatabasesAreReadOnly bool `json:"read_only,omitempty"`
}

// ProbeFailure says which step of a client probe has failed, and why.
type ProbeFailure struct {
	Database string    `json:"database"`
	Step     ProbeStep `json:"step"`
	// Worker is the group that the coordinator could not query. It is 0 if the failure concerns no single worker.
	Worker GroupID `json:"worker,omitempty"`
	// Error is the error message. It is empty if the step has not finished in time. Viewers can read it.
	Error string `json:"error,omitempty"`
	// IsDatabaseReadOnly is set if the step has failed because default_transaction_read_only is on for all roles in the
	// database. It is not set if the parameter is on only for the probe's role.
	IsDatabaseReadOnly bool `json:"read_only,omitempty"`
}

// IsZero reports whether there is no failure.
func (f ProbeFailure) IsZero() bool { return f.Step == "" }

// ProbeStep is a step of a client probe.
type ProbeStep string

// A client probe runs these steps in each database, in this order.
const (
	ProbeLogin   ProbeStep = "login"
	ProbeWrite   ProbeStep = "write"
	ProbeWorkers ProbeStep = "workers"
)
