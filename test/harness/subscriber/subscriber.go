// Package subscriber runs a PostgreSQL server that subscribes to a cluster, and a client that keeps writing to that
// cluster. Each subscription has a database of its own, which has the name of its slot.
package subscriber

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/pgtest"
)

// Setup has the statements that a superuser must run in the published database.
var Setup = []string{
	"CREATE ROLE feed LOGIN REPLICATION PASSWORD 'feed'", "CREATE TABLE feed (n bigserial PRIMARY KEY)",
	"ALTER TABLE feed OWNER TO feed", "CREATE PUBLICATION feed FOR TABLE feed",
}

// Subscriber is the subscribing server.
type Subscriber struct {
	c         *cluster.Cluster
	dir       string
	publisher string // a connection string that finds the primary
}

// Start starts the server and the writer. Both end with the test.
func Start(c *cluster.Cluster, database string, members ...*cluster.Node) *Subscriber {
	c.T.Helper()
	var hosts, ports []string
	for _, n := range members {
		host, port, _ := net.SplitHostPort(n.PG())
		hosts, ports = append(hosts, host), append(ports, port)
	}
	s := &Subscriber{c: c, dir: filepath.Join(c.Dir, "subscriber"), publisher: fmt.Sprintf(
		"host=%s port=%s dbname=%s user=feed password=feed connect_timeout=2 target_session_attrs=read-write",
		strings.Join(hosts, ","), strings.Join(ports, ","), database)}
	s.must(os.Mkdir(s.dir, 0o700))
	if as := cluster.AsPostgres(c.T); as != nil {
		s.must(os.Chown(s.dir, int(as.Credential.Uid), int(as.Credential.Gid)))
	}
	out, err := s.newCommand("initdb", "-U", "postgres", "-A", "trust", "--no-sync").CombinedOutput()
	require.NoError(c.T, err, "initdb: %s", out)
	server := s.newCommand("postgres", "-k", s.dir, "-c", "listen_addresses=", "-c", "fsync=off",
		"-c", "shared_buffers=8MB", "-c", "wal_retrieve_retry_interval=500ms", "-c", "wal_receiver_timeout=10s",
		"-c", "wal_receiver_status_interval=1s", "-c", "max_logical_replication_workers=6")
	log, err := os.Create(s.dir + ".log")
	s.must(err)
	server.Stderr = log
	s.must(server.Start())
	var writer sync.WaitGroup
	ctx := c.T.Context()
	writer.Go(func() { s.write(ctx) })
	c.T.Cleanup(func() {
		_, _, _ = server.Process.Signal(syscall.SIGQUIT), server.Wait(), log.Close()
		writer.Wait()
	})
	c.Eventually("the subscriber runs", func() error { return s.query(s.locate("postgres"), "SELECT") })
	return s
}

func (s *Subscriber) newCommand(program string, args ...string) *exec.Cmd {
	path := pgtest.Tools(s.c.T).Path(program)
	cmd := exec.Command(path, append([]string{"-D", s.dir}, args...)...) //nolint:noctx // The cleanup stops it.
	cmd.SysProcAttr, cmd.Dir = cluster.AsPostgres(s.c.T), s.dir
	cmd.Env = append(os.Environ(), "HOME="+s.dir) // libpq looks for a client certificate there.
	return cmd
}

func (s *Subscriber) must(err error) {
	s.c.T.Helper()
	if err != nil {
		s.c.T.Fatal(err)
	}
}

// write inserts rows until ctx ends. It reconnects at once after an error, as a connection pool would.
func (s *Subscriber) write(ctx context.Context) {
	for poll.Sleep(ctx, 50*time.Millisecond) {
		conn, err := pgx.Connect(ctx, s.publisher)
		if err != nil {
			continue
		}
		for err == nil && poll.Sleep(ctx, 20*time.Millisecond) {
			insertCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err = conn.Exec(insertCtx, "INSERT INTO feed DEFAULT VALUES")
			cancel()
		}
		_ = conn.Close(ctx)
	}
}

func (s *Subscriber) locate(database string) string {
	return fmt.Sprintf("host=%s user=postgres dbname=%s", s.dir, database)
}

// query runs a statement in a new session, and stores its first row in results, if there are any.
func (s *Subscriber) query(dsn, sql string, results ...any) error {
	ctx, cancel := context.WithTimeout(s.c.T.Context(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if len(results) > 0 {
		return conn.QueryRow(ctx, sql).Scan(results...)
	}
	_, err = conn.Exec(ctx, sql)
	return err
}

// Exec runs statements in the database of a subscription.
func (s *Subscriber) Exec(slot string, statements ...string) {
	s.c.T.Helper()
	for _, sql := range statements {
		s.must(s.query(s.locate(slot), sql))
	}
}

// Subscribe creates a subscription with the given options, and waits until it has copied the table.
func (s *Subscriber) Subscribe(slot, options string) {
	s.c.T.Helper()
	s.Exec("postgres", "CREATE DATABASE "+slot)
	s.Exec(slot, "CREATE TABLE feed (n bigint)", fmt.Sprintf(
		"CREATE SUBSCRIPTION %s CONNECTION '%s' PUBLICATION feed WITH (%s)", slot, s.publisher, options))
	s.c.Eventually(slot+" has copied the table", func() error {
		return s.query(s.locate(slot), "SELECT 1 FROM pg_subscription_rel WHERE srsubstate = 'r'", new(int))
	})
	s.AwaitEqualRows(slot)
}

// AwaitEqualRows inserts a row, and waits until the subscription has exactly the primary's rows up to that one.
func (s *Subscriber) AwaitEqualRows(slot string) {
	s.c.T.Helper()
	var last int64
	s.c.Eventually("the primary accepts a row", func() error {
		return s.query(s.publisher, "INSERT INTO feed DEFAULT VALUES RETURNING n", &last)
	})
	summary := fmt.Sprintf("SELECT format('%%s rows, sum %%s', count(*), sum(n)) FROM feed WHERE n <= %d", last)
	s.c.Eventually(slot+" has the primary's rows", func() error {
		var got, want string
		if err := s.query(s.publisher, summary, &want); err != nil {
			return err
		}
		if err := s.query(s.locate(slot), summary, &got); err != nil || got == want {
			return err
		}
		log, _ := os.ReadFile(s.dir + ".log")
		return fmt.Errorf("got %s, want %s\n%s", got, want, pgtest.Tail(string(log), 2000))
	})
}
