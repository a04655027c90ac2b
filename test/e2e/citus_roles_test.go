package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
	"matriarch/transport/pki"
)

const linkPassword = "of a role"

// TestCitusConnectionsOfOrdinaryRoles runs distributed queries as ordinary roles while the Citus nodes authenticate to
// each other with certificates. Roles with a stored password must reach all groups, other roles must not, and no other
// login may become possible.
func TestCitusConnectionsOfOrdinaryRoles(t *testing.T) {
	needsCitus(t)
	needsRealCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1")
	a1 := c.Join(1, "a1")[0]
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	t.Log("Citus is", query[string](t, c1, "SELECT citus_version()"))
	c1.Exec("app",
		"CREATE ROLE linked LOGIN PASSWORD '"+linkPassword+"'", "CREATE ROLE plain LOGIN PASSWORD '"+linkPassword+"'")
	storeCitusPassword(t, c1, "linked")
	b1 := c.Join(2, "b1")[0] // This worker receives the roles with the rest of the metadata.
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	c1.Exec("app",
		"CREATE TABLE notes (id bigint, note text)", "SELECT create_distributed_table('notes', 'id', shard_count => 8)",
		"GRANT ALL ON notes TO linked, plain")
	if n := query[int](t, c1, "SELECT count(DISTINCT groupid)::int FROM pg_dist_placement WHERE groupid > 0"); n != 2 {
		t.Fatalf("shards are in %d groups", n)
	}

	c.Run("a role with a stored password", func(t *testing.T) {
		for _, via := range []*cluster.Node{c1, a1} { // A worker also connects to the other workers.
			conn, err := tryLogin(t, via, "linked", linkPassword, nil)
			if err != nil {
				t.Fatalf("log in to %s: %v", via.Name, err)
			}
			defer conn.Close(context.WithoutCancel(t.Context()))
			for _, sql := range []string{
				"INSERT INTO notes SELECT i, 'x' FROM generate_series(1, 100) i", // both groups, two-phase
				"UPDATE notes SET note = 'y'",
			} {
				if _, err := conn.Exec(t.Context(), sql); err != nil {
					t.Errorf("%s through %s: %v", sql, via.Name, err)
				}
			}
			var n int
			err = conn.QueryRow(t.Context(), "SELECT count(*) FROM notes WHERE note = 'y'").Scan(&n)
			if err != nil || n%100 != 0 || n == 0 {
				t.Errorf("%d rows through %s: %v", n, via.Name, err)
			}
			how, err := cluster.Query[string](b1, "app",
				`SELECT coalesce(string_agg(DISTINCT s.ssl || ' ' || s.client_dn, ','), '')
				FROM pg_stat_ssl s JOIN pg_stat_activity USING (pid) WHERE usename = 'linked'`)
			if err != nil || !strings.HasPrefix(how, "true /CN=") || strings.Contains(how, ",") {
				t.Errorf("the connection from %s authenticated as %q: %v", via.Name, how, err)
			}
		}
	})

	c.Run("a role without a stored password", func(t *testing.T) {
		conn, err := tryLogin(t, c1, "plain", linkPassword, nil)
		require.NoError(t, err)
		defer conn.Close(context.WithoutCancel(t.Context()))
		_, err = conn.Exec(t.Context(), "UPDATE notes SET note = 'z'")
		require.ErrorContains(t, err, "password", "the role's write to the workers was not refused")
	})

	c.Run("status --check fails while a table's owner cannot reach the workers", func(*testing.T) {
		c1.Exec("app", "ALTER TABLE notes OWNER TO plain")
		waitStatusCheck(c, a1, 1, "role plain owns table public.notes")
		c1.Exec("app", "ALTER TABLE notes OWNER TO linked")
		waitStatusCheck(c, a1, 0, "All groups accept writes")
	})

	c.Run("no other login is possible", func(t *testing.T) {
		pair := func(name string) *tls.Certificate {
			file := filepath.Join(c1.Dir, "pg", "tls", name)
			p, err := tls.LoadX509KeyPair(file+".crt", file+".key")
			require.NoError(t, err)
			return &p
		}
		for _, x := range []struct {
			name, user string
			from       *cluster.Node
			show       *tls.Certificate
			open       bool
		}{
			{"the role, from a node with its certificate", "linked", c1, pair("superuser"), false},
			{"the role, from a node without a certificate", "linked", c1, nil, false},
			{"the role, from elsewhere with the certificate", "linked", nil, pair("superuser"), false},
			{"the role, from elsewhere without", "linked", nil, nil, false},
			{"the role, with another cluster's certificate", "linked", c1, foreignCertificate(t), false},
			{"another role, from a node with its certificate", "plain", c1, pair("superuser"), false},
			{"the superuser with the certificate of replication", "postgres", c1, pair("replication"), false},
			{"the superuser from elsewhere with the certificate", "postgres", nil, pair("superuser"), true},
			{"the superuser from elsewhere without", "postgres", nil, nil, false},
		} {
			from := nonLoopbackIP()
			if x.from != nil {
				from = net.ParseIP(x.from.IP)
			}
			if from == nil { // All loopback addresses count as addresses of nodes.
				t.Run(x.name, func(t *testing.T) { t.Skip("this machine has only loopback addresses") })
				continue
			}
			conn, err := tryLogin(t, a1, x.user, "", &tlsClient{from, x.show})
			if (err == nil) != x.open {
				t.Errorf("%s: admitted %v (%v)", x.name, err == nil, err)
			}
			if err == nil {
				_ = conn.Close(context.WithoutCancel(t.Context()))
			}
		}
	})
}

