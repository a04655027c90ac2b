package citus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// ensureDatabase prepares one database on one primary for Citus. It creates whichever of these is missing: the
// database, the Citus extension, the schema matriarch, and the stored password for connections between nodes. A
// database that a user has dropped is not created again. The error is ErrNewerTerm if a Raft leader of a higher term
// has written to the database. The argument newOwner is that of plan.CreateExtension.
func (p *Pool) ensureDatabase(
	ctx context.Context, addr plan.Addr, database string, locale map[string]string, newOwner *string,
) error {
	if err := p.createDatabase(ctx, addr, database, locale); err != nil {
		return fmt.Errorf("could not create database %s on %s: %w", database, addr, err)
	}
	c, err := p.dial(ctx, addr, database)
	if err != nil {
		return fmt.Errorf("could not prepare database %s for Citus: %w", database, err)
	}
	defer pgxutil.Close(c)
	err = p.prepareDatabase(ctx, c, newOwner)
	return metadata.Wrap(err, "could not prepare database %s on %s for Citus", database, addr)
}

// CheckReservedNames returns an error if an ordinary role controls the schema matriarch in a database on one of the
// primaries. It ignores a primary that does not answer, because every later use of the schema repeats the check.
func (adm *Admin) CheckReservedNames(ctx context.Context, want plan.Wanted) error {
	var all metadata.Parallel
	for g, at := range want.PrimaryEndpoints() {
		all.Go(func() error {
			var obstacle *string
			_ = adm.Dialer.Inspect(ctx, at.Addr, at.Database, func(ctx context.Context, c *pgx.Conn) error {
				return c.QueryRow(ctx, "SELECT "+pgformat.SchemaObstacleSQL).Scan(&obstacle)
			})
			if obstacle == nil {
				return nil
			}
			return fmt.Errorf("group %d: %s", g, *obstacle)
		})
	}
	return errors.Join(all.Wait()...)
}

// otherConnections is the least room that the sessions in the databases must leave for clients and the agent.
const otherConnections = 20

// CheckConnections returns an error if a primary runs with a max_connections that is too low for the given number of
// databases. It ignores a primary that does not answer.
func (adm *Admin) CheckConnections(ctx context.Context, want plan.Wanted, databases int) error {
	// In each database, a primary has a session of the Raft leader, and one of each group's Citus maintenance daemon.
	groups := slices.DeleteFunc(want.Groups(), want.IsRetired)
	required := (1+len(groups))*databases + otherConnections
	var all metadata.Parallel
	for g, at := range want.PrimaryEndpoints() {
		all.Go(func() error {
			var limit int
			err := adm.Dialer.Inspect(ctx, at.Addr, "postgres", func(ctx context.Context, c *pgx.Conn) error {
				return c.QueryRow(ctx, "SELECT current_setting('max_connections')::int").Scan(&limit)
			})
			if err == nil && limit < required {
				return message.Errorf("max_connections = %d in group %d is too low for %d Citus databases:"+
					"\nHINT: first set it to at least %d, and run 'matriarch restart --all'",
					limit, g, databases, required)
			}
			return nil
		})
	}
	return errors.Join(all.Wait()...)
}

// CloseUnlistedDatabases closes the pool's sessions in all databases except the given ones, and returns the names of
// the databases in which it closed sessions. Matriarch no longer maintains the Citus metadata of those databases, but
// does not drop them.
func (p *Pool) CloseUnlistedDatabases(databases []string) []string {
	p.Gate.mu.Lock()
	defer p.Gate.mu.Unlock()
	p.sessionsMu.Lock()
	defer p.sessionsMu.Unlock()
	var left []string
	for at, s := range p.sessions {
		if slices.Contains(databases, at.Database) {
			continue
		}
		pgxutil.Close(s.Conn)
		delete(p.sessions, at)
		delete(p.recovery, at.Database)
		delete(p.published, at.Database)
		delete(p.jobChecks, at.Database)
		delete(p.ownerChecks, at.Database)
		delete(p.absences, at.Database)
		delete(p.activations, at.Database)
		delete(p.awaitsPasswords, at.Database)
		for key, t := range p.tasks {
			if key.database == at.Database {
				t.cancel()
				delete(p.tasks, key)
			}
		}
		left = append(left, at.Database)
	}
	slices.Sort(left)
	return slices.Compact(left)
}

