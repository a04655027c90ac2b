package host_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/transport/pki"
)

func TestCredentials(t *testing.T) {
	n := pgtest.NewNode(t)
	var paths []string
	for _, e := range []fsm.Epoch{{Inc: 1, N: 9}, {Inc: 1, N: 10}, {Inc: 2, N: 1}} {
		p, err := n.Credentials.WriteCredential(e, pgformat.Passwords)
		n.Must(err)
		paths = append(paths, p)
	}
	st, err := os.Stat(paths[0])
	n.Must(err)
	if uid := osuser.Owner(st); st.Mode().Perm() != 0o600 || uid != n.Host.Account.UID {
		t.Fatalf("mode %v, uid %d", st.Mode(), uid)
	}
	n.Must(n.Credentials.DropCredentialsBelow(fsm.Epoch{Inc: 1, N: 10}))
	got := []bool{pgtest.Exists(paths[0]), pgtest.Exists(paths[1]), pgtest.Exists(paths[2])}
	if !slices.Equal(got, []bool{false, true, true}) {
		t.Fatalf("the credential files that exist: %v", got)
	}
}

// installCertificates issues all certificates of a node from the CA, and installs them.
func installCertificates(n *pgtest.Node, ca *pki.CA, revoked ...string) {
	n.T.Helper()
	id := string(n.ID)
	f := host.TLSFiles{CA: ca.CertPEM()}
	issue := func(c pki.PostgresCert) (cert, key []byte) { return pgtest.IssueCertificate(n.T, ca, c, time.Now()) }
	f.ServerCert, f.ServerKey = issue(pki.PostgresCert{NodeID: id, Hosts: []string{n.Host.Address}})
	f.SuperuserCert, f.SuperuserKey = issue(pki.PostgresCert{NodeID: id, Role: n.Host.Superuser})
	f.ReplicationCert, f.ReplicationKey = issue(pki.PostgresCert{NodeID: id, Role: n.Host.ReplicationUser})
	var err error
	f.CRL, err = ca.RevokePostgres(revoked, time.Now())
	n.Must(err)
	changed, err := n.Credentials.InstallTLS(f)
	require.NoError(n.T, err, "install certificates")
	require.True(n.T, changed, "install certificates")
}

func membersOnlyConfig(security pgformat.Security) settings.Desired {
	return settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Security: security}
}

// startCertificatePair starts a primary and a standby that authenticate each other with certificates only.
func startCertificatePair(t *testing.T, ca *pki.CA) (p, s *pgtest.Node) {
	t.Helper()
	withTLS := func(c *host.Config) { c.TLS = true }
	p = pgtest.NewNode(t, withTLS)
	installCertificates(p, ca)
	_, err := p.Initializer.InitDB(p.Ctx())
	p.Must(err)
	p.Start()
	p.Apply(membersOnlyConfig(pgformat.Required))
	p.Promote()
	p.Must(p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)}))
	p.Must(p.Roles.Ensure(p.Ctx()))
	s = pgtest.NewNode(t, withTLS)
	installCertificates(s, ca)
	_, err = p.Slots.EnsureMembers(p.Ctx(), []string{pgformat.SlotName(s.Member())})
	p.Must(err)
	up := secureUpstream(p, s, pgformat.Required)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
	streamFrom(s, up, pgformat.Required)
	return p, s
}

func secureUpstream(n *pgtest.Node, s *pgtest.Node, security pgformat.Security) host.Upstream {
	s.T.Helper()
	pass, err := s.Credentials.WriteCredential(pgtest.Epoch(1), security)
	s.Must(err)
	return host.Upstream{
		Host: n.Host.Address, Port: n.Host.Port, AppName: pgformat.AppName(s.Member(), pgtest.Epoch(1)),
		Slot: pgformat.SlotName(s.Member()), PassFile: pass, Epoch: pgtest.Epoch(1), Security: security,
	}
}

func streamFrom(n *pgtest.Node, up host.Upstream, security pgformat.Security) {
	n.T.Helper()
	c := membersOnlyConfig(security)
	c.Upstream = &up
	if n.Cmd == nil {
		_, err := n.Applier.Apply(c)
		n.Must(err)
		n.Start()
	} else {
		n.Apply(c)
	}
	n.Eventually("streams", pgtest.IsStreaming)
}

// walsenderIdentity returns whether the client of the only walsender uses TLS, and the name in its certificate.
func walsenderIdentity(n *pgtest.Node) string {
	n.T.Helper()
	n.Eventually("has a sender", func(o pgmanager.Observation) bool { return len(o.Senders) == 1 })
	return pgtest.Value[string](n, `SELECT s.ssl || ' ' || coalesce(s.client_dn, '')
		FROM pg_stat_ssl s JOIN pg_stat_replication r USING (pid)`)
}

