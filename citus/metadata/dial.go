package metadata

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"golang.org/x/sys/unix"

	"matriarch/citus/plan"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// These are the timeouts of Matriarch's PostgreSQL sessions that read and write Citus metadata.
const (
	ConnectTimeout = 2 * time.Second
	ObserveTimeout = 2 * time.Second
	lockTimeout    = 2 * time.Second
	CloseTimeout   = 200 * time.Millisecond
	CancelGrace    = 500 * time.Millisecond // for a server to confirm a cancelled statement or a rollback
	userTimeout    = 3 * time.Second
)

// Config holds the credentials with which a Dialer opens sessions.
type Config struct {
	User      string                   // the role that logs in, and that may become the owner of the extension citus
	Superuser string                   // the operator's role, which has the same credentials; empty means User
	Password  func() string            // returns the current password
	TLS       pgformat.TLS             // used if the connections between nodes use certificates
	Files     func(func() error) error // runs a function with the rights to read the certificates; may be nil
	Security  func() pgformat.Security // returns the current authentication mode; nil: by password
}

// NewDialer returns a Dialer with the default timeouts.
func NewDialer(cfg Config) *Dialer {
	if cfg.Files == nil {
		cfg.Files = func(f func() error) error { return f() }
	}
	if cfg.Security == nil {
		cfg.Security = func() pgformat.Security { return pgformat.Passwords }
	}
	return &Dialer{cfg: cfg, TimeoutFactor: 1, LockWait: lockTimeout, newServers: new(sync.Map)}
}

// Session is a PostgreSQL connection of the Raft leader. Its application_name contains the leader's Raft term, so that
// a later leader can find and terminate the session.
type Session struct {
	*pgx.Conn
	Term  uint64 // the Raft term; a write fails if the database has seen a higher term
	Fresh bool   // true until the session's first write transaction has committed
	// IsPeriodic means that the session's statements are not logged from an observation until the next write.
	IsPeriodic bool

	nodes nodeCache
}

// setTCPUserTimeout makes the kernel close a connection whose data stays unacknowledged, as after a network failure.
func setTCPUserTimeout(_, _ string, c syscall.RawConn) error {
	var failed error
	err := c.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
	})
	return errors.Join(err, failed)
}

// HashAuthinfo returns the SHA-256 hash of a pg_dist_authinfo.authinfo value in hexadecimal, or "" for an empty value.
// Comparing it with the hash computed by a server avoids sending the password.
func HashAuthinfo(authinfo string) string {
	if authinfo == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(authinfo))
	return hex.EncodeToString(sum[:])
}

// Dialer opens sessions as a superuser, with the credentials that Citus uses between nodes. It is safe for
// concurrent use.
type Dialer struct {
	cfg     Config
	editTLS func(*tls.Config) // may be nil
	// newServers has the plan.Addr of each server that had the parameter transaction_timeout at the last login. The
	// first login to such a server must be repeated with that parameter, which takes long over a link between sites.
	newServers *sync.Map
	// TimeoutFactor multiplies every timeout for a server's answer. It is 1 except in tests.
	TimeoutFactor time.Duration
	// LockWait is the lock_timeout of new sessions.
	LockWait time.Duration
	// OnTerminated is called for each transaction that urgent work has terminated. The holder has no group. The
	// function may be nil, and must not block.
	OnTerminated func(plan.LockHolder)
}

// Superuser returns the name of the operator's superuser role, which is also the name in the client certificate.
func (d *Dialer) Superuser() string { return cmp.Or(d.cfg.Superuser, d.cfg.User) }

// WithSecurity returns a copy of the Dialer that uses the given authentication mode.
func (d *Dialer) WithSecurity(how pgformat.Security) *Dialer {
	other := *d
	other.cfg.Security = func() pgformat.Security { return how }
	return &other
}

// WithTLS returns a copy of the Dialer that calls edit for each connection that authenticates by certificate.
func (d *Dialer) WithTLS(edit func(*tls.Config)) *Dialer {
	other := *d
	other.editTLS = edit
	return &other
}

// DialOnce opens a short-lived session for reading. Unlike the Raft leader's sessions, it is not labeled with a Raft
// term. DialOnce also returns a function that closes the session.
func (d *Dialer) DialOnce(ctx context.Context, at plan.Endpoint) (Querier, func(), error) {
	c, err := d.Dial(ctx, 0, at.Addr, at.Database, CloseTimeout)
	if err != nil {
		return nil, nil, err
	}
	return c, func() { pgxutil.Close(c) }, nil
}

// Inspect opens a session for reading, calls f with it, and closes the session. One timeout covers both the connection
// attempt and f.
func (d *Dialer) Inspect(
	ctx context.Context, addr plan.Addr, database string, f func(context.Context, *pgx.Conn) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, d.Scale(ConnectTimeout+ObserveTimeout))
	defer cancel()
	c, err := d.Dial(ctx, 0, addr, database, CloseTimeout)
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	return f(ctx, c)
}

