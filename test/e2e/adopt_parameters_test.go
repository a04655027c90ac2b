package e2e

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/pgxutil"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestAdoptionKeepsParameters adopts a plain server without --no-citus. The server's parameters are in a file outside
// the data directory, and Matriarch's own sessions override most of them.
func TestAdoptionKeepsParameters(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	l := newLegacy(t, c, "n1", "include_if_exists = '../sock/site.conf'", "fsync = on")
	want := map[string]string{
		"TimeZone": "Europe/Berlin", "search_path": "shop, public", "statement_timeout": "1min", "work_mem": "7MB",
		"default_transaction_isolation": "repeatable read", "tcp_keepalives_idle": "900", "shop.region": "north",
	}
	var conf []byte
	for name, value := range want {
		conf = fmt.Appendf(conf, "%s = '%s'\n", name, value)
	}
	l.must(os.WriteFile(filepath.Join(l.sock, "site.conf"), conf, 0o644))
	l.psql("postgres", "SELECT pg_reload_conf()")

	r := l.BootstrapOnly("--adopt", "--dry-run")
	roles := l.psql("postgres", "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'matriarch%'")
	require.Zero(t, r.Code, r.Err)
	require.Contains(t, r.Out, "without Citus", r.Err)
	require.Equal(t, "0", roles, r.Err)
	c.Adopt(l.Node) // It would be refused if the dry run had written the node's files.
	c.WaitPrimary(0)
	standby := c.Join(0, "n2")[0]
	c.WaitHealthy()
	if l.psql("postgres", "SELECT count(*) FROM pg_database WHERE datname = 'app'") != "0" {
		t.Error("the adoption has created a database")
	}

	checkAsClient := func(n *cluster.Node) error {
		cfg, err := pgx.ParseConfig("postgres://shop@" + n.PG() + "/shop")
		l.must(err)
		cfg.Password = shopPassword
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		defer pgxutil.Close(conn)
		for name, value := range want {
			var got string
			if err == nil {
				err = conn.QueryRow(t.Context(), "SHOW "+name).Scan(&got)
			}
			if err == nil && got != value {
				err = fmt.Errorf("%s is %q on %s, want %q", name, got, n.Name, value)
			}
		}
		return err
	}
	l.must(checkAsClient(standby))

	want["work_mem"] = "9MB"
	mustRun(t, l.Node, "config", "set", "-p", "work_mem=9MB", "-p", "fsync=on")
	for _, n := range c.Nodes {
		c.Eventually("the new value is in effect", func() error { return checkAsClient(n) })
	}

	r = l.CLI("config", "set", "-p", "work_mem=null")
	if !strings.Contains(r.Out, "site.conf also sets") {
		t.Errorf("the command does not name the file that keeps the value:\n%s%s", r.Out, r.Err)
	}

	mustRun(t, l.Node, "config", "set", "--add-hba", "host shop shop all reject")
	for _, n := range c.Nodes {
		if err := checkAsClient(n); pgxutil.State(err) != "28000" {
			t.Errorf("%s does not reject the role: %v", n.Name, err)
		}
	}
}

// TestAdoptedArchiveHasNoGap adopts a stopped server whose archive_command has no restore_command.
func TestAdoptedArchiveHasNoGap(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	l := newLegacy(t, c, "n1", "archive_mode = on",
		"archive_command = 'test ! -f ../../n1/sock/%f && cp %p ../../n1/sock/%f'")
	l.stopServer(syscall.SIGINT)
	c.Adopt(l.Node)
	c.WaitPrimary(0)
	c.Join(0, "n2")
	for range 3 {
		c.WaitHealthy()
		switchOver(c, l.Node, "--yes")
	}
	c.Eventually("the archive has all history files and the first segments", func() (err error) {
		for _, pattern := range []string{"*2.history", "*3.history", "*4.history", "*5.history", "*01", "*02", "*03"} {
			if found, _ := filepath.Glob(filepath.Join(l.sock, pattern)); len(found) == 0 {
				err = errors.Join(err, fmt.Errorf("%s is missing", pattern))
			}
		}
		return err
	})
}

