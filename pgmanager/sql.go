package pgmanager

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"matriarch/pgmanager/pgconf"
)

// MaintenanceDB is where the manager's own sessions live. It is not a Citus database: a session there would start Citus'
// maintenance daemon before the leader has corrected its rows.
const MaintenanceDB = "postgres"

const connectTimeout = 3 * time.Second

// Connect opens a session as superuser through the Unix socket. The caller closes it.
func (m *Manager) Connect(ctx context.Context) (*pgx.Conn, error) {
	return m.local(ctx, func(*pgx.ConnConfig) {})
}

// ConnectToDatabase is Connect for a database of the caller's choice.
func (m *Manager) ConnectToDatabase(ctx context.Context, database string) (*pgx.Conn, error) {
	return m.local(ctx, func(cfg *pgx.ConnConfig) { cfg.Database = database })
}

// local opens a session with this host's server. Where its socket was removed or replaced, the way leads over the address that it listens on.
func (m *Manager) local(ctx context.Context, edit func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	c, err := m.open(ctx, Upstream{Host: m.cfg.SocketDir, Port: m.cfg.Port}, edit)
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.ECONNREFUSED) {
		return c, err
	}
	c, second := m.open(ctx, Upstream{Host: m.cfg.Host, Port: m.cfg.Port, Security: pgconf.Both}, func(cfg *pgx.ConnConfig) {
		cfg.Host = m.cfg.listens() // the server proves itself by its name all the same
		edit(cfg)
	})
	if second != nil {
		return nil, err
	}
	return c, nil
}

// listens is an address at which only this host's server can answer.
func (c Config) listens() string {
	first, _, _ := strings.Cut(c.ListenAddresses, ",")
	switch first = strings.TrimSpace(first); first {
	case "*", "0.0.0.0", "":
		return "127.0.0.1"
	case "::":
		return "::1"
	}
	return first
}

// connect opens a session as superuser. Its commits do not wait for standbys: what the manager writes is written again by the
// next primary, and a wait would hang the manager exactly when it is needed.
func (m *Manager) connect(ctx context.Context, to Upstream) (*pgx.Conn, error) {
	return m.open(ctx, to, func(*pgx.ConnConfig) {})
}

func (m *Manager) open(ctx context.Context, to Upstream, edit func(*pgx.ConnConfig)) (*pgx.Conn, error) {
	cfg, err := m.connConfig(to)
	if err != nil {
		return nil, err
	}
	edit(cfg)
	c, err := m.login(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL at %s port %d: %w", to.Host, to.Port, err)
	}
	return c, nil
}

const (
	spareDB  = "template1"   // there when somebody has dropped, renamed or closed MaintenanceDB
	asSender = "replication" // the parameter by which a session takes the place of a walsender
)

// login opens the session by the first way that is open. A person can close each by a change of a role or a database; Tend opens it again on
// the primary. While the password is being changed, which of the two this server knows depends on what it replayed. Where superusers use up
// all connections, the reserved ones too, there is still room among the walsenders.
func (m *Manager) login(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	pw, usualMode := m.passwords.Load(), cfg.DefaultQueryExecMode
	type way struct{ role, password string }
	ways := []way{{cfg.User, cfg.Password}}
	if pw.other != "" && cfg.Password != "" {
		ways = append(ways, way{cfg.User, pw.other})
	}
	ways = append(ways, way{pgconf.ManagerRole, pw.super})
	if pw.other != "" {
		ways = append(ways, way{pgconf.ManagerRole, pw.other})
	}
	var refused error
	for len(ways) > 0 {
		cfg.User, cfg.Password = ways[0].role, ways[0].password
		c, err := pgx.ConnectConfig(ctx, cfg)
		switch code := sqlState(err); {
		case cfg.Database == MaintenanceDB && (code == noDatabase || code == closedDatabase):
			cfg.Database = spareDB
		case code == allInUse && cfg.RuntimeParams[asSender] == "":
			cfg.RuntimeParams[asSender], cfg.DefaultQueryExecMode = "database", pgx.QueryExecModeSimpleProtocol // they know no other
		case refuses(err):
			refused, ways = cmp.Or(refused, err), ways[1:]
			delete(cfg.RuntimeParams, asSender)
			cfg.DefaultQueryExecMode = usualMode
		default:
			return c, err
		}
	}
	return nil, refused
}

// Codes with which a server refuses a session.
const (
	refusedLogin    = "28000" // no line in pg_hba.conf, no such role, or NOLOGIN
	invalidPassword = "28P01"
	noPrivilege     = "42501" // our settings are a superuser's
	noDatabase      = "3D000"
	closedDatabase  = "55000"
	allInUse        = "53300"
)

// refuses reports whether a server does not let us in as whom we came.
func refuses(err error) bool {
	code := sqlState(err)
	return code == refusedLogin || code == invalidPassword || code == noPrivilege
}

// sqlState returns PostgreSQL's code of an error, or "".
func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

func (m *Manager) connConfig(to Upstream) (*pgx.ConnConfig, error) {
	return m.connConfigAs(to, m.cfg.Superuser, m.passwords.Load().super, m.cfg.tls().Superuser)
}

