package containers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/ops"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

const waitLimit = 5 * time.Minute

func requirePlatform(t *testing.T, platform string) {
	if os.Getenv("SANDBOX_PLATFORM") != platform {
		t.Skipf("runs in 'make %s-test'", platform)
	}
}

// tryCommand returns a command's standard output. The error includes all output.
func tryCommand(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitLimit)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func runCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := tryCommand(args...)
	require.NoError(t, err)
	return out
}

// expectRefusal checks that a command fails, and that its output contains the text want.
func expectRefusal(t *testing.T, want string, args ...string) {
	t.Helper()
	_, err := tryCommand(args...)
	if _, output, _ := strings.Cut(fmt.Sprint(err), "\n"); !strings.Contains(output, want) {
		t.Errorf("want a failure that says %q, got: %v", want, err)
	}
}

// eventually repeats check until it returns nil. After waitLimit, it fails the test with the last error.
func eventually(t *testing.T, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	var last error
	_ = poll.Until(ctx, 300*time.Millisecond, func() (bool, error) {
		last = check()
		return last == nil, nil
	})
	require.NoError(t, last, "still so after %s", waitLimit)
}

// awaitOutput repeats a command until its output contains the text want.
func awaitOutput(t *testing.T, want string, args ...string) {
	t.Helper()
	eventually(t, func() error {
		if out, err := tryCommand(args...); !strings.Contains(out, want) {
			return errors.Join(fmt.Errorf("%v did not print %q:\n%s", args, want, out), err)
		}
		return nil
	})
}

// cluster is a running cluster on either platform, with a client that counts acknowledged rows.
type cluster struct {
	nodes       []string
	execPrefix  func(node string) []string // the command that runs a program in a node's container
	logsCommand func(node string) []string

	id       string // the cluster ID that the nodes had at first
	password string
	primary  string // the address at which clients reach the coordinator's primary
	ledger   workload.Ledger
}

func (c *cluster) command(node string, args ...string) []string {
	return append(c.execPrefix(node), args...)
}

func (c *cluster) matriarch(t *testing.T, args ...string) string {
	t.Helper()
	return runCommand(t, append(c.command(c.nodes[0], "matriarch"), args...)...)
}

func (c *cluster) describe(node string) (v view.Cluster, err error) {
	out, err := tryCommand(c.command(node, "matriarch", "--output", "json", "list")...)
	if err == nil {
		err = json.Unmarshal([]byte(out), &v)
	}
	return v, err
}

func (c *cluster) findPrimary(t *testing.T, group int) string {
	t.Helper()
	v, err := c.describe(c.nodes[0])
	require.NoError(t, err)
	return v.Groups[group].Primary
}

// awaitHealthy waits until every node is ready and sees a healthy cluster. It fails at once if it finds a second
// cluster.
func (c *cluster) awaitHealthy(t *testing.T) {
	t.Helper()
	for _, node := range c.nodes {
		eventually(t, func() error {
			_, notReady := tryCommand(c.command(node, "matriarch", "container", "check-ready")...)
			v, err := c.describe(node)
			if c.id == "" {
				c.id = v.ClusterID
			}
			switch {
			case err != nil:
				return err
			case v.ClusterID != c.id:
				t.Fatalf("%s belongs to a second cluster: %s instead of %s", node, v.ClusterID, c.id)
			case !v.Healthy || len(v.Members) != len(c.nodes) || len(v.Raft.Voters) < min(len(c.nodes), 5):
				return fmt.Errorf("%d members, voters %v: %v", len(v.Members), v.Raft.Voters, v.HealthProblems)
			}
			return notReady
		})
	}
}

func (c *cluster) dsn(address string) string {
	return fmt.Sprintf("postgres://app:%s@%s/app?sslmode=require&default_query_exec_mode=exec", c.password, address)
}

// query runs SQL as the application, and returns psql's output.
func (c *cluster) query(t *testing.T, address, sql string) string {
	t.Helper()
	dsn, _, _ := strings.Cut(c.dsn(address), "&") // libpq does not know pgx's option.
	return runCommand(t, "psql", "-XAt", dsn, "-c", sql)
}

