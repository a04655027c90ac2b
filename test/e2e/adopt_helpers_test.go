package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/workload"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// legacy is a PostgreSQL server that Matriarch did not create. It runs a shop with its own role, database and access
// rules.
type legacy struct {
	*cluster.Node
	t     *testing.T
	tools host.Tools
	sock  string
	cmd   *exec.Cmd
	env   []string // added to the server's environment
}

const shopPassword = "shop's own"

// newLegacy creates and starts such a server in the directory of a node that has not been bootstrapped.
func newLegacy(t *testing.T, c *cluster.Cluster, name string, settings ...string) *legacy {
	t.Helper()
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	return newLegacyWith(t, c, name, tools, []string{"--data-checksums"}, settings...)
}

// newLegacyWith is newLegacy with the given programs and options of initdb.
func newLegacyWith(
	t *testing.T, c *cluster.Cluster, name string, tools host.Tools, initOptions []string, settings ...string,
) *legacy {
	t.Helper()
	l := &legacy{Node: c.NewNode(name, 0), t: t, tools: tools}
	l.sock = filepath.Join(l.Dir, "sock")
	l.makeDirs()
	l.run("initdb", append(initOptions, "-D", l.DataDir(), "--auth=peer", "--no-sync")...)
	host, port, _ := strings.Cut(l.PG(), ":")
	l.editFile("postgresql.conf", func(s string) string {
		return s + fmt.Sprintf(`listen_addresses = '%s'
port = %s
unix_socket_directories = '%s'
max_connections = 50
shared_buffers = 16MB
`, host, port, l.sock) + strings.Join(settings, "\n") + "\n"
	})
	l.editFile("pg_hba.conf", func(s string) string {
		return "local shop auditor trust # over the socket only\nhost shop shop 127.0.0.0/8 md5\n" + s
	})
	l.startServer()
	l.psql("postgres", "SET password_encryption = 'md5'",
		"CREATE ROLE shop LOGIN PASSWORD '"+strings.ReplaceAll(shopPassword, "'", "''")+"'",
		"CREATE ROLE auditor LOGIN", "CREATE DATABASE shop OWNER shop")
	l.psql("shop", "SET ROLE shop", "CREATE TABLE orders (n bigint PRIMARY KEY)", "INSERT INTO orders VALUES (0)",
		"GRANT SELECT ON orders TO auditor")
	return l
}

// makeDirs creates the server's directories, and further ones that PostgreSQL's account owns.
func (l *legacy) makeDirs(more ...string) {
	l.must(os.MkdirAll(l.Dir, 0o755))
	for _, dir := range append(more, l.DataDir(), l.sock) {
		l.must(os.MkdirAll(dir, 0o755))
		if os.Geteuid() == 0 {
			uid, gid := cluster.IDs(l.t, "postgres")
			l.must(os.Chown(dir, int(uid), int(gid)))
		}
	}
	l.must(os.Chmod(l.DataDir(), 0o700)) //nolint:gosec // a directory
}

func (l *legacy) must(err error) {
	l.t.Helper()
	require.NoError(l.t, err)
}

func (l *legacy) run(name string, args ...string) string {
	l.t.Helper()
	cmd := exec.CommandContext(l.t.Context(), l.tools.Path(name), args...)
	cmd.Dir, cmd.SysProcAttr = "/", cluster.AsPostgres(l.t)
	out, err := cmd.CombinedOutput()
	require.NoError(l.t, err, "%s: %s", name, out)
	return strings.TrimSpace(string(out))
}

func (l *legacy) psql(database string, statements ...string) string {
	l.t.Helper()
	args := []string{"-X", "-q", "-A", "-t", "-h", l.sock, "-p", "6432", "-d", database, "-v", "ON_ERROR_STOP=1"}
	for _, s := range statements {
		args = append(args, "-c", s)
	}
	return l.run("psql", args...)
}

func (l *legacy) editFile(file string, f func(string) string) {
	l.t.Helper()
	path := filepath.Join(l.DataDir(), file)
	b, err := os.ReadFile(path)
	l.must(err)
	l.must(os.WriteFile(path, []byte(f(string(b))), 0o600))
}

