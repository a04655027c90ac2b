package container

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// ensureAppUser creates the application's role on the local primary if it is missing, and gives it the password of env.
// The session conn is in the application's database.
//
// The role gets no password before the first-start SQL has run, so it cannot create objects that this SQL would run as
// a superuser. A password is replaced only when all containers have the new one, so that all groups change together.
func (p *provisioner) ensureAppUser(ctx context.Context, conn *pgx.Conn, s *fsm.State, env Environment) error {
	var verifier string
	err := conn.QueryRow(ctx, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = $1", env.AppUser).
		Scan(&verifier)
	if errors.Is(err, pgx.ErrNoRows) {
		sql := "CREATE ROLE " + pgformat.QuoteIdent(env.AppUser) + " LOGIN;"
		if env.Group == 0 { // Workers get the rights from Citus, so that a new one cannot restore revoked rights.
			sql = "BEGIN; SET LOCAL citus.enable_ddl_propagation = on;" + sql +
				declaration.FormatGrants(env.AppUser, env.Database) + "COMMIT"
		}
		_, err = conn.Exec(ctx, sql)
	}
	if err != nil || !s.Cluster.Declaration.IsInitialized {
		return err
	}
	if !host.VerifierMatches(verifier, env.AppPassword) {
		err := discovery.CheckSameFiles(env.digestFiles(), p.discovery.FetchStatuses(ctx, env.listOtherHosts()))
		if err != nil && verifier != "" {
			return err
		}
		store := func(tx pgx.Tx) error { return host.StorePassword(ctx, tx, env.AppUser, env.AppPassword) }
		if err := pgx.BeginFunc(ctx, conn, store); err != nil {
			return declaration.FailedError{Err: err}
		}
		p.log.Info("set the role's password to that of MATRIARCH_APP_PASSWORD_FILE", "role", env.AppUser)
	}
	if !env.UsesCitus {
		return nil
	}
	return p.storeCitusPassword(ctx, conn, s, env)
}

// storeCitusPassword makes the application's role log in to other nodes with its password, in every managed database.
func (p *provisioner) storeCitusPassword(ctx context.Context, conn *pgx.Conn, s *fsm.State, env Environment) error {
	var databases []string
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT datname::text FROM pg_database
			WHERE datname = ANY ($1::text[]) AND datallowconn)`, s.Cluster.Settings.Databases).Scan(&databases)
	for _, database := range databases {
		err = errors.Join(err, p.inDatabase(ctx, database, func(c *pgx.Conn) error {
			return citus.StoreLocalPassword(ctx, c, env.AppUser, env.AppPassword)
		}))
	}
	return err
}
