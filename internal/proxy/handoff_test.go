package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"matriarch/fsm"
	"matriarch/internal/proxy/session"
	"matriarch/internal/proxy/wire"
	"matriarch/test/harness/pgserver"
	"matriarch/transport/pki"
)

// RunGateway runs a verifying gateway for the proxies on 127.0.0.1 and 127.0.0.2.
var RunGateway func(ctx context.Context, listen string, port uint16, cas []string, log *slog.Logger) error

const gatewayIP = "127.0.0.3"

// gatewayLab adds a gateway and a second node's proxy to a moveLab. Its sessions begin at the first proxy.
type gatewayLab struct {
	*moveLab
	second *secondNode
}

// secondNode serves the lab's server on 127.0.0.2. From the second epoch on, it counts as that server's host.
type secondNode struct {
	*moveLab
	ownProxy        *Proxy
	ownCertificates atomic.Pointer[Certificates]
}

func (n *secondNode) Targets(k Kind) []Target {
	targets := n.moveLab.Targets(k)
	for i := range targets {
		targets[i].IsLocal = targets[i].Epoch.N > 1
	}
	return targets
}

func (n *secondNode) Certificates(ctx context.Context) *Certificates {
	if own := n.ownCertificates.Load(); own != nil {
		return own
	}
	return n.moveLab.Certificates(ctx)
}

func (l *moveLab) port() int { return l.proxy.listeners[0].tcp.Addr().(*net.TCPAddr).Port }

func startGatewayLab(t *testing.T, setup string) *gatewayLab {
	return addGateway(startMoveLab(t, setup, "localhost"))
}

func addGateway(lab *moveLab) *gatewayLab {
	l, t := &gatewayLab{moveLab: lab}, lab.t
	l.second = &secondNode{moveLab: l.moveLab}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		log := slog.New(slog.NewTextHandler(l.proxyLog, nil))
		if err := RunGateway(t.Context(), gatewayIP, uint16(l.port()), l.certificates.Load().caKeys, log); err != nil {
			t.Error(err)
		}
	})
	l.awaitLog("new connections go to a node")
	return l
}

func (l *gatewayLab) awaitLog(text string) {
	l.t.Helper()
	l.server.Eventually(text, func(context.Context) bool { return strings.Contains(l.readProxyLog(), text) })
}

func (l *gatewayLab) startSecondProxy() {
	listener := l.proxy.listeners[0].Listener
	listener.Addr = fmt.Sprint("127.0.0.2:", l.port())
	p, err := New(Config{
		Source: l.second, MoveSource: l.second, Log: slog.New(slog.DiscardHandler), Listeners: []Listener{listener},
	})
	l.must(err)
	l.second.ownProxy = p
	ended := make(chan error)
	go func() { ended <- p.Run(l.t.Context()) }()
	l.t.Cleanup(func() { l.must(<-ended) })
}

func (l *gatewayLab) connect(options string, statements ...string) *pgconn.PgConn {
	l.t.Helper()
	return l.moveLab.connect("host="+gatewayIP+" "+options, statements...)
}

// awaitSessions waits until the two proxies have these numbers of sessions.
func (l *gatewayLab) awaitSessions(first, second int) {
	l.t.Helper()
	l.server.Eventually(fmt.Sprint("the proxies' sessions are ", first, second), func(context.Context) bool {
		return len(l.proxy.ListSessions().Sessions) == first && len(l.second.ownProxy.ListSessions().Sessions) == second
	})
}

