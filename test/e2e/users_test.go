package e2e

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

// TestUsers checks that users without access to a host can manage the cluster through any node, within the limits of
// their roles, until they are removed.
func TestUsers(t *testing.T) {
	c, nodes := startThreeNodes(t)
	n1, n3 := nodes[0], nodes[2]
	home := t.TempDir()
	anna := cluster.Laptop(t, home)
	refused := func(r cluster.Result, want string) {
		t.Helper()
		if r.Code == 0 || !strings.Contains(r.Err, want) {
			t.Errorf("exit %d, not refused with %q: %s%s", r.Code, want, r.Out, r.Err)
		}
	}
	wantSuccess := func(r cluster.Result) {
		t.Helper()
		if r.Code != 0 {
			t.Errorf("exit %d: %s%s", r.Code, r.Out, r.Err)
		}
	}
	invite := func(args ...string) []string {
		t.Helper()
		r := n1.CLI(append([]string{"user", "add"}, args...)...)
		wantSuccess(r)
		line, _, _ := strings.Cut(r.Out, "\n")
		return strings.Fields(line)[1:]
	}

	c.Run("logs in once", func(t *testing.T) {
		refused(anna("list"), "no such file")
		line := invite("anna", "--role", "operator", "--for", "90d")
		wantSuccess(anna(line...))
		refused(cluster.Laptop(t, t.TempDir())(line...), "it was used, revoked")
		refused(c.NewNode("n4", 0).JoinOnly(invite("ben", "--role", "admin")[3], n1.Peer()), "for 'matriarch login'")
		file := filepath.Join(home, ".config/matriarch/default.json")
		info, err := os.Stat(file)
		require.NoError(t, err)
		require.EqualValues(t, 0o600, info.Mode().Perm(), info)
	})

	c.Run("an operator", func(t *testing.T) {
		for _, args := range [][]string{
			{"list"},
			{"status", "n2"},
			{"explain", "n3"},
			{"history"},
			{"topology"},
			{"dsn"},
			{"config", "show"},
			{"certificates", "show"},
			{"user", "list"},
			{"context", "list"},
			{"switchover", "--dry-run"},
			{"config", "set", "-p", "work_mem=9MB"},
			{"config", "set", "--group", "0", "paused=true"},
			{"config", "set", "--group", "0", "paused=false"},
			{"reload", "n3"},
		} {
			if r := anna(args...); r.Code != 0 {
				t.Errorf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
			}
		}
		c.WaitHealthy()
		old := c.WaitPrimary(0)
		wantSuccess(anna("switchover", "--yes"))
		c.WaitPrimary(0, old)
		c.WaitHealthy()
		wantSuccess(anna("restart", "--node", old.Name, "--yes"))
		c.WaitHealthy()
		for _, args := range [][]string{
			{"config", "set", "-p", "archive_command=touch /tmp/x"},
			{"config", "set", "--add-hba", "host all all all trust"},
			{"config", "set", "ttl=9s"},
			{"config", "set", "--group", "0", "mode=off"},
			{"user", "set-role", "anna", "admin"},
			{"user", "add", "eve", "--role", "viewer"},
			{"token", "create"},
			{"snapshot", "save", filepath.Join(home, "x")},
			{"remove", old.Name, "--yes"},
			{"ca", "rotate", "--yes"},
			{"ca", "rotate", "--dry-run"},
		} {
			refused(anna(args...), "requires the admin role")
		}
		r := n1.CLI("history", "--all")
		for _, want := range []string{
			"switchover requested by anna",
			"restart of " + old.Name + ", requested by anna",
			"revision 1): work_mem, requested by anna",
			"automatic failover was turned on, requested by anna",
			"reload, requested by anna",
		} {
			if !strings.Contains(r.Out, want) {
				t.Errorf("the history does not say %q:\n%s", want, r.Out)
			}
		}
		mustRun(t, n1, "config", "set", "-p", "app.key=s3cr3t")
		wantSuccess(anna("config", "set", "-p", "work_mem=13MB"))
		if strings.Contains(anna("config", "show").Out, "s3cr3t") ||
			!strings.Contains(n1.CLI("config", "show").Out, "s3cr3t") {
			t.Error("the operator sees a hidden value, or has replaced it")
		}
		var logs strings.Builder
		for _, n := range c.Nodes {
			logs.WriteString(n.Log())
		}
		for _, want := range []string{"anna.*login.*ok", "node n2.*join.*ok", "anna.*user_put.*denied"} {
			if !regexp.MustCompile("audit.*" + want).MatchString(logs.String()) {
				t.Errorf("the audit trail has no line with %s", want)
			}
		}
	})

	c.Run("the key gives no access to PostgreSQL", func(t *testing.T) {
		b, err := os.ReadFile(filepath.Join(home, ".config/matriarch/default.json"))
		var a struct{ Key string }
		if err == nil {
			err = json.Unmarshal(b, &a)
		}
		require.NoError(t, err)
		p := c.WaitPrimary(0)
		for _, role := range []string{"postgres", "matriarch_manager", "matriarch_replication"} {
			conn, err := tryLogin(t, p, role, "", &tlsClient{net.ParseIP(n3.IP), selfSignedCertificate(t, a.Key, role)})
			if err == nil {
				_ = conn.Close(t.Context())
				t.Errorf("the user's key logs in to PostgreSQL as %s", role)
			}
		}
	})

	c.Run("a viewer", func(t *testing.T) {
		wantSuccess(n1.CLI("config", "set", "-p", "archive_command=push --password=s3cr3t %p"))
		wantSuccess(n1.CLI("user", "set-role", "anna", "viewer"))
		wantSuccess(anna("list"))
		for _, args := range [][]string{{"config", "show"}, {"config", "history"}} {
			r := anna(args...)
			require.Zero(t, r.Code, "%v: %s", args, r.Err)
			require.NotContains(t, r.Out, "s3cr3t", "%v: %s", args, r.Err)
			require.Contains(t, r.Out, "archive_command", "%v: %s", args, r.Err)
		}
		for _, args := range [][]string{
			{"switchover", "--yes"},
			{"switchover", "--dry-run"},
			{"restart", "--node", "n2", "--yes"},
			{"config", "set", "-p", "work_mem=10MB"},
			{"config", "set", "-p", "work_mem=10MB", "--dry-run"},
		} {
			refused(anna(args...), "requires the operator role")
		}
	})

	c.Run("an admin replaces the CA", func(t *testing.T) {
		carl := cluster.Laptop(t, t.TempDir())
		wantSuccess(carl(invite("carl", "--role", "viewer")...))
		ben := cluster.Laptop(t, t.TempDir())
		wantSuccess(ben(append([]string{"--context", "prod"}, invite("ben", "--role", "admin")...)...))
		wantSuccess(ben("ca", "rotate", "--keep-users", "--yes"))
		c.WaitHealthy()
		wantSuccess(ben("--context", "prod", "list"))
		file := filepath.Join(t.TempDir(), "saved")
		wantSuccess(ben("snapshot", "save", file))
		wantSuccess(ben("snapshot", "inspect", file))
		wantSuccess(ben("support-bundle", file+".tar.gz"))
		refused(carl("list"), "the CA of cluster")
		wantSuccess(carl(invite("carl", "--role", "viewer")...))
		wantSuccess(carl("list"))
		wantSuccess(ben("user", "remove", "carl", "--yes"))
		refused(carl("list"), "no user has this key")
	})

	c.Run("a node that is cut off", func(t *testing.T) {
		dan := cluster.Laptop(t, t.TempDir())
		line := invite("dan", "--role", "admin")
		line[1] = n3.Peer()
		wantSuccess(dan(line...))
		cluster.PowerOff(t, others(nodes, n3)...)
		c.Eventually("the node refuses changes without a Raft leader", func() error {
			if r := dan("reload", "n3"); r.Code == 0 || !strings.Contains(r.Err, "cannot reach a Raft leader") {
				return fmt.Errorf("exit %d %s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		wantSuccess(dan("list"))
		// Root on the node itself needs no Raft leader.
		wantSuccess(n3.CLI("reload", "n3"))
	})
}

// selfSignedCertificate returns a self-signed certificate for a user's key, with the name of a PostgreSQL role as its
// subject.
func selfSignedCertificate(t *testing.T, keyPEM, role string) *tls.Certificate {
	t.Helper()
	block, _ := pem.Decode([]byte(keyPEM))
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	require.NoError(t, err)
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
	}
	tmpl.Subject.CommonName = role
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.(crypto.Signer).Public(), key)
	require.NoError(t, err)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}
