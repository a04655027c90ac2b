package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/proxy/access"
)

// setPolicy changes the agents' answer, and lets the answers that the proxy has cached expire.
func (s *source) setPolicy(policy access.Policy, err error) {
	s.mu.Lock()
	s.policy, s.policyErr = policy, err
	s.mu.Unlock()
	cache := s.proxy.listeners[0].policies
	cache.mu.Lock()
	defer cache.mu.Unlock()
	for _, entry := range cache.servers {
		for entry.isFetching {
			fetched := entry.fetched
			cache.mu.Unlock()
			<-fetched
			cache.mu.Lock()
		}
		entry.began = time.Time{}
	}
}

// precedeRules tells the proxy of a line before the lab's own rules. It matches none of the proxy's own connections.
func (l *moveLab) precedeRules(first string) {
	var lines []fsm.AuthLine
	for line := range strings.Lines(first + "\n" + labAccessRules) {
		lines = append(lines, fsm.ParseAuthLine(strings.TrimSpace(line)))
	}
	l.setPolicy(access.Policy{Rules: access.Server{}.BuildRules(l.t.Context(), lines)}, nil)
}

const otherClient = "127.0.0.9"

func (l *moveLab) connectFromOtherClient(options string) (*pgconn.PgConn, error) {
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("host=127.0.0.1 port=%d user=app password=secret dbname=postgres %s",
		l.proxy.listeners[0].tcp.Addr().(*net.TCPAddr).Port, options))
	l.must(err)
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(otherClient)}}).DialContext
	conn, err := pgconn.ConnectConfig(l.t.Context(), cfg)
	if err == nil {
		l.t.Cleanup(func() { conn.Conn().Close() })
	}
	return conn, err
}

func TestRulesApplyToTheAddressOfTheClient(t *testing.T) {
	l := startMoveLab(t, "")
	const rejected = `pg_hba.conf rejects connection for host "` + otherClient + `", user "app", database "postgres"`
	const unenforceable = "the proxy cannot enforce"
	certificates := l.certificates.Load()
	for _, c := range []struct{ selector, options, inMove, inPass string }{
		{"host all all", "sslmode=disable", rejected, rejected},
		{"host all all", "sslmode=prefer", rejected, rejected},
		{"hostssl all app", "sslmode=require", rejected, "server refused TLS"},
		{"hostssl all app", "sslmode=require sslnegotiation=direct", rejected, "failed to write startup message"},
		{"hostssl all app", "sslmode=disable", "", ""},
		{"hostnossl all app", "sslmode=require", "", ""},
		{"host all bob", "sslmode=require", "", "server refused TLS"},
		{"host replication all", "sslmode=disable replication=Yes", rejected, rejected},
		{"host postgres all", "sslmode=disable replication=f", rejected, rejected},
		{"host postgres all", "sslmode=disable replication=database", rejected, rejected},
	} {
		l.precedeRules(c.selector + " " + otherClient + "/32 reject")
		for _, mode := range []*Certificates{certificates, nil} {
			l.certificates.Store(mode)
			want := c.inMove
			if mode == nil {
				want = c.inPass
			}
			if _, err := l.connectFromOtherClient(c.options); want == "" {
				require.NoError(t, err, c)
			} else {
				require.ErrorContains(t, err, want, c)
			}
			l.connect("")
		}
	}
	require.Contains(t, l.readProxyLog(), unenforceable)
}

func TestSessionDoesNotMoveToAServerThatRejectsItsClient(t *testing.T) {
	l := startMoveLab(t, "")
	other := l.connect("")
	conn, err := l.connectFromOtherClient("sslmode=require")
	require.NoError(t, err)
	l.park()
	l.precedeRules("host all all " + otherClient + "/32 reject")
	l.switchOver()
	l.expect("the rejected client", l.query(conn, "SELECT 1"), notMoved)
	l.expect("another client", l.query(other, "SELECT 1"), "1")
}

func TestTLSPassesThroughToAServerThatRestrictsIt(t *testing.T) {
	l := startMoveLab(t, "")
	l.setPolicy(access.Policy{RestrictsTLS: true}, nil)
	l.server.Eventually("a client can connect", func(context.Context) bool {
		_, err := l.tryConnect("")
		return err == nil
	})
	require.Equal(t, 1, l.park().Unlisted)
	require.Equal(t, RestrictedTLSReason, l.proxy.Stats()[0].PassThroughReason)
}

func TestProxyEnforcesTheServersCurves(t *testing.T) {
	l := startMoveLab(t, "")
	earlier := l.connect("")
	l.setPolicy(access.Policy{Curves: []tls.CurveID{tls.CurveP521}}, nil)
	var conn *pgconn.PgConn
	l.server.Eventually("a client gets the server's curve", func(context.Context) bool {
		var err error
		conn, err = l.tryConnect("")
		if err != nil {
			return false
		}
		if conn.Conn().(*tls.Conn).ConnectionState().CurveID == tls.CurveP521 {
			return true
		}
		l.must(conn.Close(t.Context()))
		return false
	})
	l.park()
	l.switchOver()
	l.expect("a session with that curve", l.query(conn, "SELECT 1"), "1")
	l.expect("a session with another curve", l.query(earlier, "SELECT 1"), notMoved)
}

func TestOnlyAServerWithKnownRulesGetsClients(t *testing.T) {
	src, a := newSource(), newBackend(t, "a")
	p := start(t, src, Listener{Kind: Primary, WaitLimit: time.Second})
	errAgentDown := errors.New("the agent is down")
	src.setPolicy(access.Policy{}, errAgentDown)
	src.set(Primary, a.target(1))
	require.Equal(t, stateCannotConnectNow, dial(t, p, 0).session())
	src.setPolicy(access.Policy{}, nil)
	require.Equal(t, "a", dial(t, p, 0).session())
	src.setPolicy(access.Policy{}, errAgentDown)
	require.Equal(t, "a", dial(t, p, 0).session(), "with the last known rules")
}
