package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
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

	"matriarch/internal/pgsql"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
)

// Sessions opens superuser sessions on the local server and on other servers, and holds the passwords in force.
type Sessions struct {
	Host *Host

	// Monitoring is the session in which the server is observed.
	Monitoring MonitoringSession

	passwords atomic.Pointer[Passwords]
	spare     chan spareSession // holds at most one idle session
}

// NewSessions returns the Sessions of a server. A server must have only one.
func NewSessions(h *Host) *Sessions {
	s := &Sessions{Host: h, spare: make(chan spareSession, 1)}
	s.Monitoring.token = make(chan struct{}, 1)
	s.passwords.Store(&Passwords{Superuser: h.SuperuserPassword, Replication: h.ReplicationPassword})
	return s
}

// MaintenanceDB is the database of Matriarch's own sessions. It is not a Citus database, because a session there would
// start the Citus maintenance daemon before the leader has corrected the metadata.
const MaintenanceDB = "postgres"

const connectTimeout = 3 * time.Second

// Connect opens a session as superuser through the Unix socket, with a configuration that the edits adjust. If the
// socket was removed or replaced, it connects over TCP. The caller closes the session.
func (s *Sessions) Connect(ctx context.Context, edits ...func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	c, err := s.ConnectTo(ctx, Upstream{Host: s.Host.SocketDir, Port: s.Host.Port}, edits...)
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.ECONNREFUSED) {
		return c, err
	}
	// The certificate is still checked against the node's address.
	edits = append(slices.Clip(edits), func(cfg *pgx.ConnConfig) { cfg.Host = s.Host.loopbackAddress() })
	c, second := s.ConnectTo(ctx, Upstream{Host: s.Host.Address, Port: s.Host.Port, Security: pgconf.Both}, edits...)
	if second != nil {
		return nil, err
	}
	return c, nil
}

// ConnectTo is Connect for another server. Its commits do not wait for standbys: the next primary repeats whatever
// Matriarch writes, and a wait would block Matriarch exactly when it is needed.
func (s *Sessions) ConnectTo(ctx context.Context, to Upstream, edits ...func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	cfg, err := s.connConfig(to)
	if err != nil {
		return nil, err
	}
	for _, edit := range edits {
		edit(cfg)
	}
	c, err := s.login(ctx, cfg)
	return c, errutil.Wrap(err, "connect to PostgreSQL at %s port %d", to.Host, to.Port)
}

// ConnectToDatabase is Connect for a database of the caller's choice.
func (s *Sessions) ConnectToDatabase(ctx context.Context, database string) (*pgx.Conn, error) {
	return s.Connect(ctx, func(cfg *pgx.ConnConfig) { cfg.Database = database })
}

// loopbackAddress returns an address at which only this host's server can answer.
func (c Config) loopbackAddress() string {
	first, _, _ := strings.Cut(c.ListenAddresses, ",")
	switch first = strings.TrimSpace(first); first {
	case "*", "0.0.0.0", "":
		return "127.0.0.1"
	case "::":
		return "::1"
	}
	return first
}

// fallbackDB is used if MaintenanceDB was dropped, renamed or closed.
const fallbackDB = "template1"

// ReplicationParam is the startup parameter that makes a session a walsender.
const ReplicationParam = "replication"

