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

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/soak"
	"matriarch/transport/pki"
)

func TestCredentials(t *testing.T) {
	n := pgtest.NewNode(t)
	var paths []string
	for _, e := range []fsm.Epoch{{Inc: 1, N: 9}, {Inc: 1, N: 10}, {Inc: 2, N: 1}} {
		p, err := n.Credentials.WriteCredential(e, pgconf.Passwords)
		n.Must(err)
		paths = append(paths, p)
	}
	st, err := os.Stat(paths[0])
	n.Must(err)
	if uid := account.Owner(st); st.Mode().Perm() != 0o600 || uid != n.Host.Account.UID {
		t.Fatalf("mode %v, uid %d", st.Mode(), uid)
	}
	n.Must(n.Credentials.DropCredentialsBelow(fsm.Epoch{Inc: 1, N: 10}))
	got := []bool{pgtest.Exists(paths[0]), pgtest.Exists(paths[1]), pgtest.Exists(paths[2])}
	if !slices.Equal(got, []bool{false, true, true}) {
		t.Fatalf("left: %v", got)
	}
}

// install gives a node all certificates of a CA.
func install(n *pgtest.Node, ca *pki.CA, revoked ...string) {
	n.T.Helper()
	id := string(n.ID)
	f := host.TLSFiles{CA: ca.CertPEM()}
	f.ServerCert, f.ServerKey = pgtest.IssueCertificate(n.T, ca, pki.PostgresCert{NodeID: id, Hosts: []string{n.Host.Address}}, time.Now())
	f.SuperuserCert, f.SuperuserKey = pgtest.IssueCertificate(n.T, ca, pki.PostgresCert{NodeID: id, Role: n.Host.Superuser}, time.Now())
	f.ReplicationCert, f.ReplicationKey = pgtest.IssueCertificate(n.T, ca, pki.PostgresCert{NodeID: id, Role: n.Host.ReplicationUser}, time.Now())
	var err error
	f.CRL, err = ca.RevokePostgres(revoked, time.Now())
	n.Must(err)
	changed, err := n.Credentials.InstallTLS(f)
	if err != nil || !changed {
		n.T.Fatalf("install certificates: changed %v: %v", changed, err)
	}
}

func members(how pgconf.Security) settings.Desired {
	return settings.Desired{Phase: pgconf.Members, Nodes: pgtest.Everyone, Security: how}
}

// secured makes a primary and its standby that know certificates only.
func secured(t *testing.T, ca *pki.CA) (p, s *pgtest.Node) {
	t.Helper()
	withTLS := func(c *host.Config) { c.TLS = true }
	p = pgtest.NewNode(t, withTLS)
	install(p, ca)
	_, err := p.Initializer.InitDB(p.Ctx())
	p.Must(err)
	p.Start()
	p.Apply(members(pgconf.Required))
	p.Promote()
	p.Must(p.State.SetLineage(map[fsm.Timeline]fsm.Epoch{2: pgtest.Epoch(1)}))
	p.Must(p.Roles.Ensure(p.Ctx()))
	s = pgtest.NewNode(t, withTLS)
	install(s, ca)
	_, err = p.Slots.EnsureMembers(p.Ctx(), []string{pgconf.SlotName(s.ID)})
	p.Must(err)
	up := secureUpstream(p, s, pgconf.Required)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: up}, false, nil))
	streamFrom(s, up, pgconf.Required)
	return p, s
}

func secureUpstream(n *pgtest.Node, s *pgtest.Node, how pgconf.Security) host.Upstream {
	s.T.Helper()
	pass, err := s.Credentials.WriteCredential(pgtest.Epoch(1), how)
	s.Must(err)
	return host.Upstream{Host: n.Host.Address, Port: n.Host.Port, AppName: pgconf.AppName(s.ID, pgtest.Epoch(1)), Slot: pgconf.SlotName(s.ID), PassFile: pass, Epoch: pgtest.Epoch(1), Security: how}
}

