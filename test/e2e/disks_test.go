package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// TestDisks checks that a WAL disk and tablespaces keep their locations through clones, a restore and a failover. Some
// of the tablespaces are created or dropped after the backup. No clone or restore may write into the files of another
// data directory.
func TestDisks(t *testing.T) {
	needsPgBackRest(t)
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	dir := func(node, part string) string { return makePostgresDir(c, "disk-"+node+"-"+part) }
	p := c.Bootstrap("n1", "--wal-dir", dir("n1", "wal"))
	c.WaitPrimary(0)
	c.JoinArbiter("vote")
	c.WaitHealthy()
	create := func(name, place string) {
		p.Exec(cluster.Database, "CREATE TABLESPACE "+name+" LOCATION '"+dir("n1", place)+"'",
			"CREATE TABLE "+name+" TABLESPACE "+name+" AS SELECT n FROM generate_series(1, 1000) n")
	}
	drop := func(name string) { p.Exec(cluster.Database, "DROP TABLE "+name, "DROP TABLESPACE "+name) }
	wantLocations := func(n *cluster.Node, spaces map[string]string) {
		t.Helper()
		if to, err := os.Readlink(filepath.Join(n.DataDir(), "pg_wal")); filepath.Dir(to) != dir(n.Name, "wal") {
			t.Errorf("%s has its WAL in %q: %v", n.Name, to, err)
		}
		for name, place := range spaces {
			waitSQLTrue(c, n, "starts_with(pg_tablespace_location(oid), $1) FROM pg_tablespace WHERE spcname = $2",
				dir(n.Name, place)+"/matriarch-", name)
			waitSQLTrue(c, n, "count(*) > 0 FROM "+name)
		}
		if links, err := os.ReadDir(filepath.Join(n.DataDir(), "pg_tblspc")); len(links) != len(spaces) {
			t.Errorf("%s has the tablespaces %v: %v", n.Name, links, err)
		}
	}
	create("kept", "a")
	create("early", "b")
	create("late", "c")
	runAndCapture(c, p, "config", "set", "backup=pgbackrest", "replica_sources=backup")
	waitBackups(c, 1)
	drop("early")
	create("accounts", "b") // In the backup, another tablespace has this location.
	to := deleteAccounts(t, p)
	drop("late")
	create("after", "c")
	p.Exec(cluster.Database, "VACUUM FREEZE accounts", "CHECKPOINT")
	file, err := cluster.Query[string](p, cluster.Database, "SELECT pg_relation_filepath('accounts')")
	require.NoError(t, err)
	living, err := os.Stat(filepath.Join(p.DataDir(), file))
	require.NoError(t, err)

	flags := []string{"--wal-dir", dir("n2", "wal")}
	for _, place := range []string{"a", "b", "c"} {
		flags = append(flags, "--tablespace-map", dir("n1", place)+"="+dir("n2", place))
	}
	s := joinWith(c, "n2", flags...)
	waitCloned(c, s, "backup ")
	wantLocations(s, map[string]string{"kept": "a", "accounts": "b", "after": "c"})
	if left, err := os.ReadDir(dir("n2", "b")); len(left) != 1 {
		t.Errorf("the directory of a dropped tablespace remains: %v: %v", left, err)
	}

	runAndCapture(c, p, "backup", "create") // The restore abandons the history of this backup.
	runAndCapture(c, p, "restore", "--to", to, "--yes")
	then := map[string]string{"kept": "a", "accounts": "b", "late": "c"}
	for _, n := range []*cluster.Node{p, s} {
		waitSQLTrue(c, n, "count(*) = 1000 FROM accounts")
		wantLocations(n, then)
	}
	waitCloned(c, s, "backup ")
	aside, _ := filepath.Glob(filepath.Join(p.DataDir()+".set-aside-*", file))
	if len(aside) != 1 {
		t.Fatalf("set aside: %v", aside)
	}
	now, err := os.Stat(aside[0])
	require.NoError(t, err, "a clone or restore has written into the live tablespace")
	require.True(t, now.ModTime().Equal(living.ModTime()))

	out := manual(t, "Where new standbys come from").run(p, "--wait", "--wait --yes")
	if !strings.Contains(out, "was cloned from n1") || !strings.Contains(out, "was cloned from backup") {
		t.Errorf("the manual's clones: %s", out)
	}
	c.WaitHealthy()
	wantLocations(s, then)

	p.PowerOff()
	c.WaitPrimary(0, p).Exec(cluster.Database, "INSERT INTO accounts VALUES (0)")
	p.Start()
	c.WaitHealthy()
	waitSQLTrue(c, p, "count(*) = 1001 FROM accounts")
	wantLocations(p, then)
}
