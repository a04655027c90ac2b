package settings

import (
	"context"

	"matriarch/pgmanager/pgformat"
)

// TerminateSecondaryReaders terminates the sessions of clients if they may have started with a parameter that makes
// Citus read from standbys (see pgformat.IsStandbyOnly). Such a session could not write after a promotion. The caller
// must first apply and reload the configuration of a primary.
//
// PostgreSQL does not show another session's parameters. The function therefore terminates all clients if such a
// parameter is configured, or if this agent has applied one since the last call.
func (a *Applier) TerminateSecondaryReaders(ctx context.Context) error {
	if !a.hadReaders.Load() && !a.Files.Effective(Desired{}).HasStandbyOnlyParameters() {
		return nil
	}
	const terminate = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
		WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
		AND NOT (usename IN ($1, $2) AND starts_with(application_name, 'matriarch'))`
	err := a.Sessions.Exec(ctx, "terminate the sessions that read from Citus secondaries", terminate,
		a.Host.Superuser, pgformat.ManagerRole)
	if err == nil {
		a.hadReaders.Store(false)
	}
	return err
}
