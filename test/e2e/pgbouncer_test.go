package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

const poolPort = 6499

// TestPgBouncer routes the connections between Citus nodes through a PgBouncer on each host, configured as the manual
// describes, and then runs a failover.
func TestPgBouncer(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	bouncer := findPgBouncer(t)
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	c1 := c.Bootstrap("c1")
	workers := c.Join(1, "a1", "a2")
	c.WaitHealthy()
	waitMetadataInSync(c, c1)
	c1.Exec("app", "CREATE TABLE notes (id bigint)", "SELECT create_distributed_table('notes', 'id', shard_count => 8)")

	set := func() cluster.Result { return c1.CLI("config", "set", fmt.Sprintf("citus_pool_port=%d", poolPort)) }
	pools := map[*cluster.Node]*exec.Cmd{
		c1:         startPgBouncer(c, bouncer, c1),
		workers[0]: startPgBouncer(c, bouncer, workers[0]),
	}
	r := set()
	require.Equal(t, 1, r.Code, "without the pool of a2")
	require.Contains(t, r.Err, "a2: ", "without the pool of a2")
	require.NotContains(t, r.Err, "a1: ", "without the pool of a2")
	require.NotContains(t, r.Err, "c1: ", "without the pool of a2")
	pools[workers[1]] = startPgBouncer(c, bouncer, workers[1])
	c.Eventually("the port is set", func() error {
		if r := set(); r.Code != 0 {
			return fmt.Errorf("exit %d %s", r.Code, r.Err)
		}
		return nil
	})
	waitMetadataInSync(c, c1)
	write := func(from, to int) {
		c.Eventually("rows are written through the pools", func() error {
			conn, err := c1.Connect(t.Context(), "app")
			if err != nil {
				return err
			}
			defer func() { _ = conn.Close(t.Context()) }()
			_, err = conn.Exec(t.Context(), fmt.Sprintf("INSERT INTO notes SELECT generate_series(%d, %d)", from, to))
			return err
		})
	}
	write(1, 100)
	if hasRealCitus() {
		c1.Exec("app", "CREATE ROLE shop LOGIN PASSWORD '"+linkPassword+"'", "GRANT ALL ON notes TO shop")
		storeCitusPassword(t, c1, "shop")
		c1.Exec("app", "SET ROLE shop", "SELECT count(*) FROM notes")
	}
	first := c.WaitPrimary(1)
	first.PowerOff()
	second := c.WaitPrimary(1, first)
	write(101, 200)
	if n := query[int](t, c1, "SELECT count(DISTINCT id)::int FROM notes"); n != 200 {
		t.Errorf("%d rows, want 200", n)
	}
	_ = pools[second].Process.Kill()
	c.Eventually("queries fail without the pool", func() error {
		if _, err := cluster.Query[int](c1, "app", "SELECT count(*)::int FROM notes"); err == nil {
			return errNotYet
		}
		return nil
	})
}

// findPgBouncer returns the path of a PgBouncer that PostgreSQL's account can run, or skips the test.
func findPgBouncer(t *testing.T) string {
	t.Helper()
	if path, err := exec.LookPath("pgbouncer"); err == nil {
		return path
	}
	const unpacked = "../../.cache/pgbouncer"
	if _, err := os.Stat(unpacked + "/pgbouncer"); err != nil {
		t.Skip("needs PgBouncer: `deploy/deps.sh full` fetches it")
	}
	return pgtest.CopyFromCheckout(t, unpacked) + "/pgbouncer"
}

// startPgBouncer starts a PgBouncer for a node's PostgreSQL, under PostgreSQL's account, and waits until it listens.
func startPgBouncer(c *cluster.Cluster, program string, n *cluster.Node) *exec.Cmd {
	t := c.T
	t.Helper()
	dir := filepath.Join(n.Dir, "pool")
	if err := os.Mkdir(dir, 0o755); err != nil { //nolint:gosec // read by PostgreSQL's account
		t.Fatal(err)
	}
	tls := filepath.Join(n.Dir, "pg", "tls")
	_, port, _ := strings.CutLast(n.PG(), ":")
	ini := fmt.Sprintf(`[databases]
* = host=%[1]s port=%[2]s
[pgbouncer]
listen_addr = %[1]s
listen_port = %[3]d
unix_socket_dir =
pool_mode = transaction
ignore_startup_parameters = options,extra_float_digits
auth_type = hba
auth_hba_file = %[5]s/hba.conf
auth_user = matriarch_manager
client_tls_sslmode = verify-full
client_tls_ca_file = %[4]s/ca.crt
client_tls_cert_file = %[4]s/server.crt
client_tls_key_file = %[4]s/server.key
server_tls_sslmode = verify-full
server_tls_ca_file = %[4]s/ca.crt
server_tls_cert_file = %[4]s/superuser.crt
server_tls_key_file = %[4]s/superuser.key
`, n.IP, port, poolPort, tls, dir)
	for name, text := range map[string]string{
		"pool.ini": ini,
		"hba.conf": "hostssl all postgres 127.0.0.0/8 cert\n" +
			"hostssl all matriarch_manager,matriarch_probe 127.0.0.0/8 trust\n" +
			"hostssl all all 127.0.0.0/8 scram-sha-256\n",
	} {
		//nolint:gosec // PostgreSQL's account has to read the file.
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	log, err := os.Create(filepath.Join(t.ArtifactDir(), "pool-"+n.Name+".log"))
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), program, filepath.Join(dir, "pool.ini"))
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = dir, log, log, cluster.AsPostgres(t)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = log.Close()
	})
	c.Eventually("the pool of "+n.Name+" listens", func() error {
		conn, err := net.Dial("tcp", net.JoinHostPort(n.IP, strconv.Itoa(poolPort)))
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return cmd
}