// migrate runs SQL in a database as the role for migrations.
func (c *cluster) migrate(t *testing.T, database, sql string) {
	t.Helper()
	password := runCommand(t, c.command(c.nodes[0], "cat", "/etc/matriarch/secrets/migration-password")...)
	uri := fmt.Sprintf("postgres://migrator:%s@%s/%s?sslmode=require", password, c.primary, database)
	runCommand(t, "psql", "-X", uri, "-c", sql)
}

// createTable creates the distributed table of the writer. With real Citus, the role for migrations does that.
func (c *cluster) createTable(t *testing.T) {
	t.Helper()
	const sql = "CREATE TABLE numbers (n bigint PRIMARY KEY); " +
		"SELECT create_distributed_table('numbers', 'n', shard_count => 6)"
	c.password = runCommand(t, c.command(c.nodes[0], "cat", "/etc/matriarch/secrets/app-password")...)
	t.Log(c.query(t, c.primary, "SELECT citus_version()"))
	c.migrate(t, "app", "CREATE SCHEMA own; CREATE TABLE own.notes (id serial)")
	c.query(t, c.primary, "INSERT INTO own.notes DEFAULT VALUES")
	dsn, _, _ := strings.Cut(c.dsn(c.primary), "&")
	for _, create := range []string{"CREATE SCHEMA s", "CREATE TABLE t ()", "CREATE TEMPORARY TABLE t ()"} {
		expectRefusal(t, "permission denied", "psql", "-X", dsn, "-c", create)
	}
	if c.grantAccessWithStandIn(t, 0, 1, 2) {
		c.matriarch(t, "psql", "--", "-c", sql)
	} else {
		c.migrate(t, "app", sql)
	}
}

// grantAccessWithStandIn lets the application use the superuser's tables, because only a superuser can distribute a
// table with the stand-in. With real Citus it does nothing, and returns false.
func (c *cluster) grantAccessWithStandIn(t *testing.T, groups ...int) bool {
	t.Helper()
	if c.query(t, c.primary, "SELECT to_regnamespace('citus_standin')") == "" {
		return false
	}
	for _, g := range groups {
		c.matriarch(t, "psql", "--group", fmt.Sprint(g), "--", "-c", "GRANT pg_read_all_data, pg_write_all_data TO app")
	}
	return true
}

// runStep is like runFaultStep, but also fails if the step causes an unplanned failover.
func (c *cluster) runStep(t *testing.T, name string, step func(*testing.T)) []workload.Failure {
	listFailovers := func() (lines []string) {
		for line := range strings.Lines(c.matriarch(t, "history", "--columns", "group,kind,epoch")) {
			if fields := strings.Fields(line); slices.Contains(fields, string(view.Unplanned)) {
				lines = append(lines, strings.Join(fields, " "))
			}
		}
		return lines
	}
	before := listFailovers()
	failures := c.runFaultStep(t, name, step)
	if len(ops.Subtract(listFailovers(), before)) > 0 {
		t.Fatalf("step %q caused an unplanned failover:\n%s", name, c.matriarch(t, "history"))
	}
	return failures
}

// runFaultStep runs a subtest while a client writes. Afterwards the cluster must become healthy, and have every row
// that was ever acknowledged. runFaultStep returns the client's errors, and ends the whole test if the step fails.
func (c *cluster) runFaultStep(t *testing.T, name string, step func(*testing.T)) (failures []workload.Failure) {
	hasPassed := t.Run(name, func(t *testing.T) {
		writer := workload.StartWriter(t.Context(), &c.ledger, workload.Options{
			DSN: c.dsn(c.primary) + "&connect_timeout=2", Interval: 10 * time.Millisecond, Timeout: 15 * time.Second,
			ReconnectDelay: 100 * time.Millisecond,
			Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
				// The query needs all shards, so the write gap includes the outage of any group.
				_, err := conn.Exec(ctx, "SELECT FROM numbers WHERE n < 0")
				if err == nil {
					_, err = conn.Exec(ctx, "INSERT INTO numbers VALUES ($1)", n)
				}
				return err
			},
		})
		defer writer.Stop()
		awaitWrites(t, writer)
		began := time.Now()
		step(t)
		c.awaitHealthy(t)
		took := time.Since(began)
		awaitWrites(t, writer)
		writer.Stop()
		failures = c.ledger.Failures(began)
		t.Logf("healthy after %.1f s; longest write gap %.2f s; %d errors; all %d acknowledged rows are present",
			took.Seconds(), c.ledger.LongestGap(began).Took.Seconds(), len(failures), c.checkRows(t))
		for _, f := range failures[:min(len(failures), 3)] {
			t.Logf("error: %v", f)
		}
	})
	if !hasPassed {
		c.printLogEnds(t)
		t.FailNow()
	}
	return failures
}

