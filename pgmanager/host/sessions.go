package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"matriarch/internal/util/osuser"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/tcpalive"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// Sessions opens superuser sessions on the local server and on other servers, and holds the current passwords.
type Sessions struct {
	Host *Host

	// Monitoring is the long-lived session in which the server's state is queried.
	Monitoring MonitoringSession
	// IsPasswordless is true if the applied configuration lets nodes log in over TCP only with certificates.
	IsPasswordless atomic.Bool

	passwords atomic.Pointer[Passwords]
	spare     chan spareSession // holds at most one idle session
	turn      chan struct{}     // holds a token during a call of WithPeriodicConn
}

// NewSessions returns the Sessions for the server of h. There must be only one Sessions value for each server.
func NewSessions(h *Host) *Sessions {
	s := &Sessions{Host: h, spare: make(chan spareSession, 1), turn: make(chan struct{}, 1)}
	s.Monitoring.token = make(chan struct{}, 1)
	s.passwords.Store(&Passwords{Superuser: h.SuperuserPassword, Replication: h.ReplicationPassword})
	return s
}

// MaintenanceDB is the database of Matriarch's own sessions. It is not a Citus database, because a session there would
// start the Citus maintenance daemon before the leader has corrected the metadata.
const MaintenanceDB = "postgres"

const connectTimeout = 3 * time.Second

// Connect opens a superuser session on the local server through the Unix socket. Each function in edits may adjust the
// connection's configuration. If the socket was removed or replaced, Connect falls back to TCP. The caller closes the
// session.
func (s *Sessions) Connect(ctx context.Context, edits ...func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	c, err := s.ConnectTo(ctx, Upstream{Host: s.Host.SocketDir, Port: s.Host.Port}, edits...)
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.ECONNREFUSED) {
		return c, err
	}
	if _, isRunning := s.Host.Postmaster.Running(); !isRunning { // Any local account could listen on the port.
		return nil, err
	}
	server := Upstream{Host: s.Host.Address, Port: s.Host.Port, Security: pgformat.Both}
	if s.IsPasswordless.Load() {
		server.Security = pgformat.Required
	}
	// The certificate is still checked against the node's address.
	edits = append(slices.Clip(edits), func(cfg *pgx.ConnConfig) { cfg.Host = s.Host.loopbackAddress() })
	c, second := s.ConnectTo(ctx, server, edits...)
	if second != nil {
		return nil, err
	}
	return c, nil
}

// ConnectTo opens a superuser session on the given server. The caller closes the session.
//
// Commits in the session do not wait for synchronous standbys, because such a wait would block Matriarch exactly when
// standbys have failed. If a failover loses these commits, Matriarch repeats them on the next primary.
func (s *Sessions) ConnectTo(ctx context.Context, server Upstream, edits ...func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	cfg, err := s.connConfig(server)
	if err != nil {
		return nil, err
	}
	for _, edit := range edits {
		edit(cfg)
	}
	c, err := s.login(ctx, cfg)
	return c, errutil.Wrap(err, "connection to PostgreSQL at %s port %d failed", server.Host, server.Port)
}

// ConnectToDatabase opens a superuser session in the given database of the local server. The caller closes the session.
//
// The session logs in as pgformat.ManagerRole. Citus connects to other nodes as the session's role and sends none of
// the session's settings, and only that role has a safe search_path of its own.
func (s *Sessions) ConnectToDatabase(
	ctx context.Context, database string, edits ...func(*pgx.ConnConfig),
) (*pgx.Conn, error) {
	asManager := func(cfg *pgx.ConnConfig) { cfg.User, cfg.Database = pgformat.ManagerRole, database }
	return s.Connect(ctx, append(slices.Clip(edits), asManager)...)
}