// login tries each role, password and database until one is accepted. A user can break any of them by altering a role
// or a database, which the primary repairs later. During a password change, a standby may know either password. If
// superusers have used up all connections, including the reserved ones, login connects as a walsender.
func (s *Sessions) login(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	pw, usualMode := s.passwords.Load(), cfg.DefaultQueryExecMode
	type way struct{ role, password string }
	ways := []way{{cfg.User, cfg.Password}}
	if pw.alternate != "" && cfg.Password != "" {
		ways = append(ways, way{cfg.User, pw.alternate})
	}
	ways = append(ways, way{pgconf.ManagerRole, pw.Superuser})
	if pw.alternate != "" {
		ways = append(ways, way{pgconf.ManagerRole, pw.alternate})
	}
	var refused error
	for len(ways) > 0 {
		cfg.User, cfg.Password = ways[0].role, ways[0].password
		c, err := pgx.ConnectConfig(ctx, cfg)
		switch code := pgsql.State(err); {
		case cfg.Database == MaintenanceDB && (code == noDatabase || code == closedDatabase):
			cfg.Database = fallbackDB
		case code == allInUse && cfg.RuntimeParams[ReplicationParam] == "":
			// Walsenders support no other protocol.
			cfg.RuntimeParams[ReplicationParam], cfg.DefaultQueryExecMode = "database", pgx.QueryExecModeSimpleProtocol
		case IsLoginRefused(err):
			refused, ways = cmp.Or(refused, err), ways[1:]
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
	refusedLogin    = "28000" // no line in pg_hba.conf, no such role, or NOLOGIN
	invalidPassword = "28P01"
	noPrivilege     = "42501" // only a superuser may use the session's settings
	noDatabase      = "3D000"
	closedDatabase  = "55000"
	allInUse        = "53300"
)

// IsLoginRefused reports whether a server has refused the role or its password.
func IsLoginRefused(err error) bool {
	code := pgsql.State(err)
	return code == refusedLogin || code == invalidPassword || code == noPrivilege
}

func (s *Sessions) connConfig(to Upstream) (*pgx.ConnConfig, error) {
	return s.ConnConfigAs(to, s.Host.Superuser, s.passwords.Load().Superuser, s.Host.TLSFilePaths().Superuser)
}

// ConnConfigAs returns the configuration of a session for a role, which logs in by password, certificate or both.
func (s *Sessions) ConnConfigAs(to Upstream, role, password string, pair pgconf.KeyPair) (*pgx.ConnConfig, error) {
	certificates := s.Host.UsesCertificates(to.Security) && to.Host != s.Host.SocketDir
	ci := pgconf.Conninfo{"sslmode": "prefer"}
	if certificates {
		ci = s.Host.TLSFilePaths().ClientConninfo(pair)
	}
	ci["host"], ci["port"], ci["dbname"] = to.Host, strconv.Itoa(to.Port), MaintenanceDB
	var cfg *pgx.ConnConfig
	err := s.Host.Account.Do(func() (err error) { // ParseConfig reads the certificates.
		cfg, err = pgx.ParseConfig(ci.String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL at %s port %d: %w", to.Host, to.Port, err)
	}
	cfg.User, cfg.Password = role, ""
	if !certificates || to.Security.AllowsPasswords() {
		cfg.Password = password
	}
	cfg.ConnectTimeout = connectTimeout
	cfg.RequireAuth, cfg.MaxProtocolMessageBodyLen = pgconf.NoCleartext, pgconf.MaxMessageSize
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (c net.Conn, err error) {
		if network != "unix" {
			return dial(ctx, network, addr)
		}
		err = s.Host.Account.Do(func() error { // Perhaps only this account may enter the socket directory.
			c, err = dial(ctx, network, addr)
			return err
		})
		return c, err
	}
	cfg.RuntimeParams = s.Host.SessionSettings("matriarch")
	cfg.OnNotice = func(c *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			c.CustomData()[WarnedKey] = true
		}
	}
	return cfg, nil
}

// WarnedKey is set in the custom data of a session that has received a warning.
const WarnedKey = "warned"

// WithConn runs f in a session that nothing else uses meanwhile. An error is prefixed with what.
func (s *Sessions) WithConn(ctx context.Context, what string, f func(*pgx.Conn) error) error {
	c, giveBack, err := s.Borrow(ctx)
	if err == nil {
		err = f(c)
		giveBack(err)
	}
	return errutil.Wrap(err, "%s", what)
}

// Exec is WithConn for one statement whose result is not needed.
func (s *Sessions) Exec(ctx context.Context, what, sql string, args ...any) error {
	return s.WithConn(ctx, what, func(c *pgx.Conn) error {
		_, err := c.Exec(ctx, sql, args...)
		return err
	})
}

// spareSession is an idle session that is kept for the next caller. During a change of primary, clients wait for every
// session that has to be opened.
type spareSession struct {
	Conn *pgx.Conn
	pid  int // the postmaster that the session belongs to
}

// Borrow returns the spare session or a new one. The caller must pass its last error to the returned function.
func (s *Sessions) Borrow(ctx context.Context) (*pgx.Conn, func(error), error) {
	pid, _ := s.Host.Postmaster.Running()
	select {
	case idle := <-s.spare:
		if idle.pid == pid && idle.Conn.Ping(ctx) == nil {
			return idle.Conn, func(err error) { s.giveBack(idle, err) }, nil
		}
		pgsql.Close(idle.Conn)
	default:
	}
	c, err := s.Connect(ctx)
	if IsLoginRefused(err) {
		if c, giveBack := s.borrowMonitoring(ctx); c != nil {
			return c, giveBack, nil
		}
	}
	if err != nil {
		return nil, nil, err
	}
	return c, func(err error) { s.giveBack(spareSession{c, pid}, err) }, nil
}

// borrowMonitoring lends the monitoring session, which may be older than the change that made the server refuse logins.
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

// giveBack keeps a session as the spare if it is idle and still has its privileges. Otherwise it closes the session.
func (s *Sessions) giveBack(idle spareSession, err error) {
	if s.IsUsualLogin(idle.Conn) && !idle.Conn.IsClosed() && idle.Conn.PgConn().TxStatus() == 'I' &&
		pgsql.State(err) != noPrivilege {
		select {
		case s.spare <- idle:
			return
		default:
		}
	}
	pgsql.Close(idle.Conn)
}

// IsUsualLogin reports whether a session needed none of the fallbacks of login. Other sessions are not kept: one in
// template1 blocks CREATE DATABASE, and one that is a walsender takes the place of a standby.
func (s *Sessions) IsUsualLogin(c *pgx.Conn) bool {
	cfg := c.Config()
	return cfg.User == s.Host.Superuser && cfg.Database == MaintenanceDB && cfg.RuntimeParams[ReplicationParam] == ""
}

// KeepOnCancel configures a session to survive a statement that times out, because the server may accept no other
// session. The session still ends if the server does not answer the cancel request.
func KeepOnCancel(cfg *pgx.ConnConfig) {
	cfg.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: 200 * time.Millisecond}
	}
}

// Close ends the monitoring session and the spare session.
func (s *Sessions) Close() {
	select {
	case s.Monitoring.token <- struct{}{}:
		s.Monitoring.Drop()
		s.Monitoring.Unlock()
	case <-time.After(ObserveTimeout): // A query to a server that hangs ends its session by itself.
	}
	s.dropSpare()
}

func (s *Sessions) dropSpare() {
	select {
	case idle := <-s.spare:
		pgsql.Close(idle.Conn)
	default:
	}
}

// ObserveTimeout is how long a caller waits for the monitoring session and for its answer.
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

// TryLock is Lock without waiting.
func (s *MonitoringSession) TryLock() bool {
	select {
	case s.token <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock ends the exclusive use.
func (s *MonitoringSession) Unlock() { <-s.token }

// Drop closes the connection. The caller holds the lock.
func (s *MonitoringSession) Drop() {
	pgsql.Close(s.Conn)
	s.Conn = nil
}

// InDatabase runs f in a new session in the given database. An error is prefixed with what.
func (s *Sessions) InDatabase(ctx context.Context, what, database string, f func(*pgx.Conn) error) error {
	c, err := s.ConnectToDatabase(ctx, database)
	if err == nil {
		defer pgsql.Close(c)
		err = f(c)
	}
	return errutil.Wrap(err, "%s", what)
}

// SessionSettings returns the settings of Matriarch's sessions, which override those of the server and of its roles.
func (h *Host) SessionSettings(app string) map[string]string {
	return pgconf.Session(h.Tools.Version.Major(), map[string]string{
		"application_name": app, "synchronous_commit": "local",
		"citus.enable_ddl_propagation": "off", // Citus may be in MaintenanceDB, and every group makes its own roles
	})
}

// CurrentTimelineSQL is an SQL expression for the timeline that a primary writes, and 0 on a standby. The first 32 bits
// of a segment's name are its timeline.
const CurrentTimelineSQL = `CASE WHEN pg_is_in_recovery() THEN 0
	ELSE ('x' || pg_walfile_name(pg_current_wal_insert_lsn()))::bit(32)::int8 END`
