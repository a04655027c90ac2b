package adopt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// CheckReservedNames returns an error that names the roles and schemas which have one of Matriarch's names, but which
// someone else controls. It examines the maintenance database and the given databases, and changes nothing.
func (ad *Adopter) CheckReservedNames(ctx context.Context, a Adoption, databases []string) error {
	checks := map[string][]string{}
	for _, database := range append([]string{host.MaintenanceDB}, databases...) {
		checks[database] = []string{pgformat.SchemaObstacleSQL}
	}
	for _, role := range ad.Host.ListRoles(host.Passwords{}) {
		checks[host.MaintenanceDB] = append(checks[host.MaintenanceDB], role.ObstacleSQL())
	}
	var errs []error
	for _, database := range slices.Sorted(maps.Keys(checks)) {
		obstacles, err := ad.queryValue(ctx, a, database, "concat_ws('; ', "+strings.Join(checks[database], ", ")+")")
		if len(obstacles) > 0 {
			err = errors.New(string(obstacles))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ReturnCitus gives the extension citus to the superuser that the Adopter logs in as, wherever Matriarch owns it. Citus
// connects to other nodes as the extension's owner. The server must be a primary. The call can be repeated.
func (ad *Adopter) ReturnCitus(ctx context.Context, a Adoption) error {
	return ad.runInAllDatabases(ctx, a, "reassign the objects of Matriarch's roles", `DO $$ BEGIN
		PERFORM FROM pg_extension WHERE extname = 'citus' AND extowner = to_regrole('`+pgformat.ManagerRole+`');
		IF FOUND THEN `+pgformat.SetCitusOwnerSQL("")+`; END IF; END $$`)
}

// ReturnObjects gives everything that Matriarch's superusers own to the superuser that the Adopter logs in as, and
// deletes the passwords of Matriarch's roles from pg_dist_authinfo. It does nothing on a standby. It fails rather than
// keep clients waiting for a lock, and can be repeated.
func (ad *Adopter) ReturnObjects(ctx context.Context, a Adoption) error {
	return ad.runInAllDatabases(ctx, a, "reassign the objects of Matriarch's roles", `DO $$ DECLARE owner name; BEGIN
		SET LOCAL lock_timeout = '500ms';
		FOR owner IN SELECT rolname FROM pg_roles
			WHERE rolsuper AND NOT pg_is_in_recovery() AND `+pgformat.IsOwnRoleSQL+` LOOP
			EXECUTE format('REASSIGN OWNED BY %I TO CURRENT_USER', owner);
		END LOOP;
		IF to_regclass('pg_catalog.pg_dist_authinfo') IS NOT NULL AND NOT pg_is_in_recovery() THEN
			DELETE FROM pg_dist_authinfo USING pg_roles WHERE rolename = rolname AND `+pgformat.IsOwnRoleSQL+`;
		END IF; END $$`)
}

// ForgetFormerCluster drops the tables in which an earlier Matriarch cluster has recorded its Raft term and the
// databases that it has created. The used sequence values stay recorded. The server must be a primary that no cluster
// manages.
func (ad *Adopter) ForgetFormerCluster(ctx context.Context, a Adoption) error {
	return ad.runInAllDatabases(ctx, a, "drop the tables of an earlier Matriarch cluster", `DO $$ BEGIN
		IF `+pgformat.SchemaObstacleSQL+` IS NULL THEN
			DROP TABLE IF EXISTS matriarch.conductor, matriarch.databases;
		END IF; END $$`)
}

func (ad *Adopter) runInAllDatabases(ctx context.Context, a Adoption, purpose, sql string) error {
	databases, err := ad.listDatabases(ctx, a)
	if err != nil {
		return err
	}
	for _, database := range databases {
		if _, err := ad.runStatement(ctx, a, database, sql); err != nil {
			return fmt.Errorf("could not %s in database %s: %w", purpose, database, err)
		}
	}
	return nil
}