// storeCitusPassword lets a role whose password is linkPassword connect between nodes.
func storeCitusPassword(t *testing.T, n *cluster.Node, role string) {
	t.Helper()
	wantExitZero(t, n.CLIWithInput(linkPassword+"\n", "citus", "set-password", role))
}

// needsRealCitus skips the test if only the stand-in is installed. The stand-in connects to other nodes only as the
// superuser.
func needsRealCitus(t *testing.T) {
	t.Helper()
	pgtest.Tools(t)
	if !hasRealCitus() {
		t.Skip("needs the real Citus extension (MATRIARCH_PG_BIN): the stand-in connects only as the superuser")
	}
}

// hasRealCitus reports whether Citus itself is installed, and not the stand-in.
func hasRealCitus() bool {
	tools, err := host.FindTools(pgtest.Bin())
	if err != nil {
		return false
	}
	share, err := exec.Command(tools.Path("pg_config"), "--sharedir").Output()
	if err != nil {
		return false
	}
	control, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(share)), "extension", "citus.control"))
	return err == nil && !strings.Contains(string(control), "stand-in")
}

// nonLoopbackIP returns an address of this machine outside the loopback network, or nil if there is none.
func nonLoopbackIP() net.IP {
	all, _ := net.InterfaceAddrs()
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			return n.IP
		}
	}
	return nil
}

// foreignCertificate returns a certificate for the superuser that the CA of another cluster has signed.
func foreignCertificate(t *testing.T) *tls.Certificate {
	t.Helper()
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	cert, key, err := ca.IssuePostgres(pki.PostgresCert{NodeID: "n", Role: "postgres"}, time.Now())
	require.NoError(t, err)
	p, err := tls.X509KeyPair(cert, key)
	require.NoError(t, err)
	return &p
}

// tlsClient is the source address of a TLS connection, and its optional client certificate.
type tlsClient struct {
	from net.IP
	cert *tls.Certificate
}

// tryLogin connects to a node's PostgreSQL.
func tryLogin(t *testing.T, n *cluster.Node, user, password string, as *tlsClient) (*pgx.Conn, error) {
	t.Helper()
	cfg, err := pgx.ParseConfig(fmt.Sprintf("postgres://%s/app?sslmode=prefer&user=%s", n.PG(), user))
	require.NoError(t, err)
	cfg.Password = password
	if as != nil {
		cfg.Fallbacks = nil
		cfg.TLSConfig = &tls.Config{InsecureSkipVerify: true} //nolint:gosec // Only the server's checks matter.
		if as.cert != nil {
			cfg.TLSConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return as.cert, nil
			}
		}
		cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: as.from}}).DialContext
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	return pgx.ConnectConfig(ctx, cfg)
}

// TestWorkerMayRefuseOrdinaryClients checks that the client probe accepts a worker that only Citus may connect to.
func TestWorkerMayRefuseOrdinaryClients(t *testing.T) {
	full.Only(t)
	needsRealCitus(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	coord := c.Bootstrap("c1")
	c.Join(1, "a1")
	c.WaitHealthy()
	waitMetadataInSync(c, coord)
	mustRun(t, coord, "config", "set", "--group", "1", "-p", "citus.max_client_connections=0")
	mustRun(t, coord, "restart", "--group", "1", "--yes") // The restart discards the earlier result of the probe.
	waitStatusCheck(c, coord, 0, "")
}
