package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// conversionSection names the manual's steps for a cluster whose application role may create objects.
const conversionSection = "'Convert a cluster with one role' in docs/reference/containers.md"

// ensureLogins creates the roles of env on the local primary if they are missing, and gives them their passwords. The
// session conn is in the application's database.
//
// The roles get no password before the first-start SQL has run, so they cannot create objects that this SQL would run
// as a superuser.
func (p *provisioner) ensureLogins(ctx context.Context, conn *pgx.Conn, s *fsm.State, env Environment) error {
	err := env.roles().Create(ctx, conn, env.Database, env.Group)
	if err != nil || !s.Cluster.Declaration.IsInitialized {
		return err
	}
	p.warnOfAppRights(ctx, conn, env)
	var errs []error // A password that must wait for other containers does not hold up a new role.
	for _, login := range env.listLogins() {
		err := p.ensurePassword(ctx, conn, env, login)
		if err == nil && env.UsesCitus {
			err = p.storeCitusPassword(ctx, s, conn, login)
		}
		if err != nil && !errors.Is(err, discovery.ErrFilesDiffer) {
			return fmt.Errorf("could not set the password of role %s: %w", login.Name, err)
		}
		errs = append(errs, err)
	}
	return cmp.Or(errs...)
}

// warnOfAppRights logs once if the application's role can create objects. A cluster that was created with a single
// role is like that until it is converted, and so is a restored backup of such a cluster.
func (p *provisioner) warnOfAppRights(ctx context.Context, conn *pgx.Conn, env Environment) {
	if p.hasCheckedRights {
		return
	}
	found, err := conn.Exec(ctx, `SELECT WHERE has_database_privilege($1, current_database(), 'CREATE')
		OR has_schema_privilege($1, to_regnamespace('public'), 'CREATE')`, env.App.Name)
	p.hasCheckedRights = err == nil
	if found.RowsAffected() > 0 {
		p.log.Warn("the application's role can create objects, so with Citus it can become a superuser",
			"role", env.App.Name, "hint", "see "+conversionSection)
	}
}

// ensurePassword gives a role its password. It replaces a password only when all containers have the new one, so that
// all groups change together.
func (p *provisioner) ensurePassword(ctx context.Context, conn *pgx.Conn, env Environment, login Login) error {
	var verifier string
	err := conn.QueryRow(ctx, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = $1", login.Name).
		Scan(&verifier)
	if err != nil || pgformat.VerifierMatches(verifier, login.Password) {
		return err
	}
	err = discovery.CheckSameFiles(env.digestFiles(), p.discovery.FetchStatuses(ctx, env.listOtherHosts()))
	if err != nil && verifier != "" {
		return err
	}
	store := func(tx pgx.Tx) error {
		if verifier == "" && env.Group != 0 { // The registration of a worker creates roles without this attribute.
			if _, err := tx.Exec(ctx, "ALTER ROLE "+pgformat.QuoteIdent(login.Name)+" LOGIN"); err != nil {
				return err
			}
		}
		return host.StorePassword(ctx, tx, login.Name, login.Password)
	}
	if err := pgx.BeginFunc(ctx, conn, store); err != nil {
		return declaration.FailedError{Err: err}
	}
	p.log.Info("set the role's password to that of its file", "role", login.Name)
	return nil
}

// storeCitusPassword makes a role log in to other nodes with its password, in every managed database.
func (p *provisioner) storeCitusPassword(ctx context.Context, s *fsm.State, conn *pgx.Conn, login Login) error {
	var databases []string
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT datname::text FROM pg_database
			WHERE datname = ANY ($1::text[]) AND datallowconn)`, s.Cluster.Settings.Databases).Scan(&databases)
	for _, database := range databases {
		err = errors.Join(err, p.inDatabase(ctx, database, func(c *pgx.Conn) error {
			return citus.StoreLocalPassword(ctx, c, login.Name, login.Password)
		}))
	}
	return err
}