// ConnectAsClient opens a session of pgformat.ProbeRole in a database of the local server, over TCP. The session gets
// the settings of the server and the database, as an application's does. Only search_path is fixed, so that the session
// runs no code of the database's owner. Only ctx limits the login. The caller closes the session.
func (s *Sessions) ConnectAsClient(
	ctx context.Context, database string, security pgformat.Security, onNotice pgconn.NoticeHandler,
) (*pgx.Conn, error) {
	server, pw := Upstream{Host: s.Host.Address, Port: s.Host.Port}, s.Passwords()
	if !s.Host.RunsWithoutTLS() {
		server.Security = security
	}
	cfg, err := s.ConnConfigAs(server, pgformat.ProbeRole, pw.Probe(), s.Host.TLSFilePaths().Superuser)
	if err != nil {
		return nil, err
	}
	cfg.Host = s.Host.loopbackAddress()
	cfg.Database = database
	cfg.ConnectTimeout = 0
	cfg.OnNotice = onNotice
	// The only fallback is a connection without TLS, which would hide a failure of TLS.
	cfg.Fallbacks = nil
	if s.Host.RunsWithoutTLS() {
		cfg.TLSConfig = nil
	}
	cfg.RuntimeParams = map[string]string{
		"application_name": "matriarch client probe", "search_path": "pg_catalog, pg_temp",
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec
	KeepOnCancel(cfg)
	c, err := pgx.ConnectConfig(ctx, cfg)
	if pgxutil.State(err) == invalidPassword && pw.alternate != "" && cfg.Password != "" {
		cfg.Password = Passwords{Superuser: pw.alternate}.Probe()
		return pgx.ConnectConfig(ctx, cfg)
	}
	return c, err
}

// loopbackAddress returns a TCP address of the local server: the first entry of listen_addresses, or the loopback
// address if that entry is a wildcard. No other host can answer at this address.
func (c Config) loopbackAddress() string {
	first, _, _ := strings.Cut(c.ListenAddresses, ",")
	first = strings.TrimSpace(first)
	switch first {
	case "*", "0.0.0.0", "":
		return "127.0.0.1"
	case "::":
		return "::1"
	}
	return first
}

// fallbackDB is the database that sessions use if "postgres" was dropped, was renamed or does not allow connections.
const fallbackDB = "template1"

// ReplicationParam is the startup parameter that makes a session a walsender.
const ReplicationParam = "replication"

// login connects with cfg. If the server refuses the login, it tries other roles, passwords and databases. A user may
// have altered Matriarch's roles or its database, and during a password rotation a standby may expect either password.
// If all connection slots are in use, including the reserved ones, login opens a replication connection, which can also
// run SQL and does not count against max_connections.
func (s *Sessions) login(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	pw, usualMode := s.passwords.Load(), cfg.DefaultQueryExecMode
	type attempt struct{ role, password string }
	var attempts []attempt
	otherRole := pgformat.ManagerRole
	if cfg.User == otherRole { // Restored data may not have this role yet. No ordinary role can lock it out.
		otherRole = s.Host.Superuser
	}
	for _, role := range []string{cfg.User, otherRole} {
		attempts = append(attempts, attempt{role, cfg.Password})
		if pw.alternate != "" && cfg.Password != "" {
			attempts = append(attempts, attempt{role, pw.alternate})
		}
	}
	var refused error
	for len(attempts) > 0 {
		cfg.User, cfg.Password = attempts[0].role, attempts[0].password
		c, err := pgx.ConnectConfig(ctx, cfg)
		if s.isBaseDirDenied(err) {
			err = fmt.Errorf("%w: %w", errBaseDirDenied, err)
		}
		switch code := pgxutil.State(err); {
		case cfg.Database == MaintenanceDB && (code == noDatabase || code == closedDatabase):
			cfg.Database = fallbackDB
		case code == tooManyConnections && cfg.RuntimeParams[ReplicationParam] == "":
			// Walsenders support only the simple query protocol.
			cfg.RuntimeParams[ReplicationParam], cfg.DefaultQueryExecMode = "database", pgx.QueryExecModeSimpleProtocol
		case IsLoginRefused(err):
			refused, attempts = cmp.Or(refused, err), attempts[1:]
			delete(cfg.RuntimeParams, ReplicationParam)
			cfg.DefaultQueryExecMode = usualMode
		default:
			return c, err
		}
	}
	return nil, refused
}

// These are the SQLSTATE codes with which a server refuses a session.
const (
	refusedLogin       = "28000" // no line in pg_hba.conf, no such role, or NOLOGIN
	invalidPassword    = "28P01"
	noPrivilege        = "42501" // only a superuser may use the session's settings
	noDatabase         = "3D000"
	closedDatabase     = "55000"
	tooManyConnections = "53300"
	lockNotAvailable   = "55P03"
)

// IsLockTimeout reports whether a statement has failed because it waited for a lock for longer than lock_timeout.
func IsLockTimeout(err error) bool { return pgxutil.State(err) == lockNotAvailable }

// IsLoginRefused reports whether a server has refused the role or its password.
func IsLoginRefused(err error) bool {
	code := pgxutil.State(err)
	return code == refusedLogin || code == invalidPassword || code == noPrivilege && !IsFileAccessDenied(err)
}

// fileAccessSources lists source files of PostgreSQL that open files during a login, and check no SQL privileges then.
var fileAccessSources = []string{"fd.c", "md.c", "relmapper.c", "slru.c", "xlog.c"}

// errBaseDirDenied marks a failed login for which isBaseDirDenied is true.
var errBaseDirDenied = errors.New("PostgreSQL's account cannot access the directory base")

// isBaseDirDenied reports whether a login has failed because PostgreSQL cannot enter the directory of its databases.
// The error alone does not prove that: InitPostgres uses the same SQLSTATE when it refuses a role, for example during a
// shutdown or for a walsender. isBaseDirDenied therefore tries the access itself.
func (s *Sessions) isBaseDirDenied(loginErr error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](loginErr)
	if !ok || pg.Code != noPrivilege || pg.Routine != "InitPostgres" {
		return false
	}
	_, err := s.Host.Account.Stat(s.Host.DataPath("base/1"))
	return errors.Is(err, fs.ErrPermission)
}

