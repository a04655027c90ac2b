package container

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

const (
	// provisionTimeout bounds one attempt at a step, which may have to create a backup repository.
	provisionTimeout = 2 * time.Minute
	// maxProvisionInterval is the longest time between two attempts at a step.
	maxProvisionInterval = 3 * time.Second
)

var errRoleNotReplicated = errors.New("this standby has not received the role or its row in pg_dist_authinfo")

// provision runs the steps that remain after the agent has started, and then lets the container become ready. It
// returns a refusedSettingsError, or nil.
//
// A standby becomes ready without the application's role. If a rolling update names a new role, the standby can create
// it only after its promotion, and Kubernetes stops the old primary only after the standby is ready.
func (e *entryPoint) provision(ctx context.Context, pgMajor int) error {
	prepare := func(ctx context.Context, _ *ops.Runner, status view.Status) error {
		return e.prepareDatabase(ctx, status.State, pgMajor)
	}
	for _, next := range []step{
		{"reach the cluster", e.revokeInvitation},
		{"apply MATRIARCH_SETTINGS", e.applySettings},
		{"prepare the database", func(ctx context.Context, r *ops.Runner, s view.Status) error {
			g := s.State.Groups[e.env.Group]
			err := prepare(ctx, r, s)
			if errors.Is(err, errRoleNotReplicated) && g.IsOpen() && s.State.Name(g.Lease.Holder) != e.env.Name {
				return nil
			}
			return err
		}},
	} {
		if err := e.repeatStep(ctx, e.startup, next); err != nil {
			return err
		}
	}
	if ctx.Err() == nil {
		if err := e.volume.saveAcceptedVariables(e.env); err != nil {
			e.log.Warn("could not record the container's variables on its volume", "error", err)
		}
	}
	e.startup.finish()
	return e.repeatStep(ctx, newWaitTracker(e.log), step{"receive or create the application's role", prepare})
}

// step is a part of provisioning that may be repeated.
type step struct {
	name string
	run  func(context.Context, *ops.Runner, view.Status) error
}

// repeatStep runs a step until it succeeds or ctx ends, and records each failure in waits. It gives up only for a
// refusedSettingsError, which it returns, and not while an operator is repairing the node.
func (e *entryPoint) repeatStep(ctx context.Context, waits *waitTracker, s step) error {
	for began := time.Now(); ctx.Err() == nil; {
		attemptCtx, cancel := context.WithTimeout(ctx, provisionTimeout)
		err := e.withCluster(attemptCtx, func(r *ops.Runner, st view.Status) error { return s.run(attemptCtx, r, st) })
		cancel()
		if err == nil || ops.IsError[refusedSettingsError](err) && !exists(e.volume.path(noAgentFileName)) {
			return err
		}
		waits.recordWait(s.name, err)
		poll.Sleep(ctx, min(retryInterval+time.Since(began)/20, maxProvisionInterval))
	}
	return nil
}

// revokeInvitation revokes the token with which this node has joined. A rejoin does not use that token up.
func (e *entryPoint) revokeInvitation(ctx context.Context, r *ops.Runner, status view.Status) error {
	id := formatTokenID(e.env.Name)
	if _, exists := status.State.Tokens[id]; !exists {
		return nil
	}
	return r.Submit(ctx, fsm.TokenDrop{ID: id})
}

// applySettings makes the cluster's settings agree with the environment. Only the first peer does so, because the
// containers have different environments during a rolling update.
func (e *entryPoint) applySettings(ctx context.Context, r *ops.Runner, status view.Status) error {
	if !e.env.isFirstPeer() {
		return nil
	}
	if err := e.env.checkSettingsChange(e.volume.readAcceptedVariables(), status.State); err != nil {
		return err
	}
	current, wanted := status.State.Cluster.Settings, status.State.Cluster.Settings
	err := e.env.assignSettings(&wanted)
	if err != nil || maps.Equal(fsm.ClusterSettings(&current).Values(), fsm.ClusterSettings(&wanted).Values()) {
		return err
	}
	isNewRepository := wanted.Backups.Tool != current.Backups.Tool || wanted.Backups.Name != current.Backups.Name
	options := ops.ConfigOptions{CreateRepository: isNewRepository, HasNoForceFlag: true}
	if err := r.ChangeSettings(ctx, status, e.env.assignSettings, options); err != nil {
		return err
	}
	e.log.Info("changed the cluster's settings to agree with MATRIARCH_SETTINGS", "settings", e.env.Settings)
	return nil
}

