package container

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/node/container/declaration"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/ops"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

const (
	prepareTimeout = 30 * time.Second // for one attempt to prepare the application's role
	// recheckInterval is the longest time between two comparisons of the cluster with the container's files.
	recheckInterval = 10 * time.Second
	// pendingInterval replaces recheckInterval while the files are not in effect.
	pendingInterval = 2 * time.Second
	// failureBackoff is the time before a failed declaration is tried again, because an attempt may pause clients.
	failureBackoff = time.Minute
)

// provisioner keeps the cluster in agreement with the container's declaration and password, which can change while the
// container runs.
type provisioner struct {
	*entryPoint

	applier declaration.Applier
	failure error // why the current declaration has failed, or nil
	retryAt time.Time

	hasCheckedRights bool // see warnOfAppRights
}

// provision runs a provisioner until ctx ends.
func (e *entryPoint) provision(ctx context.Context) {
	p := &provisioner{entryPoint: e}
	p.applier.InDatabase = p.inDatabase
	waits := newWaitTracker(e.log)
	for ctx.Err() == nil {
		env, err := e.env.reload()
		if env.digestFiles() != e.files.Load().Digest {
			p.failure = nil
			e.reportFiles(env, errNotApplied)
		}
		if err == nil {
			err = e.withCluster(ctx, func(r *ops.Runner, s view.Status) error { return p.reconcile(ctx, r, s, env) })
		}
		e.reportFiles(env, err)
		switch {
		case err == nil:
			waits.finish()
			env.awaitChange(ctx, recheckInterval)
		case e.startup.checkFinished() != nil || errors.Is(err, discovery.ErrFilesDiffer): // A delay affects clients.
			waits.recordWait(provisionStep, err)
			poll.Sleep(ctx, retryInterval)
		default:
			waits.recordWait(provisionStep, err)
			env.awaitChange(ctx, pendingInterval)
		}
	}
}

const provisionStep = "apply the declaration and the password"

var (
	errNotApplied = errors.New("the declaration is not applied yet: see the log of the coordinator's primary")
	// errPasswordsPending asks for another pass, because the first passwords, and those of a new database, are set
	// only after the declaration.
	errPasswordsPending = errors.New("the declaration is applied, and the passwords are set next")
)

// reportFiles publishes which files this container has. The argument obstacle says why they are not in effect.
func (e *entryPoint) reportFiles(env Environment, obstacle error) {
	files := discovery.Files{Digest: env.digestFiles(), HasFailed: ops.IsError[declaration.FailedError](obstacle)}
	if obstacle != nil {
		files.Obstacle = obstacle.Error()
	}
	e.files.Store(&files)
}

// reconcile does this node's share of the work, and returns nil if the files of env are in effect. Once the cluster
// has applied its first declaration, readiness no longer depends on the declaration, so a bad one stops no node.
func (p *provisioner) reconcile(ctx context.Context, r *ops.Runner, status view.Status, env Environment) error {
	if err := p.revokeInvitation(ctx, r, status); err != nil {
		return err
	}
	err := p.prepareServer(ctx, status.State, env)
	isPrepared := err == nil || errors.Is(err, discovery.ErrFilesDiffer)
	if isPrepared && status.State.Cluster.Declaration.IsInitialized && p.startup.checkFinished() != nil {
		if err := p.volume.saveDatabaseName(env.Database); err != nil {
			p.log.Warn("could not record the database's name on the volume", "error", err)
		}
		p.startup.finish()
	}
	return errors.Join(err, p.applyDeclaration(ctx, r, status, env))
}

// revokeInvitation revokes the token with which this node has joined. A rejoin does not use that token up.
func (e *entryPoint) revokeInvitation(ctx context.Context, r *ops.Runner, status view.Status) error {
	id := formatTokenID(e.env.Name)
	if _, exists := status.State.Tokens[id]; !exists {
		return nil
	}
	return r.Submit(ctx, fsm.TokenDrop{ID: id})
}

// applyDeclaration returns nil if the declaration is in effect. Only the coordinator's primary applies it.
func (p *provisioner) applyDeclaration(ctx context.Context, r *ops.Runner, status view.Status, env Environment) error {
	d, err := env.parseDeclaration()
	if err != nil || d.IsApplied(status.State) {
		return err
	}
	if primary, isOpen := status.State.Primary(0); !isOpen || primary.Name != env.Name {
		return errNotApplied
	}
	answers := p.discovery.FetchStatuses(ctx, env.Hosts)
	obstacle := discovery.CheckNoRollingUpdate(answers)
	if !status.State.Cluster.Declaration.IsInitialized {
		obstacle = checkClusterFormed(status.State, env.Hosts)
	}
	if err := cmp.Or(obstacle, discovery.CheckSameFiles(env.digestFiles(), answers)); err != nil {
		p.failure = nil // The new containers may have what was missing.
		return err
	}
	if p.failure != nil && time.Now().Before(p.retryAt) {
		return p.failure
	}
	err = p.applier.Apply(ctx, r, status, d)
	if err == nil {
		p.log.Info("applied the declaration")
		return errPasswordsPending
	}
	if ops.IsError[declaration.FailedError](err) {
		p.failure, p.retryAt = err, time.Now().Add(failureBackoff)
	}
	return err
}

