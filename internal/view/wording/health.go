package wording

import "matriarch/fsm"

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
	case t.Errno == "ENOENT":
		return "PostgreSQL's Unix socket was removed; the server still counts as healthy, and recreates the socket " +
			"at its next start"
	}
	return t.Text
}