func TestReplicationWithCertificates(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := startCertificatePair(t, ca)
	if got := walsenderIdentity(p); got != "true /CN=repl" {
		t.Errorf("the standby authenticated as %q", got)
	}
	files, _ := filepath.Glob(filepath.Join(s.Host.PassDir(), "*"))
	for _, f := range files {
		b, err := os.ReadFile(f)
		require.NoError(t, err, f)
		require.NotContains(t, string(b), "r:pl", f)
		require.NotContains(t, string(b), s.Host.SuperuserPassword, f)
		st, err := os.Stat(f)
		require.NoError(t, err, f)
		require.EqualValues(t, 0o600, st.Mode().Perm(), f)
	}
	src, err := rebuild.InspectSource(s.Ctx(), s.Sessions, secureUpstream(p, s, pgformat.Required))
	require.NoError(t, err, "inspecting the primary as superuser")
	require.EqualValues(t, 2, src.Timeline, src)

	t.Run("renewed while it streams", func(t *testing.T) {
		serverCertificate := func() string {
			c, err := p.Sessions.ConnectTo(p.Ctx(), secureUpstream(p, s, pgformat.Required))
			require.NoError(t, err)
			defer pgxutil.Close(c)
			return string(c.PgConn().Conn().(*tls.Conn).ConnectionState().PeerCertificates[0].Raw)
		}
		before, pid := serverCertificate(), pgtest.Value[int](p, "SELECT pid FROM pg_stat_replication")
		installCertificates(p, ca)
		p.Must(p.Applier.Reload(p.Ctx()))
		installCertificates(s, ca)
		if serverCertificate() == before {
			t.Error("the server still presents its old certificate")
		}
		if now := pgtest.Value[int](p, "SELECT pid FROM pg_stat_replication"); now != pid {
			t.Errorf("replication was interrupted: walsender %d, then %d", pid, now)
		}
		s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx())) // The next walreceiver reads the new files.
		p.Eventually("has a new sender", func(o pgmanager.Observation) bool {
			return len(o.Senders) == 1 && o.Senders[0].PID != pid
		})
		if got := walsenderIdentity(p); got != "true /CN=repl" {
			t.Errorf("the standby reconnected as %q", got)
		}
	})

	t.Run("a higher epoch removes the certificate", func(t *testing.T) {
		s.Must(s.State.Promise(pgtest.Epoch(2)))
		s.Must(s.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
		installCertificates(s, ca) // A renewal must not restore the removed certificate.
		p.ExpectCannotReconnect(s)
	})
}

// TestSwitchBetweenPasswordsAndCertificates switches a primary and its standby from certificates to passwords and back.
// It checks that the standby can log in while either node is one step ahead of the other. The exception is a login that
// requires channel binding: it must fail rather than send its password without TLS.
func TestSwitchBetweenPasswordsAndCertificates(t *testing.T) {
	full.Only(t)
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := startCertificatePair(t, ca)
	// In each row the two nodes are at most one step apart.
	for _, step := range []struct{ primary, standby pgformat.Security }{
		{pgformat.Both, pgformat.Required},
		{pgformat.Both, pgformat.Both},
		{pgformat.Both, pgformat.Passwords},
		{pgformat.Passwords, pgformat.Passwords},
		{pgformat.Passwords, pgformat.Both},
		{pgformat.Both, pgformat.Both},
		{pgformat.Required, pgformat.Both},
		{pgformat.Required, pgformat.Required},
	} {
		t.Run(string(step.primary)+" and "+string(step.standby), func(t *testing.T) {
			p.T, s.T = t, t
			p.Apply(membersOnlyConfig(step.primary))
			_, err := rebuild.InspectSource(s.Ctx(), s.Sessions, secureUpstream(p, s, step.standby))
			if step.primary == pgformat.Both && step.standby == pgformat.Passwords {
				require.ErrorContains(t, err, "channel binding")
				return
			}
			require.NoError(t, err)
			streamFrom(s, secureUpstream(p, s, step.standby), step.standby)
			s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx())) // The next walreceiver uses the current settings.
			s.Eventually("streams", pgtest.IsStreaming)
			want := "CN=repl"
			if step.standby == pgformat.Passwords ||
				step.primary == pgformat.Passwords && step.standby != pgformat.Both {
				want = ""
			}
			if got := walsenderIdentity(p); !strings.Contains(got, want) {
				t.Errorf("the standby authenticated as %q", got)
			}
		})
	}
}