// checkClusterFormed returns an error unless all hosts run PostgreSQL, and all groups of a backup are restored.
func checkClusterFormed(s *fsm.State, hosts []string) error {
	for _, host := range hosts {
		if !slices.ContainsFunc(s.Servers(), func(n fsm.Node) bool {
			primary, isOpen := s.Primary(n.Group)
			return hostOf(n.Peer) == host && isOpen && (n.ID == primary.ID || n.Report.IsFollowing())
		}) {
			return fmt.Errorf("%s is not yet a primary or a standby", host)
		}
	}
	if awaited := s.Cluster.Origin.Awaited; len(awaited) > 0 {
		return message.Errorf("the backup also has the worker groups %v:\nHINT: add containers for them", awaited)
	}
	return nil
}

// checkDatabaseIsManaged returns an error unless the setting databases lists the given value of MATRIARCH_DATABASE.
func checkDatabaseIsManaged(s *fsm.State, database string) error {
	if managed := s.Cluster.Settings.Databases; !slices.Contains(managed, database) {
		return message.Errorf("MATRIARCH_DATABASE is %s, but the cluster manages %v:"+
			"\nHINT: correct the variable, or add the database with 'matriarch config set databases=...'",
			database, managed)
	}
	return nil
}

// prepareServer returns nil once a local primary is registered with Citus and has the application's role. It opens no
// session on a standby, where that would start Citus' maintenance daemon, which can block replay.
func (p *provisioner) prepareServer(ctx context.Context, s *fsm.State, env Environment) error {
	if g := s.Groups[env.Group]; g.Retired || g.Lost {
		return nil
	}
	if err := checkDatabaseIsManaged(s, env.Database); err != nil {
		return err
	}
	primary, hasPrimary := s.Primary(env.Group)
	if !hasPrimary {
		return fmt.Errorf("%s has no primary", s.Label(env.Group))
	}
	if primary.Name != env.Name {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	return p.inDatabase(ctx, env.Database, func(conn *pgx.Conn) error {
		err := declaration.CheckRegistered(ctx, conn, s, []fsm.GroupID{env.Group})
		if err != nil || env.App.Name == "" {
			return err
		}
		if err := p.ensureLogins(ctx, conn, s, env); err != nil {
			return fmt.Errorf("could not prepare the application's roles: %w", err)
		}
		return nil
	})
}

// inDatabase calls use with a superuser's session in a database of the local server.
func (p *provisioner) inDatabase(ctx context.Context, database string, use func(*pgx.Conn) error) error {
	cfg, err := serverconfig.Load(*p.config.Load(), p.volume.stateDir())
	if err != nil {
		return err
	}
	server, err := host.NewWithoutPrograms(cfg, p.log) // The supervisor would reap a child process.
	if err != nil {
		return err
	}
	conn, err := host.NewSessions(server).ConnectToDatabase(ctx, database)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	if conn.Config().User != pgformat.ManagerRole { // Only that role has a safe search_path on the other nodes.
		return errors.New("could not log in as role " + pgformat.ManagerRole)
	}
	// The context of an error could quote the password. A client's open transaction must not hold up all later changes.
	const settings = "SET log_error_verbosity = terse; SET lock_timeout = '10s'; SET synchronous_commit = on"
	if _, err := conn.Exec(ctx, settings); err != nil {
		return err
	}
	return use(conn)
}

// AwaitFilesApplied waits until all containers have this container's declaration and password, and both are in effect.
// It returns an error if a container reports a failure. It logs the reasons for a longer wait.
func AwaitFilesApplied(ctx context.Context, environ []string, log *slog.Logger) error {
	peers, err := ParsePeers(environ)
	if err != nil {
		return err
	}
	client := discovery.NewClient(peers.Key, discoveryPort)
	waits := newWaitTracker(log)
	return poll.Until(ctx, time.Second, func() (bool, error) {
		env, err := Environment{environ: environ}.reload()
		if err != nil {
			return false, err
		}
		isFinal, err := discovery.CheckFilesApplied(env.digestFiles(), client.FetchStatuses(ctx, env.Hosts))
		if isFinal {
			return true, err
		}
		waits.recordWait(provisionStep, err)
		return false, nil
	})
}
