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
	"strings"
	"testing"
	"time"

	"matriarch/test/harness/cluster"
)

// TestUsers has people who are on no node work on a cluster: each by a role, through any one node, until they are removed.
func TestUsers(t *testing.T) {
	c, nodes := startThreeNodes(t)
	n1, n3 := nodes[0], nodes[2]
	home := t.TempDir()
	anna := cluster.Laptop(t, home)
	refused := func(r cluster.Result, word string) {
		t.Helper()
		if r.Code == 0 || !strings.Contains(r.Err, word) {
			t.Errorf("exit %d, not refused with %q: %s%s", r.Code, word, r.Out, r.Err)
		}
	}
	did := func(r cluster.Result) {
		t.Helper()
		if r.Code != 0 {
			t.Errorf("exit %d: %s%s", r.Code, r.Out, r.Err)
		}
	}
	invite := func(args ...string) []string {
		t.Helper()
		r := n1.CLI(append([]string{"user", "add"}, args...)...)
		did(r)
		line, _, _ := strings.Cut(r.Out, "\n")
		return strings.Fields(line)[1:]
	}

	c.Run("logs in once", func(t *testing.T) {
		refused(anna("list"), "no such file")
		line := invite("anna", "--role", "operator", "--for", "90d")
		did(anna(line...))
		refused(cluster.Laptop(t, t.TempDir())(line...), "was already used")
		refused(c.NewNode("n4", 0).JoinOnly(invite("ben", "--role", "admin")[3], n1.Peer()), "for 'matriarch login'")
		file := filepath.Join(home, ".config/matriarch/default.json")
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%v %v", info, err)
		}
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
		c.Eventually("a switchover is carried out", func() error {
			if r := anna("switchover", "--yes"); r.Code != 0 {
				return fmt.Errorf("exit %d %s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		c.WaitPrimary(0, old)
		c.WaitHealthy()
		did(anna("restart", "--node", old.Name, "--yes"))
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
		for _, want := range []string{"switchover requested by anna", "restart, requested by anna", "revision 1): work_mem, requested by anna", "automatic failover was turned on, requested by anna", "reload, requested by anna"} {
			if !strings.Contains(r.Out, want) {
				t.Errorf("the history does not say %q:\n%s", want, r.Out)
			}
		}
	})

	c.Run("the key opens nothing else", func(t *testing.T) {
		b, err := os.ReadFile(filepath.Join(home, ".config/matriarch/default.json"))
		var a struct{ Key string }
		if err == nil {
			err = json.Unmarshal(b, &a)
		}
		if err != nil {
			t.Fatal(err)
		}
		p := c.WaitPrimary(0)
		for _, role := range []string{"postgres", "matriarch_manager", "matriarch_replication"} {
			if conn, err := tryLogin(t, p, role, "", &tlsClient{net.ParseIP(n3.IP), carrying(t, a.Key, role)}); err == nil {
				_ = conn.Close(t.Context())
				t.Errorf("it opens PostgreSQL as %s", role)
			}
		}
	})

	c.Run("a viewer", func(t *testing.T) {
		did(n1.CLI("config", "set", "-p", "archive_command=push --password=s3cr3t %p"))
		did(n1.CLI("user", "set-role", "anna", "viewer"))
		did(anna("list"))
		for _, args := range [][]string{{"config", "show"}, {"config", "history"}} {
			if r := anna(args...); r.Code != 0 || strings.Contains(r.Out, "s3cr3t") || !strings.Contains(r.Out, "archive_command") {
				t.Errorf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
			}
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
		away := cluster.Laptop(t, t.TempDir())
		did(away(invite("carl", "--role", "viewer")...))
		ben := cluster.Laptop(t, t.TempDir())
		did(ben(append([]string{"--context", "prod"}, invite("ben", "--role", "admin")...)...))
		did(ben("ca", "rotate", "--keep-users", "--yes"))
		c.WaitHealthy()
		did(ben("--context", "prod", "list"))
		file := filepath.Join(t.TempDir(), "saved")
		did(ben("snapshot", "save", file))
		did(ben("snapshot", "inspect", file))
		did(ben("support-bundle", file+".tar.gz"))
		refused(away("list"), "the CA of cluster")
		did(away(invite("carl", "--role", "viewer")...))
		did(away("list"))
		did(ben("user", "remove", "carl", "--yes"))
		refused(away("list"), "no user has this key")
	})

	c.Run("a node that is cut off", func(t *testing.T) {
		dan := cluster.Laptop(t, t.TempDir())
		line := invite("dan", "--role", "admin")
		line[1] = n3.Peer()
		did(dan(line...))
		cluster.PowerOff(t, others(nodes, n3)...)
		c.Eventually("it hears no leader, and takes no change", func() error {
			if r := dan("reload", "n3"); r.Code == 0 || !strings.Contains(r.Err, "cannot reach a Raft leader") {
				return fmt.Errorf("exit %d %s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		did(dan("list"))
		did(n3.CLI("reload", "n3")) // root there needs nobody
	})
}

// carrying is a certificate for a key, as its owner might make it: in the name of a role.
func carrying(t *testing.T, keyPEM, role string) *tls.Certificate {
	t.Helper()
	block, _ := pem.Decode([]byte(keyPEM))
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	tmpl.Subject.CommonName = role
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.(crypto.Signer).Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}