// TestPostgresRefusesUnauthenticatedClients checks that the server refuses every login as superuser without a member's
// valid certificate.
func TestPostgresRefusesUnauthenticatedClients(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := startCertificatePair(t, ca)
	removedID := "0ccccccc-0000-4000-8000-00000000000f"
	installCertificates(p, ca, removedID)
	p.Must(p.Applier.Reload(p.Ctx()))
	foreign, other := pgtest.NewCA(t, pgtest.ClusterID), pgtest.NewCA(t, "0aaaaaaa-0000-4000-8000-000000000002")
	super := pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.Superuser}
	node := pki.PostgresCert{NodeID: removedID, Role: p.Host.Superuser}
	type pair struct{ cert, key []byte }
	issue := func(ca *pki.CA, c pki.PostgresCert, now time.Time) pair {
		cert, key := pgtest.IssueCertificate(t, ca, c, now)
		return pair{cert, key}
	}
	long := 400 * 24 * time.Hour
	for _, tc := range []struct {
		name string
		user string
		show pair
		tls  bool
		ok   bool
	}{
		{"a member", p.Host.Superuser, issue(ca, super, time.Now()), true, true},
		{"no certificate", p.Host.Superuser, pair{}, true, false},
		{"no TLS, the right password", p.Host.Superuser, pair{}, false, false},
		{"a foreign CA of the same name", p.Host.Superuser, issue(foreign, super, time.Now()), true, false},
		{"a certificate of another cluster", p.Host.Superuser, issue(other, super, time.Now()), true, false},
		{"expired", p.Host.Superuser, issue(ca, super, time.Now().Add(-long)), true, false},
		{"not valid yet", p.Host.Superuser, issue(ca, super, time.Now().Add(long)), true, false},
		{"a removed node", p.Host.Superuser, issue(ca, node, time.Now()), true, false},
		{
			"the replication certificate",
			p.Host.Superuser,
			issue(ca, pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.ReplicationUser}, time.Now()), true, false,
		},
		{
			"a server's certificate",
			p.Host.Superuser, issue(ca, pki.PostgresCert{NodeID: string(s.ID)}, time.Now()), true, false,
		},
		{"another role", "app", issue(ca, super, time.Now()), true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := tryLogin(p, tc.user, tc.show.cert, tc.show.key, ca, tc.tls)
			if (err == nil) != tc.ok {
				t.Fatalf("admitted: %v (%v)", err == nil, err)
			}
		})
	}
	t.Run("malformed packets and idle connections", func(t *testing.T) { checkSurvivesBadClients(t, p, s, ca) })

	// A server that is open to all clients still admits Matriarch's two roles only from the members' addresses.
	p.SQL("CREATE ROLE client LOGIN PASSWORD " + pgformat.QuoteLiteral(p.Host.SuperuserPassword))
	open := membersOnlyConfig(pgformat.Required)
	open.Phase, open.Nodes = pgformat.Open, []string{"10.255.255.1"} // The test's address is not a member's.
	p.Apply(open)
	for _, useTLS := range []bool{true, false} {
		require.NoError(t, tryLogin(p, "client", nil, nil, ca, useTLS), "a client, TLS %v", useTLS)
		for _, role := range []string{p.Host.Superuser, p.Host.ReplicationUser} {
			why := "pg_hba.conf rejects"
			if role == p.Host.Superuser && useTLS {
				why = "valid client certificate"
			}
			require.ErrorContains(t, tryLogin(p, role, nil, nil, ca, useTLS), why, "%s with its password, TLS %v", role,
				useTLS)
		}
	}
}

// TestClosedByDefault checks that a client that is not a member needs TLS, and can log in as superuser only if an
// access rule names that role.
func TestClosedByDefault(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, _ := startCertificatePair(t, ca)
	p.SQL("CREATE ROLE client LOGIN PASSWORD " + pgformat.QuoteLiteral(p.Host.SuperuserPassword))
	for _, tc := range []struct {
		name          string
		lines         []string
		role          string
		plain, secure string // part of the expected error, or empty if the login succeeds
	}{
		{"a client", nil, "client", "no encryption", ""},
		{"a client with a line", []string{"host all all 127.0.0.0/8 scram-sha-256"}, "client", "", ""},
		{"the superuser", nil, p.Host.Superuser, "pg_hba.conf rejects", "valid client certificate"},
		{
			"the superuser, a line for all",
			[]string{"host all all 127.0.0.0/8 scram-sha-256"},
			p.Host.Superuser, "pg_hba.conf rejects",
			"valid client certificate",
		},
		{
			"the superuser, a line for it",
			[]string{"hostssl all " + p.Host.Superuser + " 127.0.0.0/8 scram-sha-256"},
			p.Host.Superuser,
			"pg_hba.conf rejects", "",
		},
		{
			"the replication user, a line for all",
			[]string{"host all all 127.0.0.0/8 scram-sha-256"},
			p.Host.ReplicationUser, "pg_hba.conf rejects",
			"pg_hba.conf rejects",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			open := membersOnlyConfig(pgformat.Required)
			open.Phase, open.Nodes = pgformat.Open, []string{"10.255.255.1"} // The test's address is not a member's.
			open.Cluster = settings.ClusterParameters{HBA: tc.lines, ClosedByDefault: true}
			p.Apply(open)
			for useTLS, why := range map[bool]string{false: tc.plain, true: tc.secure} {
				err := tryLogin(p, tc.role, nil, nil, ca, useTLS)
				if (err == nil) != (why == "") || err != nil && !strings.Contains(err.Error(), why) {
					t.Errorf("TLS %v: %v; want %q", useTLS, err, why)
				}
			}
		})
	}
}