func TestSessionsLeaveAStoppingNode(t *testing.T) {
	l := startGatewayLab(t, "CREATE TABLE t (n int); CREATE ROLE trusted LOGIN; CREATE ROLE clerk; GRANT clerk TO app")
	stateful := l.connect("sslmode=disable client_encoding=LATIN1",
		"SET app.tenant = '\xe4'", "SET work_mem = '7MB'", "SET ROLE clerk")
	_, err := stateful.Prepare(t.Context(), "double", "SELECT 2 * $1::int", nil)
	require.NoError(t, err)
	trusted, direct := l.connect("user=trusted"), l.connect("sslnegotiation=direct")
	open, listening := l.connect("", "BEGIN", "INSERT INTO t VALUES (0)"), l.connect("", "LISTEN news")

	l.startSecondProxy()
	l.proxy.Drain()
	l.expect("a session that cannot move", l.awaitEnd(listening), nodeIsStopping)
	l.awaitSessions(1, 3)
	l.expect("the open transaction", l.query(open, "COMMIT"), "COMMIT")
	l.awaitSessions(0, 4)

	l.expect("the state", l.query(stateful,
		"SELECT concat_ws(' ', current_setting('app.tenant'), current_setting('work_mem'), current_user)"),
		"\xe4 7MB clerk")
	doubled := stateful.ExecPrepared(t.Context(), "double", [][]byte{[]byte("21")}, nil, nil).Read()
	l.expect("the prepared statement", describeResult(doubled), "42")
	l.expect("a login by trust", l.query(trusted, "SELECT current_user"), "trusted")
	l.expect("the committed row", l.query(direct, "SELECT count(*) FROM t"), "1")
	l.expect("the backends", l.runAsSuperuser("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"), "3")

	const longQuery = "SELECT pg_sleep(600)"
	l.agentFault.Store(new(session.IsCancellable))
	result := l.queryLater(open, longQuery)
	l.awaitActive(longQuery)
	require.NoError(t, open.CancelRequest(t.Context()))
	l.expect("a cancel request with the key of the login", <-result, "SQLSTATE 57014")
}

// TestHandoffRunsEachStatementOnce hands off a client that never waits for an answer, so that many of its bytes are on
// their way at that moment.
func TestHandoffRunsEachStatementOnce(t *testing.T) {
	l := startGatewayLab(t, "CREATE TABLE t (n int PRIMARY KEY)")
	conn := l.connect("").Conn()
	l.startSecondProxy()
	padding := strings.Repeat("x", 3000)
	sent := make(chan int, 1)
	go func() {
		n := 0
		for ; len(l.second.ownProxy.ListSessions().Sessions) == 0; n++ {
			insert := &pgproto3.Query{String: fmt.Sprintf("INSERT INTO t VALUES (%d) --%s", n, padding)}
			if wire.Write(conn, insert) != nil {
				break
			}
		}
		_ = wire.Write(conn, &pgproto3.Query{String: "SELECT"})
		sent <- n
	}()
	inserted := 0
	for {
		m, err := wire.Read(conn, 1<<10)
		require.NoError(t, err)
		require.NotEqualValues(t, 'E', m.Type(), "%v", m.AsError())
		if m.Type() == 'T' {
			break
		}
		if m.Type() == 'C' {
			inserted++
			l.proxy.Drain()
		}
	}
	require.Equal(t, <-sent, inserted)
	l.expect("the rows", l.runAsSuperuser("SELECT count(*) FROM t"), fmt.Sprint(inserted))
}

func TestSessionsFollowThePrimary(t *testing.T) {
	l := startGatewayLab(t, "")
	conn := l.connect("", "SET app.tenant = 'b'")
	l.startSecondProxy()
	l.park()
	l.switchOver()
	l.awaitSessions(0, 1)
	l.expect("the parameter", l.query(conn, "SHOW app.tenant"), "b")
}

func TestSessionFollowsThePrimaryAfterAFailedAttempt(t *testing.T) {
	l := startGatewayLab(t, "")
	conn := l.connect("")
	l.park()
	l.switchOver()
	windowEnd := time.Now().Add(followWindow).Format(time.RFC3339Nano)
	l.server.Eventually("the session has returned to the first proxy", func(context.Context) bool {
		return l.runAsSuperuser("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND backend_start > '"+
			windowEnd+"'") == "1"
	})
	l.startSecondProxy()
	l.awaitSessions(0, 1)
	l.expect("the session", l.query(conn, "SELECT 1"), "1")
}