// checkDatabaseIsManaged returns an error unless the setting databases lists the given value of MATRIARCH_DATABASE.
func checkDatabaseIsManaged(s *fsm.State, database string) error {
	if managed := s.Cluster.Settings.Databases; !slices.Contains(managed, database) {
		return fmt.Errorf("MATRIARCH_DATABASE is %s, but the cluster manages %v: correct the variable, or add the "+
			"database with 'matriarch config set databases=...'", database, managed)
	}
	return nil
}

// prepareDatabase returns nil once the local server has the application's role and, on a Citus worker, is registered
// with the coordinator. A table that is distributed earlier would get no shards on this worker.
func (e *entryPoint) prepareDatabase(ctx context.Context, s *fsm.State, pgMajor int) error {
	if g := s.Groups[e.env.Group]; g.Retired || g.Lost {
		return nil
	}
	if err := checkDatabaseIsManaged(s, e.env.Database); err != nil {
		return err
	}
	pg := e.config.Load().PostgreSQL
	session := pgformat.Session(pgMajor, map[string]string{
		"citus.enable_ddl_propagation": "off",   // Each group creates the role itself.
		"log_error_verbosity":          "terse", // The context of an error could quote the password.
	})
	conn, err := pgx.Connect(ctx, pgformat.Conninfo{
		"host": pg.SocketDir, "port": postgresPort, "user": pg.Superuser, "dbname": e.env.Database,
		"application_name": "matriarch entry point", "options": pgformat.Options(session),
	}.String())
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	if e.env.AppUser != "" {
		if err := ensureAppUser(ctx, conn, e.env); err != nil {
			return fmt.Errorf("could not prepare role %s: %w", e.env.AppUser, err)
		}
	}
	if !e.env.UsesCitus {
		return nil
	}
	found, err := conn.Exec(ctx, "SELECT FROM pg_dist_node WHERE groupid = $1 AND isactive", int(e.env.Group))
	if err == nil && found.RowsAffected() == 0 {
		return fmt.Errorf("group %d is not registered with Citus yet: see 'matriarch citus status'", e.env.Group)
	}
	return err
}

// ensureAppUser creates the application's role if it is missing. With Citus it also stores the password with which the
// role connects to other nodes. It never changes an existing password. On a standby it only checks.
func ensureAppUser(ctx context.Context, conn *pgx.Conn, e Environment) error {
	var isStandby, hasRole, needsAuthinfo bool
	err := conn.QueryRow(ctx, "SELECT pg_is_in_recovery(), EXISTS (SELECT FROM pg_roles WHERE rolname = $1)",
		e.AppUser).Scan(&isStandby, &hasRole)
	if err == nil && e.UsesCitus {
		err = conn.QueryRow(ctx, "SELECT NOT EXISTS (SELECT FROM pg_dist_authinfo WHERE rolename = $1)",
			e.AppUser).Scan(&needsAuthinfo)
	}
	switch {
	case err != nil || hasRole && !needsAuthinfo:
		return err
	case isStandby:
		return errRoleNotReplicated
	}
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) (err error) {
		if !hasRole {
			err = createAppUser(ctx, tx, e)
		}
		if err == nil && needsAuthinfo { // COPY keeps the password out of the statement, which may be logged.
			row := []any{0, e.AppUser, pgformat.Conninfo{"password": e.AppPassword}.String()}
			_, err = tx.CopyFrom(ctx, pgx.Identifier{"pg_dist_authinfo"}, []string{"nodeid", "rolename", "authinfo"},
				pgx.CopyFromRows([][]any{row}))
		}
		return err
	})
}

func createAppUser(ctx context.Context, tx pgx.Tx, e Environment) error {
	_, err := tx.Exec(ctx, fmt.Sprintf(`CREATE ROLE %[1]s LOGIN;
		GRANT ALL ON DATABASE %[2]s TO %[1]s; GRANT ALL ON SCHEMA public TO %[1]s`,
		pgformat.QuoteIdent(e.AppUser), pgformat.QuoteIdent(e.Database)))
	if err != nil {
		return err
	}
	return host.StorePassword(ctx, tx, e.AppUser, e.AppPassword)
}