func streamFrom(n *pgtest.Node, up host.Upstream, how pgconf.Security) {
	n.T.Helper()
	c := members(how)
	c.Upstream = &up
	if n.Cmd == nil {
		_, err := n.Applier.Apply(c)
		n.Must(err)
		n.Start()
	} else {
		n.Apply(c)
	}
	n.Eventually("streams", func(o pgmanager.Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
}

// sender is how the one walsender's client proved itself.
func sender(n *pgtest.Node) string {
	n.T.Helper()
	n.Eventually("has a sender", func(o pgmanager.Observation) bool { return len(o.Senders) == 1 })
	return pgtest.Value[string](n, `SELECT s.ssl || ' ' || coalesce(s.client_dn, '') FROM pg_stat_ssl s JOIN pg_stat_replication r USING (pid)`)
}

func TestLinksByCertificate(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := secured(t, ca)
	if got := sender(p); got != "true /CN=repl" {
		t.Errorf("the standby came as %q", got)
	}
	files, _ := filepath.Glob(filepath.Join(s.Host.PassDir(), "*"))
	for _, f := range files {
		if b, err := os.ReadFile(f); err != nil || strings.Contains(string(b), "r:pl") || strings.Contains(string(b), s.Host.SuperuserPassword) {
			t.Errorf("%s holds a password (%v)", f, err)
		}
		if st, err := os.Stat(f); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v", f, st.Mode())
		}
	}
	if src, err := rebuild.InspectSource(s.Ctx(), s.Sessions, secureUpstream(p, s, pgconf.Required)); err != nil || src.Timeline != 2 {
		t.Errorf("asked as superuser: %+v, %v", src, err)
	}

	t.Run("renewed while it streams", func(t *testing.T) {
		shown := func() string {
			c, err := p.Sessions.ConnectTo(p.Ctx(), secureUpstream(p, s, pgconf.Required))
			if err != nil {
				t.Fatal(err)
			}
			defer pgsql.Close(c)
			return string(c.PgConn().Conn().(*tls.Conn).ConnectionState().PeerCertificates[0].Raw)
		}
		before, pid := shown(), pgtest.Value[int](p, "SELECT pid FROM pg_stat_replication")
		install(p, ca)
		p.Must(p.Applier.Reload(p.Ctx()))
		install(s, ca)
		if shown() == before {
			t.Error("the server shows its old certificate")
		}
		if now := pgtest.Value[int](p, "SELECT pid FROM pg_stat_replication"); now != pid {
			t.Errorf("the stream was cut: sender %d, then %d", pid, now)
		}
		s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx())) // the next one reads the new files
		p.Eventually("has a new sender", func(o pgmanager.Observation) bool { return len(o.Senders) == 1 && o.Senders[0].PID != pid })
		if got := sender(p); got != "true /CN=repl" {
			t.Errorf("the standby came back as %q", got)
		}
	})

	t.Run("a promise takes the certificate away", func(t *testing.T) {
		s.Must(s.State.Promise(pgtest.Epoch(2)))
		s.Must(s.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
		install(s, ca) // a renewal must not bring it back
		p.KeepsOut(s)
	})
}

// TestLinksMove takes a pair from passwords to certificates and back: who is a step ahead locks nobody out.
func TestLinksMove(t *testing.T) {
	soak.Only(t)
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := secured(t, ca)
	// Each row leaves the two one step apart, the primary ahead or behind.
	for _, step := range []struct{ primary, standby pgconf.Security }{
		{pgconf.Both, pgconf.Required},
		{pgconf.Both, pgconf.Both},
		{pgconf.Both, pgconf.Passwords},
		{pgconf.Passwords, pgconf.Passwords},
		{pgconf.Passwords, pgconf.Both},
		{pgconf.Both, pgconf.Both},
		{pgconf.Required, pgconf.Both},
		{pgconf.Required, pgconf.Required},
	} {
		t.Run(string(step.primary)+" and "+string(step.standby), func(t *testing.T) {
			p.T, s.T = t, t
			p.Apply(members(step.primary))
			streamFrom(s, secureUpstream(p, s, step.standby), step.standby)
			s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx())) // a new one, by the settings as they are now
			s.Eventually("streams", func(o pgmanager.Observation) bool { return o.Receiver != nil && o.Receiver.Status == "streaming" })
			if _, err := rebuild.InspectSource(s.Ctx(), s.Sessions, secureUpstream(p, s, step.standby)); err != nil {
				t.Error(err)
			}
			want := "CN=repl"
			if step.standby == pgconf.Passwords || step.primary == pgconf.Passwords && step.standby != pgconf.Both {
				want = ""
			}
			if got := sender(p); !strings.Contains(got, want) {
				t.Errorf("the standby came as %q", got)
			}
		})
	}
}