func TestSessionsFollowThePrimaryInTurns(t *testing.T) {
	l := startGatewayLab(t, "")
	turns := l.proxy.listeners[0].followTurns
	turns.SetLimit(rate.Every(time.Hour))
	conns := []*pgconn.PgConn{l.connect(""), l.connect(""), l.connect("")}
	l.startSecondProxy()
	l.park()
	l.switchOver()
	l.server.Eventually("two sessions wait for their turns", func(context.Context) bool { return turns.Tokens() < -1 })
	l.awaitSessions(2, 1)
	for _, conn := range conns {
		l.expect("a query before or after the session's turn", l.query(conn, "SELECT 1"), "1")
	}
	l.proxy.Drain() // A stopping node does not wait for the turns.
	l.awaitSessions(0, 3)
}

func TestReaderDoesNotGoBackInTime(t *testing.T) {
	standby := pgserver.New(t, labLogin)
	l := addGateway(startLabOfKind(t, Standby, "CREATE TABLE t (n int)", "localhost", standby.IP))
	standby.CloneOf(l.server)
	onStandby := standby.Session("postgres").PgConn()
	l.query(onStandby, "SELECT pg_wal_replay_pause()")
	l.runAsSuperuser("INSERT INTO t VALUES (1)")
	reader := l.connect("")
	const count = "SELECT count(*) || ' ' || pg_is_in_recovery() FROM t"
	l.expect("the last resort", l.query(reader, count), "1 false")

	l.target.IsLastResort = true
	l.set(Standby, l.target, Target{Node: "b", Addr: buildAddress(standby)})
	standby.Eventually("the reader has logged in", func(context.Context) bool {
		return l.query(onStandby, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'") == "1"
	})
	result := l.queryLater(reader, count)
	standby.Eventually("the proxy waits for the replay", func(context.Context) bool {
		return l.query(onStandby, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND "+
			"query LIKE '%pg_last_wal_replay_lsn%'") == "1"
	})
	l.query(onStandby, "SELECT pg_wal_replay_resume()")
	l.expect("the standby", <-result, "1 true")
	for node, want := range map[fsm.NodeID]int{"a": 0, "b": 1} {
		readers, err := l.proxy.Hold(t.Context(), HoldRequest{Action: CountReaders, Candidate: node})
		require.NoError(t, err)
		require.Equal(t, want, readers.Busy, node)
	}
}

func TestCancelRequestWaitsForTheHandoff(t *testing.T) {
	l := startGatewayLab(t, "")
	l.agentFault.Store(new(session.IsCancellable))
	conn := l.connect("")
	l.proxy.Drain()
	l.awaitLog("no node can serve")
	result := l.queryLater(conn, "SELECT pg_sleep(600)")
	cancel, err := net.Dial("tcp", conn.Conn().RemoteAddr().String())
	require.NoError(t, err)
	defer cancel.Close()
	require.NoError(t, wire.Write(cancel, &pgproto3.CancelRequest{ProcessID: conn.PID(), SecretKey: conn.SecretKey()}))
	l.startSecondProxy()
	l.expect("the query", <-result, "SQLSTATE 57014")
}

func TestIdleSessionOutwaitsALock(t *testing.T) {
	l := startGatewayLab(t, "CREATE TABLE t (n int)")
	conn := l.connect("")
	_, err := conn.Prepare(t.Context(), "count", "SELECT count(*) FROM t", nil)
	require.NoError(t, err)
	l.startSecondProxy()
	holder := l.server.Session("postgres").PgConn()
	l.query(holder, "BEGIN; LOCK t")
	l.proxy.Drain()
	l.server.Eventually("the probe has given up", func(context.Context) bool {
		return len(l.proxy.listeners[0].holds.list(func(c *movableConn, _ targetKey) bool {
			return c.session.Status().Obstacle == session.LockObstacle
		})) == 1
	})
	l.query(holder, "COMMIT")
	l.awaitSessions(0, 1)
}

func TestHandoffIsRefused(t *testing.T) {
	const notMoved = "SQLSTATE 57P01: The session could not move to another node: "
	for name, c := range map[string]struct {
		change func(*gatewayLab)
		want   string
	}{
		"after a new password": {
			func(l *gatewayLab) { l.runAsSuperuser("ALTER ROLE app PASSWORD 'other'") }, "SQLSTATE 28P01",
		},
		"after a new default": {
			func(l *gatewayLab) { l.runAsSuperuser("ALTER ROLE app SET work_mem = '9MB'") },
			notMoved + "the parameters",
		},
		"after a failover": {
			func(l *gatewayLab) {
				l.target.Epoch = fsm.Epoch{Inc: 1, N: 2}
				l.set(Primary, l.target)
			},
			notMoved + "the primary has failed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := startGatewayLab(t, "")
			conn := l.connect("")
			l.proxy.Drain()
			l.server.Eventually("the gateway has the session", func(context.Context) bool {
				return len(l.proxy.ListSessions().Sessions) == 0
			})
			c.change(l)
			l.startSecondProxy()
			l.expect("the session", l.awaitEnd(conn), c.want)
		})
	}
}

