package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/test/harness/pgserver"
	"matriarch/transport/pki"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

// moveLab is a proxy in mode move in front of one real server. A restart of that server stands for a switchover.
type moveLab struct {
	*source
	t             *testing.T
	server        *pgserver.Server
	target        Target
	proxyLog      *os.File
	certificates  atomic.Pointer[Certificates]
	caPEM         []byte
	revoke        func(nodeID string) // installs a revocation list; the server's ID is "a"
	isStopping    atomic.Bool
	agentFault    atomic.Pointer[session.Answer] // replaces every answer of the agent
	questions     atomic.Int32
	probeRequests atomic.Int32
	missesCommits atomic.Bool // The agent answers as if each commit began only after the question.
}

const labAccessRules = `hostssl all certified all trust clientcert=verify-ca
hostnossl all encrypted all reject
host all trusted all trust
host all legacy all password
host all all all scram-sha-256
host replication all all trust
`

var labLogin = pgserver.Login{User: "postgres", Password: "secret"}

// startMoveLab runs setup as the superuser. Every role has the password "secret".
func startMoveLab(t *testing.T, setup string, standbyIPs ...string) *moveLab {
	return startLabOfKind(t, Primary, setup, standbyIPs...)
}

func startLabOfKind(t *testing.T, kind Kind, setup string, standbyIPs ...string) *moveLab {
	t.Parallel()
	s := pgserver.New(t, labLogin)
	l := &moveLab{source: newSource(), t: t, server: s}
	s.Copy(func(*pgserver.Server) {})
	ca, err := pki.NewCA("test", time.Now())
	l.must(err)
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: "a", Hosts: append(standbyIPs, s.IP)}, time.Now())
	l.must(err)
	files := CertificateFiles{Cert: string(cert), Key: string(key), CAs: string(ca.CertPEM())}
	install := func() {
		certificates, err := files.Parse()
		l.must(err)
		l.certificates.Store(certificates)
	}
	install()
	l.revoke = func(nodeID string) {
		list, err := ca.RevokePostgres([]string{nodeID}, time.Now())
		l.must(err)
		files.CRLs = string(list)
		install()
	}
	l.caPEM = ca.CertPEM()
	for name, content := range map[string][]byte{
		"server.crt": cert, "server.key": key, "ca.crt": ca.CertPEM(), "pg_hba.conf": []byte(labAccessRules),
	} {
		s.Must("/usr/bin/install", "-m", "600", "/dev/null", filepath.Join(s.Data(), name))
		s.Append(name, string(content))
	}
	s.Append("postgresql.conf", "ssl = on", "ssl_ca_file = 'ca.crt'", "fsync = off", "unix_socket_directories = ''")
	s.Start()
	l.runAsSuperuser("CREATE ROLE app LOGIN PASSWORD 'secret'; GRANT ALL ON SCHEMA public TO PUBLIC;" +
		"ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;" + setup)
	l.proxyLog, err = os.Create(filepath.Join(t.TempDir(), "proxy.log"))
	l.must(err)
	l.proxy, err = New(Config{
		Source: l, MoveSource: l, Log: slog.New(slog.NewTextHandler(l.proxyLog, nil)), Listeners: []Listener{{
			Kind: kind, Addr: "127.0.0.1:0", MovesSessions: true, WaitLimit: time.Minute,
			StartupTimeout: time.Minute, ConnectTimeout: time.Minute, CustomParameters: []string{"my.listed"},
		}},
		RequestProbe: func(fsm.NodeID, string) { l.probeRequests.Add(1) },
	})
	l.must(err)
	ended := make(chan error)
	go func() { ended <- l.proxy.Run(t.Context()) }()
	t.Cleanup(func() { l.must(errors.Join(<-ended, l.proxyLog.Close())) })
	l.target = Target{Node: "a", Addr: net.JoinHostPort(s.IP, strconv.Itoa(s.Port)), Epoch: fsm.Epoch{Inc: 1, N: 1}}
	if kind == Standby {
		l.target.Epoch = fsm.Epoch{}
	}
	l.set(kind, l.target)
	return l
}

func (l *moveLab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *moveLab) readProxyLog() string {
	text, err := os.ReadFile(l.proxyLog.Name())
	l.must(err)
	return string(text)
}

func (l *moveLab) Certificates(context.Context) *Certificates   { return l.certificates.Load() }
func (l *moveLab) BroadcastCancel(context.Context, []byte) bool { return false }

func (l *moveLab) Stopping(context.Context, Target) bool { return l.isStopping.Load() }

func (l *moveLab) FetchVerifier(_ context.Context, r VerifierRequest) (login.Verifier, error) {
	v, _, _ := login.ParseVerifier(l.runAsSuperuser("SELECT rolpassword FROM pg_authid WHERE rolname = '" +
		string(r.Role) + "'"))
	return v, nil
}