// TestPostgresRefusesStrangers knocks at a server's port in every way but the right one.
func TestPostgresRefusesStrangers(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, s := secured(t, ca)
	gone := "0ccccccc-0000-4000-8000-00000000000f"
	install(p, ca, gone)
	p.Must(p.Applier.Reload(p.Ctx()))
	foreign, other := pgtest.NewCA(t, pgtest.ClusterID), pgtest.NewCA(t, "0aaaaaaa-0000-4000-8000-000000000002")
	super := pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.Superuser}
	node := pki.PostgresCert{NodeID: gone, Role: p.Host.Superuser}
	type pair struct{ cert, key []byte }
	of := func(ca *pki.CA, c pki.PostgresCert, now time.Time) pair {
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
		{"a member", p.Host.Superuser, of(ca, super, time.Now()), true, true},
		{"no certificate", p.Host.Superuser, pair{}, true, false},
		{"no TLS, the right password", p.Host.Superuser, pair{}, false, false},
		{"a foreign CA of the same name", p.Host.Superuser, of(foreign, super, time.Now()), true, false},
		{"another cluster's", p.Host.Superuser, of(other, super, time.Now()), true, false},
		{"expired", p.Host.Superuser, of(ca, super, time.Now().Add(-long)), true, false},
		{"not valid yet", p.Host.Superuser, of(ca, super, time.Now().Add(long)), true, false},
		{"a removed node", p.Host.Superuser, of(ca, node, time.Now()), true, false},
		{"the replication certificate", p.Host.Superuser, of(ca, pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.ReplicationUser}, time.Now()), true, false},
		{"a server's certificate", p.Host.Superuser, of(ca, pki.PostgresCert{NodeID: string(s.ID)}, time.Now()), true, false},
		{"another role", "app", of(ca, super, time.Now()), true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := knock(p, tc.user, tc.show.cert, tc.show.key, ca, tc.tls)
			if (err == nil) != tc.ok {
				t.Fatalf("let in: %v (%v)", err == nil, err)
			}
		})
	}
	t.Run("noise and silence", func(t *testing.T) { outlasts(t, p, s, ca) })

	// Open to everybody, a server still lets our two roles in from where they are needed only.
	p.SQL("CREATE ROLE client LOGIN PASSWORD " + pgconf.QuoteLiteral(p.Host.SuperuserPassword))
	open := members(pgconf.Required)
	open.Phase, open.Nodes = pgconf.Open, []string{"10.255.255.1"} // others
	p.Apply(open)
	for _, useTLS := range []bool{true, false} {
		if err := knock(p, "client", nil, nil, ca, useTLS); err != nil {
			t.Errorf("a client, TLS %v: %v", useTLS, err)
		}
		for _, role := range []string{p.Host.Superuser, p.Host.ReplicationUser} {
			why := "pg_hba.conf rejects"
			if role == p.Host.Superuser && useTLS {
				why = "valid client certificate"
			}
			if err := knock(p, role, nil, nil, ca, useTLS); err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("%s with its password, TLS %v: %v", role, useTLS, err)
			}
		}
	}
}

