package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

func TestInvalidInitOptionsAreRefused(t *testing.T) {
	t.Parallel()
	n := cluster.New(t).NewNode("db1", 0)
	for flags, want := range map[string]string{
		"--initdb auth=trust":       "not supported",
		"--initdb locale":           "needs a value",
		"--initdb locale=xx_YY":     "xx_YY",
		"--initdb encoding=LATIN1":  "encoding mismatch",
		"--initdb wal-segsize=48":   "power of two",
		"--initdb locale=C --adopt": "cannot be used with --adopt",
		"--post-init /etc/passwd":   "cannot execute",
		"--post-init script":        "absolute path",
	} {
		wantOutput(t, n.BootstrapOnly(strings.Fields(flags)...), false, want)
		wantNoNodeFiles(t, n)
	}
}

// TestInitOptionsReachEveryGroup checks the locale and the post-init script in a Citus cluster. The script fails at
// first.
func TestInitOptionsReachEveryGroup(t *testing.T) {
	full.Only(t)
	t.Parallel()
	needsCitus(t)
	c := cluster.New(t)
	if pgtest.Tools(t).Version.Major() < 15 {
		t.Skip("initdb supports ICU from PostgreSQL 15 on")
	}
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	script := filepath.Join(c.Dir, "post-init")
	writeScript := func(line string) {
		if err := os.WriteFile(script, []byte("#!/bin/sh\n"+line), 0o755); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
	}
	writeScript("exit 17")
	first := c.Bootstrap("c1", "--initdb", "locale-provider=icu", "--initdb", "icu-locale=de", "--post-init", script)
	c.Eventually("status shows the failure", func() error {
		if out := first.CLI("status").Out; !strings.Contains(out, "exit status 17") {
			return errors.New(out)
		}
		return nil
	})
	writeScript(`psql -d template1 -c "CREATE TABLE words AS SELECT unnest('{Z,a}'::text[]) AS word"`)
	c.WaitPrimary(0)
	c.Join(1, "w1")
	c.WaitHealthy()
	for _, n := range c.Nodes {
		if got, err := cluster.Query[string](n, "app", "SELECT min(word) FROM public.words"); got != "a" {
			t.Errorf("%s sorts %q first: %v", n.Name, got, err)
		}
	}
}

// TestLargeWALSegments runs a backup, a failover, a rewind and a restore with segments of 64 MB.
func TestLargeWALSegments(t *testing.T) {
	full.Only(t)
	t.Parallel()
	needsPgBackRest(t)
	c := cluster.New(t)
	c.WALSegmentMB = 64
	c.Bootstrap("db1")
	old := c.WaitPrimary(0)
	c.Join(0, "db2", "db3")
	c.WaitHealthy()
	mustRun(t, old, "config", "set", "backup=pgbackrest")
	waitBackups(c, 1)
	w := c.Write(0)
	w.WaitAck()
	old.FreezeSenders()
	old.Exec("app", "SET synchronous_commit = local", "CREATE TABLE diverged ()")
	before := inode(t, old.DataDir())
	old.PowerOff()
	p := c.WaitPrimary(0, old)
	old.Start()
	c.WaitHealthy()
	w.Check()
	if inode(t, old.DataDir()) != before || query[bool](t, old, "SELECT to_regclass('diverged') IS NOT NULL") {
		t.Error("the former primary was not rewound")
	}
	if got := query[string](t, p, "SHOW wal_segment_size"); got != "64MB" {
		t.Errorf("wal_segment_size is %s", got)
	}
	writeSegments(p, 1)
	mustRun(t, p, "backup", "verify")
	wantOutput(t, p.CLI("backup", "test"), true, "restore test done in")
}
