package citusjob

import (
	"context"
	"fmt"
	"slices"

	"matriarch/citus/plan"
	"matriarch/fsm"
)

// CheckNewDatabases returns an error if the command lists a further database in which an ordinary role controls
// Matriarch's schema, or more databases than before and than max_connections can serve.
func (adm *Admin) CheckNewDatabases(ctx context.Context, c fsm.Command) error {
	put, ok := c.(fsm.SettingsPut)
	if !ok || adm.Citus == nil {
		return nil
	}
	s := adm.Env.State()
	if count := len(put.Settings.Databases); count > len(s.Cluster.Settings.Databases) {
		want, err := plan.Want(s, "")
		if err == nil {
			err = adm.Citus.Admin.CheckConnections(ctx, want, count)
		}
		if err != nil {
			return err
		}
	}
	for _, database := range put.Settings.Databases {
		if slices.Contains(s.Cluster.Settings.Databases, database) {
			continue
		}
		want, err := plan.Want(s, database)
		if err == nil {
			err = adm.Citus.Admin.CheckReservedNames(ctx, want)
		}
		if err != nil {
			return fmt.Errorf("cannot manage database %s: %w", database, err)
		}
	}
	return nil
}