// TestClosedByDefault: a stranger from elsewhere needs TLS, and is the superuser only by a line that names it.
func TestClosedByDefault(t *testing.T) {
	ca := pgtest.NewCA(t, pgtest.ClusterID)
	p, _ := secured(t, ca)
	p.SQL("CREATE ROLE client LOGIN PASSWORD " + pgconf.QuoteLiteral(p.Host.SuperuserPassword))
	for _, tc := range []struct {
		name          string
		lines         []string
		role          string
		plain, secure string // part of the refusal; empty: let in
	}{
		{"a client", nil, "client", "no encryption", ""},
		{"a client with a line", []string{"host all all 127.0.0.0/8 scram-sha-256"}, "client", "", ""},
		{"the superuser", nil, p.Host.Superuser, "pg_hba.conf rejects", "valid client certificate"},
		{"the superuser, a line for all", []string{"host all all 127.0.0.0/8 scram-sha-256"}, p.Host.Superuser, "pg_hba.conf rejects", "valid client certificate"},
		{"the superuser, a line for it", []string{"hostssl all " + p.Host.Superuser + " 127.0.0.0/8 scram-sha-256"}, p.Host.Superuser, "pg_hba.conf rejects", ""},
		{"the replication user, a line for all", []string{"host all all 127.0.0.0/8 scram-sha-256"}, p.Host.ReplicationUser, "pg_hba.conf rejects", "pg_hba.conf rejects"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			open := members(pgconf.Required)
			open.Phase, open.Nodes = pgconf.Open, []string{"10.255.255.1"} // others
			open.Cluster = settings.ClusterParameters{HBA: tc.lines, ClosedByDefault: true}
			p.Apply(open)
			for useTLS, why := range map[bool]string{false: tc.plain, true: tc.secure} {
				if err := knock(p, tc.role, nil, nil, ca, useTLS); (err == nil) != (why == "") || err != nil && !strings.Contains(err.Error(), why) {
					t.Errorf("TLS %v: %v; want %q", useTLS, err, why)
				}
			}
		})
	}
}

// outlasts: bytes that are no packet end their connection only, and those who say nothing keep nobody out.
func outlasts(t *testing.T, p, s *pgtest.Node, ca *pki.CA) {
	addr := net.JoinHostPort(p.Host.Address, strconv.Itoa(p.Host.Port))
	dial := func(says string) net.Conn {
		c, err := net.Dial("tcp", addr)
		p.Must(err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = c.Write([]byte(says))
		p.Must(err)
		return c
	}
	for name, says := range map[string]string{
		"random bytes":        "\x00\xff\x17\x03\x03\x80\x81\xfe" + strings.Repeat("\xa5", 64),
		"HTTP":                "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"an oversized packet": "\x7f\xff\xff\xff\x00\x03\x00\x00" + strings.Repeat("x", 20_000),
		"TLS without asking":  "\x16\x03\x01\x00\x05hello",
	} {
		c := dial(says)
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: the connection was held", name)
		}
	}
	for range 10 {
		dial("")
		dial("\x00\x00\x00\x40\x00\x03") // half a packet
	}
	cert, key := pgtest.IssueCertificate(t, ca, pki.PostgresCert{NodeID: string(s.ID), Role: p.Host.Superuser}, time.Now())
	if err := knock(p, p.Host.Superuser, cert, key, ca, true); err != nil {
		t.Errorf("a member among strangers: %v", err)
	}
	if cut := pgtest.Value[int](p, "SELECT setting::int FROM pg_settings WHERE name = 'authentication_timeout'"); cut < 1 || cut > 60 {
		t.Errorf("strangers who say nothing are cut after %d s", cut)
	}
}

// knock tries a session with a certificate, and always with the right password.
func knock(n *pgtest.Node, user string, cert, key []byte, trust *pki.CA, useTLS bool) error {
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
			// Whatever the server says whom it trusts: a stranger shows what he has.
			cfg.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &p, nil }
		}
	}
	ctx, cancel := context.WithTimeout(n.T.Context(), pgtest.Timeout)
	defer cancel()
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		pgsql.Close(c)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		n.T.Fatal("no answer")
	}
	return err
}

func TestDroppedCredentialKeepsTheReceiverOut(t *testing.T) {
	p := pgtest.Primary(t)
	s := pgtest.Clone(t, p, pgtest.Epoch(1))
	s.Must(s.Credentials.DropCredentialsBelow(pgtest.Epoch(2)))
	p.KeepsOut(s) // primary_conninfo still names the old credential
	s.Follow(p, pgtest.Epoch(2))
}