// IsFileAccessDenied reports whether a login has failed because the operating system denied PostgreSQL access to a
// file. That error has the same SQLSTATE as a missing SQL privilege, so only its origin distinguishes the two. A true
// result can cause a failover, so the result is false if the origin is ambiguous.
func IsFileAccessDenied(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == noPrivilege && (slices.Contains(fileAccessSources, pg.File) ||
		pg.Routine == "ValidatePgVersion" || errors.Is(err, errBaseDirDenied))
}

func (s *Sessions) connConfig(to Upstream) (*pgx.ConnConfig, error) {
	return s.ConnConfigAs(to, s.Host.Superuser, s.passwords.Load().Superuser, s.Host.TLSFilePaths().Superuser)
}

// ConnConfigAs returns the connection configuration for logging in to a server as role. Depending on server.Security,
// the login uses the password, the client certificate in keyPair, or both.
func (s *Sessions) ConnConfigAs(
	server Upstream, role, password string, keyPair pgformat.KeyPair,
) (*pgx.ConnConfig, error) {
	certificates := s.Host.UsesCertificates(server.Security) && server.Host != s.Host.SocketDir
	ci := pgformat.Conninfo{"sslmode": "prefer"}
	if certificates {
		ci = s.Host.TLSFilePaths().ClientConninfo(keyPair)
	}
	if s.Host.BindsChannel(server) {
		ci["channel_binding"] = "require"
	}
	ci["host"] = server.Host
	ci["port"] = strconv.Itoa(server.Port)
	ci["dbname"] = MaintenanceDB
	var cfg *pgx.ConnConfig
	err := s.Host.Account.Do(func() (err error) { // ParseConfig reads the certificates.
		cfg, err = pgxutil.ParseConfig(ci)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("invalid connection parameters for PostgreSQL at %s port %d: %w",
			server.Host, server.Port, err)
	}
	cfg.User, cfg.Password = role, ""
	if !certificates || server.Security.AllowsPasswords() {
		cfg.Password = password
	}
	cfg.ConnectTimeout = connectTimeout
	cfg.RequireAuth, cfg.MaxProtocolMessageBodyLen = pgformat.NoCleartext, pgformat.MaxMessageSize
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (c net.Conn, err error) {
		if network != "unix" {
			return tcpalive.Dial(ctx, addr, tcpalive.DefaultTimeout)
		}
		err = s.Host.Account.Do(func() error { // Perhaps only this account may enter the socket directory.
			c, err = dial(ctx, network, addr)
			return err
		})
		if err != nil {
			return nil, err
		}
		if err := s.checkSocketPeer(c.(*net.UnixConn)); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}
	cfg.RuntimeParams = s.Host.SessionSettings("matriarch")
	cfg.OnNotice = func(c *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			c.CustomData()[WarnedKey] = true
		}
	}
	return cfg, nil
}

