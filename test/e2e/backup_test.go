package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// createRepository creates the pgBackRest repository that all clusters of these tests share. It configures pgBackRest
// through environment variables, which the agents inherit.
func createRepository() (remove func(), err error) {
	dir, err := os.MkdirTemp("/tmp", "matriarch-repository-")
	if err != nil {
		return nil, err
	}
	if os.Getuid() == 0 {
		chown := exec.Command("chown", "postgres:", dir) //nolint:noctx // It takes milliseconds.
		if out, err := chown.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%w: %s", err, out)
		}
	}
	// An ordinary user may not read the configuration file and the spool of the host. A test configures its own stanza
	// with a file in the include path.
	for name, v := range map[string]string{
		"REPO1_PATH": dir, "START_FAST": "y", "CONFIG": os.DevNull, "CONFIG_INCLUDE_PATH": dir,
		"SPOOL_PATH": filepath.Join(dir, "spool"),
		// The default, gzip, needs several times as much CPU time.
		"COMPRESS_TYPE": "lz4",
	} {
		if err := os.Setenv("PGBACKREST_"+name, v); err != nil {
			return nil, err
		}
	}
	return func() { _ = os.RemoveAll(dir) }, nil
}

func needsPgBackRest(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("pgbackrest"); err != nil {
		t.Skip("needs pgBackRest: make deps installs it")
	}
}

// waitBackups waits until group 0 has at least n backups.
func waitBackups(c *cluster.Cluster, n int) {
	c.T.Helper()
	c.WaitState(fmt.Sprintf("%d backups", n), func(st view.Status) error {
		b := st.State.Groups[0].Backups
		if b.Last != nil && !b.Last.Succeeded() {
			c.T.Fatalf("a backup failed: %s", b.Last.Reason.String())
		}
		if len(b.Catalog) < n {
			return fmt.Errorf("%d backups exist; last: %+v, in progress: %+v", len(b.Catalog), b.Last, b.Run)
		}
		return nil
	})
}

// TestBackups checks that the backup setting alone enables archiving and creates a first backup, that backups continue
// after a switchover, and that a standby fetches WAL from the archive when its primary has removed that WAL.
func TestBackups(t *testing.T) {
	full.Only(t)
	needsPgBackRest(t)
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "--yes", "-p", "max_prepared_transactions=5")
	mustRun(t, nodes[0], "restart", "--group", "0", "--pending", "--yes")
	c.WaitHealthy()
	r := nodes[0].CLI("config", "set", "backup=/no/such/program")
	if r.Code == 0 || !strings.Contains(r.Err, "nothing was changed") {
		t.Errorf("a missing backup program: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	mustRun(t, nodes[0], "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	p := c.WaitPrimary(0)
	writeSegments(p, 1)
	waitStandbysCaughtUp(c, p)
	if r := p.CLI("switchover", "--group", "0", "--yes"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	c.WaitHealthy()
	p = c.WaitPrimary(0, p)
	mustRun(t, others(nodes, p)[0], "backup", "create", "--group", "0", "--full")
	waitBackups(c, 2)
	out := p.CLI("backup", "list").Out
	if !strings.Contains(out, "can be restored to any time from") || strings.Count(out, "\n| 2") != 2 {
		t.Errorf("backup list: %s", out)
	}
	if r := p.CLI("backup", "verify"); r.Code != 0 {
		t.Errorf("backup verify: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	if r := p.CLI("backup", "test"); r.Code != 0 || !strings.Contains(r.Out, "restore test done in") {
		t.Errorf("backup test: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	for _, n := range nodes {
		if _, err := os.Lstat(n.DataDir() + ".restore"); err == nil {
			c.Eventually("the copy of the restore test is gone", func() error {
				if _, err := os.Lstat(n.DataDir() + ".restore"); err == nil {
					return errors.New("the directory still exists")
				}
				return nil
			})
		}
	}

	restoreOneTable(t, c, p)

	s := others(nodes, p)[1]
	if r := p.CLI("config", "set", "-p", "max_slot_wal_keep_size=16MB", "-p", "wal_keep_size=0"); r.Code != 0 {
		t.Fatalf("%s%s", r.Out, r.Err)
	}
	replayLSN, err := cluster.Query[string](s, "postgres", "SELECT pg_last_wal_replay_lsn()::text")
	require.NoError(t, err)
	s.PowerOff()
	c.Eventually("the primary has removed what the standby needs", func() error {
		writeSegments(p, 1)
		p.Exec("postgres", "CHECKPOINT")
		there, err := cluster.Query[bool](p, "postgres",
			"SELECT EXISTS (SELECT FROM pg_ls_waldir() WHERE name = pg_walfile_name($1::pg_lsn))", replayLSN)
		if err == nil && there {
			err = errors.New("the segment still exists")
		}
		return err
	})
	s.Start()
	c.WaitHealthy()
	if aside, _ := filepath.Glob(s.DataDir() + ".set-aside*"); len(aside) > 0 {
		t.Errorf("the standby was cloned although the archive has the missing WAL: %v", aside)
	}
}

// restoreOneTable finds a dropped table with 'backup open', whose command is then killed.
func restoreOneTable(t *testing.T, c *cluster.Cluster, p *cluster.Node) {
	t.Helper()
	p.Exec(cluster.Database, "BEGIN; CREATE TABLE orders AS SELECT 'kept' AS what; PREPARE TRANSACTION 'orders'",
		"COMMIT PREPARED 'orders'")
	file, err := cluster.Query[string](p, cluster.Database, "SELECT pg_relation_filepath('orders')")
	require.NoError(t, err)
	beforeDrop, err := cluster.Query[time.Time](p, "postgres", "SELECT clock_timestamp()")
	require.NoError(t, err)
	p.Exec(cluster.Database, "DROP TABLE orders")
	tools, err := host.FindTools(pgtest.Bin())
	require.NoError(t, err)
	commits := manual(t, "Find the time of the mistake").run(p,
		"/var/lib/matriarch/pgdata", p.DataDir(), "/usr/lib/postgresql/15/bin", tools.Dir)
	require.Contains(t, commits, file)

	past := openPast(t, p, beforeDrop)
	require.Equal(t, "kept\n", past.query("SELECT what FROM orders"))
	require.Contains(t, p.CLI("backup", "open", "--to", "latest").Err, "another copy is open")
	past.end(syscall.SIGKILL)
}