// printLogEnds prints the last lines of each container's log, for a machine whose files are not kept.
func (c *cluster) printLogEnds(t *testing.T) {
	for _, node := range c.nodes {
		out, _ := tryCommand(c.logsCommand(node)...)
		lines := strings.Split(out, "\n")
		t.Logf("the log of %s ends with:\n%s", node, strings.Join(lines[max(0, len(lines)-10):], "\n"))
	}
}

func awaitWrites(t *testing.T, writer *workload.Writer) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	require.NoError(t, writer.WaitAck(ctx, 30))
}

// checkRows compares the table with the ledger, and returns the number of acknowledged rows.
func (c *cluster) checkRows(t *testing.T) int {
	t.Helper()
	var present []int64
	session := workload.Session{DSN: c.dsn(c.primary), Timeout: time.Minute}
	defer session.Close()
	eventually(t, func() error {
		_, err := session.Do(t.Context(), func(ctx context.Context, conn *pgx.Conn) (err error) {
			rows, _ := conn.Query(ctx, "SELECT n FROM numbers")
			present, err = pgx.CollectRows(rows, pgx.RowTo[int64])
			return err
		})
		return err
	})
	tally := c.ledger.Tally(present)
	if tally.Lost > 0 || tally.Unexpected > 0 {
		t.Fatalf("lost %v, unexpected %v", tally.LostNumbers, tally.UnexpectedNumbers)
	}
	return tally.Acknowledged
}

// saveLogs copies the containers' logs to the directory of the daemons' logs.
func (c *cluster) saveLogs() {
	for _, node := range c.nodes {
		out, err := tryCommand(c.logsCommand(node)...)
		os.WriteFile(filepath.Join(os.Getenv("SANDBOX_LOGS"), node+".log"), fmt.Appendln(nil, out, err), 0o644)
	}
}

func withPrefix(prefix ...string) func(...string) []string {
	return func(args ...string) []string { return slices.Concat(prefix, args) }
}

func (c *cluster) checkSwitchoversKeepSessions(t *testing.T) {
	for group, role := range []string{"the coordinator", "a worker"} {
		failures := c.runStep(t, "switchover of "+role, func(t *testing.T) {
			c.matriarch(t, "switchover", "--group", fmt.Sprint(group), "--yes")
		})
		if len(failures) > 0 {
			t.Errorf("the client noticed the switchover of %s: %v", role, failures)
		}
	}
}

// psql runs SQL as a superuser on the primary of a group.
func (c *cluster) psql(t *testing.T, group int, database, sql string) string {
	t.Helper()
	return c.matriarch(t, "psql", "--group", fmt.Sprint(group), database, "--", "-Atc", sql)
}

func expectEqual(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// awaitBackups waits until each of the first groups has a backup.
func (c *cluster) awaitBackups(t *testing.T, name string, groups int) {
	t.Helper()
	for g := range groups {
		stanza := fmt.Sprintf("--stanza=%s-%d", name, g)
		awaitOutput(t, "full backup", c.command(c.nodes[0], "pgbackrest", stanza, "info")...)
	}
}

// archiveAllRows waits until the backups of that name can restore everything that the groups have committed.
func (c *cluster) archiveAllRows(t *testing.T, name string, groups int) {
	t.Helper()
	c.awaitBackups(t, name, groups)
	c.matriarch(t, "backup", "point", "all-rows")
	for g := range groups {
		segment := c.psql(t, g, "app", "SELECT pg_walfile_name(pg_switch_wal() - 1)")
		awaitOutput(t, segment, c.command(c.nodes[0], "find", fmt.Sprintf("/backup/archive/%s-%d", name, g),
			"-name", segment+"-*.lz4")...)
	}
}