// checkSocketPeer returns an error unless PostgreSQL's account listens on the Unix socket. In a directory such as /tmp,
// any account can create the socket while the server is stopped.
func (s *Sessions) checkSocketPeer(c *net.UnixConn) error {
	peer, err := osuser.ReadPeer(c)
	if err == nil && peer.Uid != s.Host.Account.UID {
		return fmt.Errorf("%w: user ID %d listens on the socket, not %s",
			fs.ErrPermission, peer.Uid, s.Host.Account.Name)
	}
	return err
}

// WarnedKey is the key in a connection's CustomData map that is set once PostgreSQL has sent the connection a WARNING.
const WarnedKey = "warned"

// WithConn runs f with exclusive use of a superuser session on the local server. An error is prefixed with action.
func (s *Sessions) WithConn(ctx context.Context, action string, f func(*pgx.Conn) error) error {
	c, release, err := s.Borrow(ctx)
	if err == nil {
		err = f(c)
		release(err)
	}
	return errutil.Wrap(err, "could not %s", action)
}

// WithQuietConn is like WithConn, for periodic checks, whose statements are not logged. The function f must call
// pgxutil.ResumeLogging before it changes anything.
func (s *Sessions) WithQuietConn(ctx context.Context, action string, f func(*pgx.Conn) error) error {
	c, release, err := s.borrowAnd(ctx, pgxutil.SuspendLogging)
	if err == nil {
		err = f(c)
		release(err)
	}
	return errutil.Wrap(err, "could not %s", action)
}

// WithPeriodicConn is like WithQuietConn, but waits briefly for another such call to end. Periodic checks wake up
// together, and all but one of them would otherwise have to log in.
func (s *Sessions) WithPeriodicConn(ctx context.Context, action string, f func(*pgx.Conn) error) error {
	const maxWait = 100 * time.Millisecond
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-time.After(maxWait):
	}
	return s.WithQuietConn(ctx, action, f)
}

// Quiet configures a session that changes nothing, so that its statements are not logged.
func Quiet(cfg *pgx.ConnConfig) { maps.Copy(cfg.RuntimeParams, pgxutil.QuietSettings) }

// Exec runs one SQL statement as superuser on the local server and discards its result. An error is prefixed with
// "could not" and action.
func (s *Sessions) Exec(ctx context.Context, action, sql string, args ...any) error {
	return s.WithConn(ctx, action, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, sql, args...)
		return err
	})
}

// spareSession is an idle session that is cached for the next caller. Opening a session takes time, which would prolong
// the outage during a failover or switchover.
type spareSession struct {
	Conn *pgx.Conn
	pid  int // the postmaster that the session belongs to
}

// Borrow returns a superuser session on the local server, reusing the cached idle session if there is one. The caller
// must release the session by calling the returned function with its last error, or with nil.
func (s *Sessions) Borrow(ctx context.Context) (*pgx.Conn, func(error), error) {
	return s.borrowAnd(ctx, pgxutil.ResumeLogging)
}

func (s *Sessions) borrowAnd(
	ctx context.Context, setLogging func(context.Context, *pgx.Conn) error,
) (*pgx.Conn, func(error), error) {
	c, release, err := s.takeSession(ctx)
	if err != nil {
		return nil, nil, err
	}
	if err := setLogging(ctx, c); err != nil {
		release(err)
		return nil, nil, err
	}
	return c, release, nil
}

func (s *Sessions) takeSession(ctx context.Context) (*pgx.Conn, func(error), error) {
	pid, _ := s.Host.Postmaster.Running()
	select {
	case idle := <-s.spare:
		if idle.pid == pid && idle.Conn.Ping(ctx) == nil {
			return idle.Conn, func(err error) { s.releaseSession(idle, err) }, nil
		}
		pgxutil.Close(idle.Conn)
	default:
	}
	c, err := s.Connect(ctx)
	if IsLoginRefused(err) {
		if c, release := s.borrowMonitoring(ctx); c != nil {
			return c, release, nil
		}
	}
	if err != nil {
		return nil, nil, err
	}
	return c, func(err error) { s.releaseSession(spareSession{c, pid}, err) }, nil
}

// borrowMonitoring returns the open monitoring session and a function that releases it, or nil. It is the last resort
// when the server refuses logins, because a session that was opened earlier still works.
func (s *Sessions) borrowMonitoring(ctx context.Context) (*pgx.Conn, func(error)) {
	ctx, cancel := context.WithTimeout(ctx, ObserveTimeout)
	defer cancel()
	if !s.Monitoring.Lock(ctx) {
		return nil, nil
	}
	if s.Monitoring.Conn == nil || s.Monitoring.Conn.IsClosed() {
		s.Monitoring.Unlock()
		return nil, nil
	}
	return s.Monitoring.Conn, func(error) { s.Monitoring.Unlock() }
}

