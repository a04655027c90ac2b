package wording

import (
	"cmp"
	"fmt"

	"matriarch/fsm"
)

// InconclusiveReason describes a health check that failed without showing that the server is unhealthy, for example
// because all connections were in use. It returns "" for a successful check.
func InconclusiveReason(t fsm.HealthCheck) string {
	switch {
	case !t.Failed:
		return ""
	case t.Code == "53300":
		return "all connections are in use, including those reserved for superusers; the server still counts as " +
			"healthy, but you should raise max_connections or superuser_reserved_connections, or terminate some " +
			"sessions"
	}
	return t.Text
}

// ProbeFailure says at which step a client probe failed, and quotes the error.
func ProbeFailure(f fsm.ProbeFailure) string {
	step := "log in to"
	switch {
	case f.Step == fsm.ProbeWrite:
		step = "commit a transaction in"
	case f.Step == fsm.ProbeWorkers && f.Worker != 0:
		step = fmt.Sprintf("query group %d in", f.Worker)
	case f.Step == fsm.ProbeWorkers:
		step = "query the workers in"
	}
	return fmt.Sprintf("could not %s database %s: %s", step, f.Database, cmp.Or(f.Error, "the server does not answer"))
}