// Authinfo returns the superuser's entry for pg_dist_authinfo, or "" if certificates suffice.
func (d *Dialer) Authinfo() string {
	if !d.Security().AllowsPasswords() {
		return ""
	}
	return "password='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(d.cfg.Password()) + "'"
}

// Security returns the current authentication mode for connections between nodes, which the Dialer's sessions also use.
func (d *Dialer) Security() pgformat.Security { return d.cfg.Security() }

// Scale returns timeout multiplied by d.TimeoutFactor, which tests raise on slow machines.
func (d *Dialer) Scale(timeout time.Duration) time.Duration { return timeout * d.TimeoutFactor }

// Dial opens a superuser session whose application_name contains the given Raft term, which is 0 for a session that
// only reads. When the context of a statement ends, the statement is cancelled. If the server does not confirm the
// cancellation within cancelGrace, the session is closed.
//
// Dial runs no statement, because even SET starts Citus' daemon, and waits for a lock on pg_dist_node.
func (d *Dialer) Dial(
	ctx context.Context, term uint64, addr plan.Addr, database string, cancelGrace time.Duration,
) (*pgx.Conn, error) {
	cfg, err := d.ConnConfig(addr, database)
	if err != nil {
		return nil, fmt.Errorf("connection to %s failed: %w", addr, err)
	}
	cfg.RuntimeParams = pgformat.Session(0, map[string]string{ // groups may have different versions of PostgreSQL
		"application_name":                    fmt.Sprintf("%s%d", appName, term),
		"lock_timeout":                        strconv.FormatInt(d.LockWait.Milliseconds(), 10),
		"idle_in_transaction_session_timeout": "5s", // releases what a frozen leader has locked
		"citus.use_secondary_nodes":           "never",
		"citus.cluster_name":                  plan.DefaultCluster,
		"citus.enable_ddl_propagation":        "on",
		"citus.enable_metadata_sync":          "on",
		"citus.propagate_set_commands":        "none",
	})
	cfg.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: d.Scale(cancelGrace)}
	}
	const parameter, unknownParameter = "transaction_timeout", "42704"
	_, wasNew := d.newServers.Load(addr)
	if wasNew {
		cfg.RuntimeParams[parameter] = "0"
	}
	c, err := pgx.ConnectConfig(ctx, cfg)
	switch {
	case err == nil && !wasNew && hasTransactionTimeout(c):
		pgxutil.Close(c)
		d.newServers.Store(addr, nil)
		cfg.RuntimeParams[parameter] = "0"
		c, err = pgx.ConnectConfig(ctx, cfg)
	case wasNew && pgxutil.State(err) == unknownParameter: // A major upgrade was aborted.
		d.newServers.Delete(addr)
		delete(cfg.RuntimeParams, parameter)
		c, err = pgx.ConnectConfig(ctx, cfg)
	}
	if err != nil {
		return nil, fmt.Errorf("connection to %s failed: %w", addr, err)
	}
	return c, nil
}

// hasTransactionTimeout reports whether the server has the parameter transaction_timeout.
func hasTransactionTimeout(c *pgx.Conn) bool {
	const since = 17
	v, err := pgformat.ParseVersion(c.PgConn().ParameterStatus("server_version"))
	return err == nil && v.Major() >= since
}

// ConnConfig returns the settings for connecting to a database as the superuser, with the same credentials that Citus
// uses between nodes.
func (d *Dialer) ConnConfig(addr plan.Addr, database string) (*pgx.ConnConfig, error) {
	ci, how := pgformat.Conninfo{"sslmode": "prefer"}, d.Security()
	if how.UsesCertificates() {
		ci = d.cfg.TLS.ClientConninfo(d.cfg.TLS.Superuser)
	}
	ci["host"], ci["port"] = addr.Host, strconv.Itoa(addr.Port)
	var cfg *pgx.ConnConfig
	err := d.cfg.Files(func() (err error) { // ParseConfig reads the certificate files.
		cfg, err = pgxutil.ParseConfig(ci)
		return err
	})
	if err != nil {
		return nil, err
	}
	if how.UsesCertificates() && d.editTLS != nil {
		d.editTLS(cfg.TLSConfig)
	}
	cfg.User = d.cfg.User
	cfg.Password = ""
	cfg.Database = database
	cfg.ConnectTimeout = d.Scale(ConnectTimeout)
	if how.AllowsPasswords() {
		cfg.Password = d.cfg.Password()
	}
	cfg.RequireAuth, cfg.MaxProtocolMessageBodyLen = pgformat.NoCleartext, pgformat.MaxMessageSize
	cfg.DialFunc = (&net.Dialer{Timeout: d.Scale(ConnectTimeout), Control: setTCPUserTimeout}).DialContext
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec // ALTER EXTENSION may change the type of a cached result.
	return cfg, nil
}