// releaseSession caches a session for reuse if it is idle and still has its privileges. Otherwise it closes the
// session.
func (s *Sessions) releaseSession(idle spareSession, err error) {
	if s.IsUsualLogin(idle.Conn) && !idle.Conn.IsClosed() && idle.Conn.PgConn().TxStatus() == 'I' &&
		pgxutil.State(err) != noPrivilege {
		select {
		case s.spare <- idle:
			return
		default:
		}
	}
	pgxutil.Close(idle.Conn)
}

// IsUsualLogin reports whether c is an ordinary session of the configured superuser in the maintenance database, rather
// than a fallback. Fallback sessions are not kept open: a session in template1 blocks CREATE DATABASE, and a walsender
// session uses up one of the max_wal_senders that standbys need.
func (s *Sessions) IsUsualLogin(c *pgx.Conn) bool {
	cfg := c.Config()
	return cfg.User == s.Host.Superuser && cfg.Database == MaintenanceDB && cfg.RuntimeParams[ReplicationParam] == ""
}

// KeepOnCancel configures a connection to send a cancel request when a statement's context ends. By default pgx would
// close the connection, and a server in difficulty might not accept a new one. The connection still closes if the
// server does not react to the cancel request.
func KeepOnCancel(cfg *pgx.ConnConfig) {
	cfg.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: 200 * time.Millisecond}
	}
}

// Close closes the monitoring session and the cached idle session.
func (s *Sessions) Close() {
	select {
	case s.Monitoring.token <- struct{}{}:
		s.Monitoring.Drop()
		s.Monitoring.Unlock()
	case <-time.After(ObserveTimeout): // A query that hangs closes the session itself when it times out.
	}
	s.dropSpare()
}

func (s *Sessions) dropSpare() {
	select {
	case idle := <-s.spare:
		pgxutil.Close(idle.Conn)
	default:
	}
}

// ObserveTimeout is how long a caller waits for the monitoring session's lock and for the result of its query.
const ObserveTimeout = 2 * time.Second

// MonitoringSession is the session that is kept open to observe the server. It is lent to other callers when the
// server refuses new logins.
type MonitoringSession struct {
	Conn *pgx.Conn // guarded by the lock; nil if no session is open

	token chan struct{} // holds one token while the session is locked
}

// Lock waits for exclusive use of the session. It returns false if ctx ends first.
func (s *MonitoringSession) Lock(ctx context.Context) bool {
	select {
	case s.token <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// TryLock takes exclusive use of the session if it is free, and reports whether it succeeded. It does not wait.
func (s *MonitoringSession) TryLock() bool {
	select {
	case s.token <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock releases the session for other users.
func (s *MonitoringSession) Unlock() { <-s.token }

// Drop closes the connection. The caller holds the lock.
func (s *MonitoringSession) Drop() {
	pgxutil.Close(s.Conn)
	s.Conn = nil
}

// InDatabase runs f in a new superuser session in the given local database. An error is prefixed with action.
func (s *Sessions) InDatabase(
	ctx context.Context, action, database string, f func(*pgx.Conn) error, edits ...func(*pgx.ConnConfig),
) error {
	c, err := s.ConnectToDatabase(ctx, database, edits...)
	if err == nil {
		defer pgxutil.Close(c)
		err = f(c)
	}
	return errutil.Wrap(err, "could not %s", action)
}

// SessionSettings returns the settings of Matriarch's sessions, which override those of the server and of its roles.
func (h *Host) SessionSettings(app string) map[string]string {
	return pgformat.Session(h.Tools().Version.Major(), map[string]string{
		"application_name": app, "synchronous_commit": "local",
		// Citus may be installed in MaintenanceDB, and every group must create its own roles.
		"citus.enable_ddl_propagation": "off",
	})
}

// CurrentTimelineSQL is an SQL expression for the timeline that a primary writes, and 0 on a standby. The first 32 bits
// of a segment's name are its timeline.
const CurrentTimelineSQL = `CASE WHEN pg_is_in_recovery() THEN 0
	ELSE ('x' || pg_walfile_name(pg_current_wal_insert_lsn()))::bit(32)::int8 END`