func (l *moveLab) runAsSuperuser(sql string) string {
	conn := l.server.Session("postgres")
	defer conn.Close(l.t.Context())
	value := l.query(conn.PgConn(), sql)
	if strings.Contains(value, "SQLSTATE") {
		l.t.Errorf("%s: %s", sql, value)
	}
	return value
}

func (l *moveLab) tryConnect(options string) (*pgconn.PgConn, error) {
	conn, err := pgconn.Connect(l.t.Context(),
		fmt.Sprintf("host=127.0.0.1 port=%d user=app password=secret dbname=postgres sslmode=require %s",
			l.proxy.listeners[0].tcp.Addr().(*net.TCPAddr).Port, options))
	if err == nil {
		l.t.Cleanup(func() { conn.Conn().Close() })
		err = conn.Conn().SetDeadline(time.Now().Add(2 * time.Minute))
	}
	return conn, err
}

// connect opens a session through the proxy, and runs statements that must succeed.
func (l *moveLab) connect(options string, statements ...string) *pgconn.PgConn {
	l.t.Helper()
	conn, err := l.tryConnect(options)
	l.must(err)
	for _, sql := range statements {
		l.must(conn.Exec(l.t.Context(), sql).Close())
	}
	return conn
}

// query returns the first value of the last result, or the error.
func (l *moveLab) query(conn *pgconn.PgConn, sql string) string {
	results, err := conn.Exec(l.t.Context(), sql).ReadAll()
	if err != nil {
		return describeResult(&pgconn.Result{Err: err})
	}
	return describeResult(results[len(results)-1])
}

func describeResult(r *pgconn.Result) string {
	switch failure, isFromServer := errors.AsType[*pgconn.PgError](r.Err); {
	case isFromServer:
		return "SQLSTATE " + failure.Code + ": " + failure.Detail + " " + failure.Message
	case r.Err != nil:
		return "error: " + r.Err.Error()
	case len(r.Rows) == 0:
		return r.CommandTag.String()
	}
	return string(r.Rows[0][0])
}

// queryLater sends a query, and returns the channel for its result.
func (l *moveLab) queryLater(conn *pgconn.PgConn, sql string) <-chan string {
	result := make(chan string, 1)
	go func() { result <- l.query(conn, sql) }()
	return result
}

// expect compares a value exactly, and an error by its beginning.
func (l *moveLab) expect(what, got, want string) {
	l.t.Helper()
	if got != want && (!strings.HasPrefix(want, "SQLSTATE") || !strings.HasPrefix(got, want)) {
		l.t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

const notMoved = "SQLSTATE 57P01: The session could not move to the new primary: "

func (l *moveLab) hold(action HoldAction) HoldResult {
	l.t.Helper()
	result, err := l.proxy.Hold(l.t.Context(),
		HoldRequest{Action: action, Operation: l.target.Operation, Limit: time.Minute})
	l.must(err)
	return result
}

func (l *moveLab) beginOperation() {
	l.target.Operation = "after " + l.target.Epoch.String()
	l.set(Primary, l.target)
}

// park begins an operation, and holds the sessions.
func (l *moveLab) park() HoldResult {
	l.beginOperation()
	return l.hold(Park)
}

// restart restarts the server, and leaves it unlisted.
func (l *moveLab) restart(signal syscall.Signal) {
	l.stop(signal)
	l.server.Start()
	l.completeOperation()
}

func (l *moveLab) stop(signal syscall.Signal) {
	l.isStopping.Store(true)
	l.server.Stop(signal)
	l.set(Primary)
}

func (l *moveLab) completeOperation() {
	l.isStopping.Store(false)
	l.target.Epoch.N++
	l.target.PromotedBy, l.target.Operation = l.target.Operation, ""
}

// switchOver completes the operation that park has begun.
func (l *moveLab) switchOver() {
	l.restart(syscall.SIGINT)
	l.set(Primary, l.target)
}

// awaitMoves waits until each session of the last switchover has moved or ended, as the Raft leader does.
func (l *moveLab) awaitMoves() {
	l.server.Eventually("all sessions have moved or ended", func(ctx context.Context) bool {
		outcome, err := l.proxy.Hold(ctx, HoldRequest{Action: ListEnded, Operation: l.target.PromotedBy})
		return err == nil && outcome.Moving == 0
	})
}

func (l *moveLab) awaitActive(sql string) {
	l.server.Eventually(sql+" runs", func(context.Context) bool {
		return l.runAsSuperuser("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = "+
			"'"+sql+"'") == "1"
	})
}