// checkSurvivesBadClients checks that a malformed packet closes only its own connection, and that idle unauthenticated
// connections do not lock out a member.
func checkSurvivesBadClients(t *testing.T, p, s *pgtest.Node, ca *pki.CA) {
	addr := net.JoinHostPort(p.Host.Address, strconv.Itoa(p.Host.Port))
	dial := func(payload string) net.Conn {
		c, err := net.Dial("tcp", addr)
		p.Must(err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = c.Write([]byte(payload))
		p.Must(err)
		return c
	}
	for name, payload := range map[string]string{
		"random bytes":        "\x00\xff\x17\x03\x03\x80\x81\xfe" + strings.Repeat("\xa5", 64),
		"HTTP":                "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"an oversized packet": "\x7f\xff\xff\xff\x00\x03\x00\x00" + strings.Repeat("x", 20_000),
		"TLS without asking":  "\x16\x03\x01\x00\x05hello",
	} {
		c := dial(payload)
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: the connection was not closed", name)
		}
	}
	for range 10 {
		dial("")
		dial("\x00\x00\x00\x40\x00\x03") // half a packet
	}
	member := pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.Superuser}
	cert, key := pgtest.IssueCertificate(t, ca, member, time.Now())
	if err := tryLogin(p, p.Host.Superuser, cert, key, ca, true); err != nil {
		t.Errorf("a member cannot log in while idle connections are open: %v", err)
	}
	timeout := pgtest.Value[int](p, "SELECT setting::int FROM pg_settings WHERE name = 'authentication_timeout'")
	if timeout < 1 || timeout > 60 {
		t.Errorf("authentication_timeout is %d s", timeout)
	}
}

// tryLogin tries to log in with the given certificate, if any, and always with the correct password.
func tryLogin(n *pgtest.Node, user string, cert, key []byte, trust *pki.CA, useTLS bool) error {
	n.T.Helper()
	cfg, err := pgx.ParseConfig("sslmode=disable dbname=postgres")
	n.Must(err)
	cfg.Host, cfg.Port, cfg.User, cfg.Password = n.Host.Address, uint16(n.Host.Port), user, n.Host.SuperuserPassword
	if user == n.Host.ReplicationUser {
		cfg.Password = n.Host.ReplicationPassword
	}
	if useTLS {
		block, _ := pem.Decode(trust.CertPEM())
		ca, err := x509.ParseCertificate(block.Bytes)
		n.Must(err)
		roots := x509.NewCertPool()
		roots.AddCert(ca)
		cfg.TLSConfig = &tls.Config{RootCAs: roots, ServerName: n.Host.Address, MinVersion: tls.VersionTLS12}
		if cert != nil {
			p, err := tls.X509KeyPair(cert, key)
			n.Must(err)
			// Present the certificate even if the server does not list its CA, as an attacker would.
			cfg.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return &p, nil
			}
		}
	}
	ctx, cancel := context.WithTimeout(n.T.Context(), pgtest.Timeout)
	defer cancel()
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		pgxutil.Close(c)
	}
	require.NotErrorIs(n.T, err, context.DeadlineExceeded, "no answer")
	return err
}

func TestDroppedCredentialKeepsTheReceiverOut(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Must(s.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
	p.ExpectCannotReconnect(s) // primary_conninfo still names the old credential
	s.Follow(p, pgtest.Epoch(2))
}

func TestServersAreCheckedAgainstTheInstalledLists(t *testing.T) {
	c := host.Config{TLS: true, ForeignCA: true, ForeignCRL: true}
	require.Equal(t, c.TLSFilePaths().CRLFile, c.SuperuserTLSOptions()["sslcrl"])
}