// startServer starts the server without Matriarch.
func (l *legacy) startServer() {
	l.t.Helper()
	log, err := os.OpenFile(filepath.Join(l.Dir, "legacy.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	l.must(err)
	defer log.Close()
	cmd := exec.Command(l.tools.Path("postgres"), "-D", l.DataDir())
	cmd.Stdout, cmd.Stderr, cmd.Dir, cmd.SysProcAttr = log, log, "/", cluster.AsPostgres(l.t)
	// The connections of Citus look for a certificate in the home directory, so it must be accessible.
	cmd.Env = append(append(os.Environ(), "HOME="+l.Dir), l.env...)
	l.must(cmd.Start())
	l.cmd = cmd
	for deadline := time.Now().Add(30 * time.Second); ; <-time.After(20 * time.Millisecond) {
		b, _ := os.ReadFile(filepath.Join(l.DataDir(), "postmaster.pid"))
		if lines := strings.Split(string(b), "\n"); len(lines) > 7 && strings.TrimSpace(lines[7]) == "ready" {
			break
		}
		if time.Now().After(deadline) {
			b, _ := os.ReadFile(log.Name())
			l.t.Fatalf("the server does not start:\n%s", b)
		}
	}
	go func() { _ = cmd.Wait() }() // Reap the process.
}

// stopServer stops the server: cleanly with SIGINT, or as in a crash with SIGKILL.
func (l *legacy) stopServer(sig syscall.Signal) {
	l.t.Helper()
	l.must(l.cmd.Process.Signal(sig))
	for deadline := time.Now().Add(30 * time.Second); l.PostgresProcesses() > 0; <-time.After(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			l.t.Fatalf("the server does not stop: %v", l.Processes())
		}
	}
}

// adopt runs bootstrap --adopt and returns its standard error.
func (l *legacy) adopt(c *cluster.Cluster, flags ...string) string {
	l.t.Helper()
	r := l.BootstrapOnly(append(flags, "--adopt")...)
	if r.Code != 0 {
		l.t.Fatalf("bootstrap --adopt: exit %d\n%s%s", r.Code, r.Out, r.Err)
	}
	_, rest, _ := strings.Cut(r.Out, `"token": "`)
	c.Token, _, _ = strings.Cut(rest, `"`)
	return r.Err
}

// wantAdoptRefused checks that bootstrap --adopt fails with the given texts and leaves no files behind.
func (l *legacy) wantAdoptRefused(words ...string) {
	l.t.Helper()
	r := l.BootstrapOnly("--adopt")
	if r.Code != 1 {
		l.t.Fatalf("exit %d, want 1\n%s%s", r.Code, r.Out, r.Err)
	}
	for _, w := range words {
		if !strings.Contains(r.Err, w) {
			l.t.Errorf("the refusal does not say %q: %s", w, r.Err)
		}
	}
	for _, path := range []string{
		l.Config(), filepath.Join(l.Dir, "identity.json"), filepath.Join(l.Dir, "secrets"),
		filepath.Join(l.Dir, "pg", "adopted.json"),
	} {
		if _, err := os.Stat(path); err == nil {
			l.t.Errorf("%s was left behind", path)
		}
	}
}

// shopClient is the shop's application. It inserts an order every 10 ms, and uses the password that it had before the
// adoption.
type shopClient struct {
	*workload.Writer
	c   *cluster.Cluster
	dsn string
}

func startShopClient(c *cluster.Cluster, nodes ...*cluster.Node) *shopClient {
	var hosts []string
	for _, n := range nodes {
		hosts = append(hosts, n.PG())
	}
	const format = "postgres://%s@%s/shop?target_session_attrs=read-write&connect_timeout=2"
	s := &shopClient{c: c, dsn: fmt.Sprintf(format, url.UserPassword("shop", shopPassword), strings.Join(hosts, ","))}
	s.Writer = workload.StartWriter(context.WithoutCancel(c.T.Context()), &workload.Ledger{}, workload.Options{
		DSN: s.dsn, Interval: 10 * time.Millisecond, Timeout: 3 * time.Second,
		Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO orders VALUES ($1)", n)
			return err
		},
	})
	c.T.Cleanup(s.Stop)
	return s
}

// wantNoFailures fails the test if any insert has failed so far.
func (s *shopClient) wantNoFailures(when string) {
	s.c.T.Helper()
	if refused := s.Failures(time.Time{}); len(refused) > 0 {
		s.c.T.Errorf("%s: %d orders refused, the first: %v", when, len(refused), refused[0].Err)
	}
}

// waitOrder waits until one more order is acknowledged.
func (s *shopClient) waitOrder() {
	s.c.T.Helper()
	before := len(s.Acks())
	s.c.Eventually("another order is acknowledged", func() error {
		if len(s.Acks()) == before {
			return errors.Join(errNotYet, s.LastError())
		}
		return nil
	})
}

// check stops the client. It checks that the table has every acknowledged order, and the row from before the adoption.
func (s *shopClient) check() {
	t := s.c.T
	t.Helper()
	s.Stop()
	conn, err := pgx.Connect(t.Context(), s.dsn)
	require.NoError(t, err)
	defer conn.Close(t.Context())
	rows, err := conn.Query(t.Context(), "SELECT n FROM orders")
	require.NoError(t, err)
	present, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	tally := s.Tally(present)
	if tally.Lost > 0 || !slices.Equal(tally.UnexpectedNumbers, []int64{0}) {
		t.Errorf("%d of %d orders are lost; rows that the client did not write: %v, want only 0", tally.Lost,
			tally.Acknowledged, tally.UnexpectedNumbers)
	}
	t.Logf("acknowledged %d, lost %d", tally.Acknowledged, tally.Lost)
}
