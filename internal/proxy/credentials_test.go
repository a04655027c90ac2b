package proxy

import (
	"crypto/tls"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"
)

func TestProxyEnforcesTLSPolicyOfPostgreSQL(t *testing.T) {
	const refusal = "PostgreSQL does not accept TLS 1.2"
	l := startMoveLab(t, "")
	for _, c := range []struct {
		policy  string
		version uint16
		suites  []uint16
		want    string
	}{
		{"", tls.VersionTLS12, nil, "TLSv1.2"},
		{"", tls.VersionTLS12, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA}, "handshake failure"},
		{"ssl_ciphers = 'CHACHA20'", tls.VersionTLS12, nil, refusal},
		{"ssl_ciphers = 'HIGH'\nssl_min_protocol_version = 'TLSv1.3'", tls.VersionTLS12, nil, refusal},
		{"", tls.VersionTLS13, nil, "TLSv1.3"},
	} {
		if c.policy != "" {
			l.server.Stop(syscall.SIGINT)
			l.server.Append("postgresql.conf", c.policy)
			l.server.Start()
		}
		address := l.proxy.listeners[0].tcp.Addr().String()
		cfg, err := pgconn.ParseConfig("postgres://app:secret@" + address + "/postgres?sslmode=require")
		l.must(err)
		cfg.TLSConfig.MaxVersion, cfg.TLSConfig.CipherSuites = c.version, c.suites
		var got string
		if conn, err := pgconn.ConnectConfig(t.Context(), cfg); err != nil {
			got = err.Error()
		} else {
			got = l.query(conn, "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
			l.must(conn.Close(t.Context()))
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestSessionEndsWhenItsServerIsRevoked(t *testing.T) {
	l := startMoveLab(t, "")
	l.revoke("other")
	conn := l.connect("")
	require.Equal(t, "1", l.query(conn, "SELECT 1 FROM pg_sleep(6)"), "the revocation of another server ends nothing")
	l.revoke("a")
	require.Eventually(t, func() bool { return conn.Ping(t.Context()) != nil }, time.Minute, 100*time.Millisecond)
}