func (m *Manager) connConfigAs(to Upstream, role, password string, pair pgconf.KeyPair) (*pgx.ConnConfig, error) {
	certificates := m.cfg.certificates(to.Security) && to.Host != m.cfg.SocketDir
	ci := pgconf.Conninfo{"sslmode": "prefer"}
	if certificates {
		ci = m.cfg.tls().Link(pair)
	}
	ci["host"], ci["port"], ci["dbname"] = to.Host, strconv.Itoa(to.Port), MaintenanceDB
	var cfg *pgx.ConnConfig
	err := m.os.Do(func() (err error) { // it reads the certificates
		cfg, err = pgx.ParseConfig(ci.String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL at %s port %d: %w", to.Host, to.Port, err)
	}
	cfg.User, cfg.Password = role, ""
	if !certificates || to.Security.PasswordLinks() {
		cfg.Password = password
	}
	cfg.ConnectTimeout = connectTimeout
	cfg.RequireAuth, cfg.MaxProtocolMessageBodyLen = pgconf.NoCleartext, pgconf.MostMessage
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, addr string) (c net.Conn, err error) {
		if network != "unix" {
			return dial(ctx, network, addr)
		}
		err = m.os.Do(func() error { // the socket's folder may be for that account only
			c, err = dial(ctx, network, addr)
			return err
		})
		return c, err
	}
	cfg.RuntimeParams = m.session("matriarch")
	cfg.OnNotice = func(c *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			c.CustomData()[warned] = true
		}
	}
	return cfg, nil
}

// warned is kept with a session that the server gave a warning.
const warned = "warned"

// session is what our sessions begin with, whatever the server or a user of it has set.
func (m *Manager) session(app string) map[string]string {
	return pgconf.Session(m.tools.Version.Major(), map[string]string{
		"application_name": app, "synchronous_commit": "local",
		"citus.enable_ddl_propagation": "off", // Citus may be in MaintenanceDB, and every group makes its own roles
	})
}

// closeConn says goodbye without waiting for long.
func closeConn(c *pgx.Conn) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond) //nolint:forbidigo // the goodbye also follows a context that ended
	defer cancel()
	_ = c.Close(ctx)
}

// withConn runs f in a session that nothing else uses meanwhile.
func (m *Manager) withConn(ctx context.Context, what string, f func(*pgx.Conn) error) error {
	c, giveBack, err := m.borrow(ctx)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	err = f(c)
	giveBack(err)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// spare is the session that is kept for the next to need one: while a primary changes, clients wait for every session that is opened.
type spare struct {
	conn *pgx.Conn
	pid  int // of the postmaster it belongs to
}

// borrow gives the spare session, or a new one.
func (m *Manager) borrow(ctx context.Context) (*pgx.Conn, func(error), error) {
	pid, _ := m.RunningPostmaster()
	select {
	case s := <-m.spare:
		if s.pid == pid && s.conn.Ping(ctx) == nil {
			return s.conn, func(err error) { m.giveBack(s, err) }, nil
		}
		closeConn(s.conn)
	default:
	}
	c, err := m.Connect(ctx)
	if refuses(err) {
		if c, giveBack := m.lend(ctx); c != nil {
			return c, giveBack, nil
		}
	}
	if err != nil {
		return nil, nil, err
	}
	return c, func(err error) { m.giveBack(spare{c, pid}, err) }, nil
}

// lend gives Observe's session to others where the server lets no new one in: it is older than what a person did to the roles.
func (m *Manager) lend(ctx context.Context) (*pgx.Conn, func(error)) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	select {
	case m.looking <- struct{}{}:
	case <-ctx.Done():
		return nil, nil
	}
	if m.conn == nil || m.conn.IsClosed() {
		<-m.looking
		return nil, nil
	}
	return m.conn, func(error) { <-m.looking }
}

// giveBack keeps a session that is as good as new; one that has lost its rights is not.
func (m *Manager) giveBack(s spare, err error) {
	if m.usual(s.conn) && !s.conn.IsClosed() && s.conn.PgConn().TxStatus() == 'I' && sqlState(err) != noPrivilege {
		select {
		case m.spare <- s:
			return
		default:
		}
	}
	closeConn(s.conn)
}

// usual reports whether a session came by the way that is open when nothing is wrong. Others are not kept: one in template1 is in the way of
// CREATE DATABASE, one in the place of a walsender in that of a standby.
func (m *Manager) usual(c *pgx.Conn) bool {
	cfg := c.Config()
	return cfg.User == m.cfg.Superuser && cfg.Database == MaintenanceDB && cfg.RuntimeParams[asSender] == ""
}

// stays keeps a session when a statement's time is over: it may be the last that the server has let in. A server that says nothing ends it.
func stays(cfg *pgx.ConnConfig) {
	cfg.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: 200 * time.Millisecond}
	}
}

// dropSpare ends the kept session.
func (m *Manager) dropSpare() {
	select {
	case s := <-m.spare:
		closeConn(s.conn)
	default:
	}
}
