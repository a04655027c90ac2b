package wording

import "matriarch/fsm"

// InconclusiveReason describes a health check that failed without showing that the server is unhealthy, for example
// because all connections were in use. It returns "" for a successful check.
func InconclusiveReason(t fsm.HealthCheck) string {
	switch {
	case !t.Failed:
		return ""
	case t.Code == "53300":
		return "all connections are in use, those reserved for superusers too: the server counts as healthy, " +
			"but raise max_connections or superuser_reserved_connections, or end some"
	case t.Errno == "ENOENT":
		return "its Unix socket was removed: the server counts as healthy, " +
			"and the next start of PostgreSQL makes it again"
	}
	return t.Text
}