// createDatabase creates a database unless it has existed before: a database that a user dropped stays dropped. The
// argument locale is a plan.Database.Locale, or nil for the server's default.
func (p *Pool) createDatabase(ctx context.Context, addr plan.Addr, database string, locale map[string]string) error {
	c, err := p.dial(ctx, addr, "postgres")
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	var there bool
	var template plan.Database
	const query = `SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1),
		(SELECT ` + metadata.LocaleSQL + ` FROM pg_database d WHERE datname = 'template1')`
	if err := c.QueryRow(ctx, query, database).Scan(&there, &template.Locale); err != nil {
		return err
	}
	if made, err := metadata.WasDatabaseCreated(ctx, c, database); err != nil || made {
		return err
	}
	// The database postgres may have the Citus extension too.
	if _, err := c.Exec(ctx, "SET citus.enable_ddl_propagation = off"); err != nil {
		return err
	}
	if !there {
		_, err = c.Exec(ctx, "CREATE DATABASE "+pgformat.QuoteIdent(database)+
			" OWNER "+pgformat.QuoteIdent(p.Dialer.Superuser())+formatLocaleOptions(locale, template))
		const duplicate, alsoDuplicate = "42P04", "23505" // another session was quicker
		if code := pgxutil.State(err); err != nil && code != duplicate && code != alsoDuplicate {
			return err
		}
	}
	_, err = c.Exec(ctx, pgformat.CreateDatabasesTableSQL)
	if err == nil {
		_, err = c.Exec(ctx, pgformat.RecordDatabaseSQL, database)
	}
	return err
}

// formatLocaleOptions returns the options of CREATE DATABASE for a locale, or "" if the default template has it.
func formatLocaleOptions(locale map[string]string, template plan.Database) string {
	if locale == nil || template.HasLocale(locale) {
		return ""
	}
	options := []string{" TEMPLATE template0"}
	for name, value := range locale {
		options = append(options, pgformat.QuoteIdent(name), pgformat.QuoteLiteral(value))
	}
	if locale["locale_provider"] == "" && template.Locale["locale_provider"] != "" {
		options = append(options, "LOCALE_PROVIDER libc")
	}
	return strings.Join(options, " ")
}

func (p *Pool) prepareDatabase(ctx context.Context, c *pgx.Conn, newOwner *string) error {
	if _, err := c.Exec(ctx, "CREATE EXTENSION IF NOT EXISTS citus"); err != nil {
		return fmt.Errorf("CREATE EXTENSION citus failed (is Citus installed, and first in "+
			"shared_preload_libraries?): %w", err)
	}
	return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		for _, sql := range []string{
			"SET LOCAL citus.enable_ddl_propagation = off", // Each node has its own tables in the schema matriarch.
			"SET LOCAL client_min_messages = warning",
			pgformat.CreateSchemaSQL,
			`CREATE TABLE IF NOT EXISTS matriarch.conductor (
				one bool PRIMARY KEY DEFAULT true CHECK (one), term bigint NOT NULL,
					at timestamptz NOT NULL DEFAULT now())`,
			createSequenceBlocks,
		} {
			if _, err := tx.Exec(ctx, sql); err != nil {
				return fmt.Errorf("creating the tables of schema matriarch: %w", err)
			}
		}
		if err := metadata.ClaimTerm(ctx, tx, p.term); err != nil {
			return err
		}
		if err := distributeSuperuser(ctx, tx, p.Dialer.Superuser()); err != nil {
			return err
		}
		if newOwner != nil {
			if _, err := tx.Exec(ctx, pgformat.SetCitusOwnerSQL(*newOwner)); err != nil {
				return fmt.Errorf("changing the owner of extension citus: %w", err)
			}
		}
		if err := hidePasswords(ctx, tx); err != nil {
			return err
		}
		if err := writeAuthinfo(ctx, tx, p.Dialer.Superuser(), p.Dialer.Authinfo()); err != nil {
			return err
		}
		return writeAuthinfo(ctx, tx, c.Config().User, p.Dialer.Authinfo())
	})
}

// distributeSuperuser lists the operator's superuser in pg_dist_object if the session's role has created the extension.
// Citus itself lists only that role, and copies a membership to a new worker only if the grantor is listed.
func distributeSuperuser(ctx context.Context, tx pgx.Tx, superuser string) error {
	found, err := tx.Exec(ctx, `SELECT FROM pg_class
		WHERE oid = to_regclass('pg_dist_object') AND pg_get_userbyid(relowner) = current_user`)
	if err == nil && found.RowsAffected() > 0 {
		_, err = tx.Exec(ctx, `INSERT INTO pg_dist_object (classid, objid, objsubid)
			SELECT tableoid, oid, 0 FROM pg_authid WHERE rolname = $1 ON CONFLICT DO NOTHING`, superuser)
	}
	return metadata.Wrap(err, "adding role %s to pg_dist_object", superuser)
}