// TestAdoptionSurvivesSwitchover adopts a synchronous primary that has slots, a restore_command without archiving, and
// a certificate that the nodes cannot verify.
func TestAdoptionSurvivesSwitchover(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	l := newLegacy(t, c, "n1", "restore_command = 'touch ../../n1/sock/restored; false'")
	cert, key := newAuthority(t, "site").issue("10.9.9.9", time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0))
	certFile, keyFile := filepath.Join(l.sock, "db.crt"), filepath.Join(l.sock, "db.key")
	for path, content := range map[string][]byte{certFile: cert, keyFile: key} {
		l.psql("postgres", "COPY (SELECT) TO '"+path+"'") // PostgreSQL's account must own the key.
		l.must(errors.Join(os.WriteFile(path, content, 0o600), os.Chmod(path, 0o600)))
	}
	l.editFile("postgresql.conf", func(old string) string {
		return fmt.Sprintf("%sssl = on\nssl_cert_file = '%s'\nssl_key_file = '%s'\nsynchronous_standby_names = db2\n",
			old, certFile, keyFile)
	})
	l.psql("postgres", "SELECT pg_reload_conf()",
		"SELECT pg_create_physical_replication_slot(n, true) FROM unnest('{dr_site,db2}'::name[]) n")
	if notes := l.adopt(c); !strings.Contains(notes, "'matriarch slots add dr_site'") {
		t.Errorf("the notes do not name the slot:\n%s", notes)
	}
	l.Start()
	c.WaitPrimary(0)
	mustRun(t, l.Node, "slots", "add", "dr_site")
	n2 := c.NewNode("n2", 0)
	r := n2.JoinOnly(c.Token, l.Peer(), "--cert-file", certFile, "--key-file", keyFile)
	require.Equal(t, 0, r.Code, "exit code of %+v", r)
	n2.Start()
	c.WaitHealthy()
	switchOver(c, l.Node, "--yes")
	c.WaitHealthy()
	want, _ := pem.Decode(cert)
	for _, n := range c.Nodes {
		if !bytes.Equal(servedCertificate(t, n.PG(), "h2").Raw, want.Bytes) {
			t.Errorf("%s presents another certificate", n.Name)
		}
	}
	wantRefusal(t, l.CLI("config", "set", "postgresql_tls=both"), "could not verify the certificate")
	mustRun(t, l.Node, "psql", "--", "-c", "SELECT 1")
	mustRun(t, l.Node, "reload")

	awaitOutput := func(text string, isWanted bool, args ...string) {
		t.Helper()
		c.Eventually(fmt.Sprintf("%q in the output is %t", text, isWanted), func() error {
			if r := l.CLI(args...); r.Out == "" || strings.Contains(r.Out, text) != isWanted {
				return fmt.Errorf("%s%s", r.Out, r.Err)
			}
			return nil
		})
	}
	awaitOutput("n1: slot db2 is not in use", true, "slots", "list")
	mustRun(t, l.Node, "slots", "drop", "db2")
	awaitOutput(`"db2"`, false, "slots", "list", "--output", "json")

	n3 := c.NewNode("n3", 0)
	r = n3.JoinOnly(c.Token, l.Peer(), "--tag", "nostream=true")
	require.Contains(t, r.Err, "n3 has no certificate of your own")
	n3.Start()
	awaitOutput("n3 has no certificate of your own", true, "status")
	c.Eventually("the restore_command has run, and the new primary has the slot", func() error {
		_, restoreErr := os.Stat(filepath.Join(l.sock, "restored"))
		_, slotErr := os.Stat(filepath.Join(n2.DataDir(), "pg_replslot", "dr_site"))
		return errors.Join(restoreErr, slotErr)
	})
}