func issueCertificates(t *testing.T, ca *pki.CA, trusted ...[]byte) *Certificates {
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: "b", Hosts: []string{"localhost"}}, time.Now())
	require.NoError(t, err)
	files := CertificateFiles{Cert: string(cert), Key: string(key), CAs: string(ca.CertPEM())}
	for _, other := range trusted {
		files.CAs += string(other)
	}
	certificates, err := files.Parse()
	require.NoError(t, err)
	return certificates
}

// TestGatewayTrustsOnlyTheClustersCAs lets the second node present the cluster's CA, with a certificate of another.
func TestGatewayTrustsOnlyTheClustersCAs(t *testing.T) {
	l := startGatewayLab(t, "")
	conn := l.connect("")
	next, err := pki.NewCA("test", time.Now())
	require.NoError(t, err)
	l.second.ownCertificates.Store(issueCertificates(t, next, l.caPEM))
	l.startSecondProxy()
	l.proxy.Drain()
	l.awaitLog("its certificate is not signed by the CA of --ca")
	require.Empty(t, l.second.ownProxy.ListSessions().Sessions)

	// In a rotation, the verified node first trusts the next CA.
	rotating := *l.certificates.Load()
	rotating.caKeys = l.second.ownCertificates.Load().caKeys
	l.certificates.Store(&rotating)
	l.awaitSessions(0, 1)
	l.expect("the session", l.query(conn, "SELECT 1"), "1")
	l.awaitLog("the cluster has a new CA")
}

func TestRuleForClientCertificatesSparesTheGateway(t *testing.T) {
	l := startGatewayLab(t, "")
	onlyForGateways := *l.certificates.Load()
	onlyForGateways.isOnlyForGateways = true
	l.certificates.Store(&onlyForGateways)
	l.connect("")
	l.moveLab.connect("")
	require.Equal(t, 1, l.proxy.listeners[0].balancer.countPassThroughSessions(l.target.key()))
}

func TestOnlyTheGatewayWaitsForAPrimaryThatMayBeReplaced(t *testing.T) {
	l := startGatewayLab(t, "")
	viaGateway, other := l.connect("", "BEGIN", "SET LOCAL my.value = kept"), l.moveLab.connect("")
	cutOff := l.target
	cutOff.Draining, cutOff.MayBeReplaced = true, true
	l.set(Primary, cutOff)
	eventually(t, "one session is left", func() bool { return len(l.proxy.ListSessions().Sessions) == 1 })
	l.set(Primary, l.target)
	l.expect("the gateway's session", l.query(viaGateway, "SHOW my.value"), "kept")
	l.expect("the other session", l.query(other, "SELECT 1"), "SQLSTATE 57P01")
}

func TestClientThatLeavesDuringAPauseGetsNoError(t *testing.T) {
	l := startMoveLab(t, "")
	polite, abrupt := l.connect("sslmode=disable").Conn(), l.connect("sslmode=disable").Conn()
	l.park()
	require.NoError(t, wire.Write(polite, &pgproto3.Terminate{}))
	require.NoError(t, abrupt.(*net.TCPConn).CloseWrite())
	for _, conn := range []net.Conn{polite, abrupt} {
		answer, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.Empty(t, string(answer))
	}
}
