package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// buildOtherLibc provides the locale en_US.UTF-8, and returns a library that reports another version of the C library.
func buildOtherLibc(c *cluster.Cluster) (library string) {
	const locale = "/usr/lib/locale/C.utf8"
	_, noLocale := os.Stat(locale)
	if _, noCompiler := exec.LookPath("cc"); noLocale != nil || noCompiler != nil {
		c.T.Skip("needs a C compiler and " + locale)
	}
	require.NoError(c.T, os.Symlink(locale, filepath.Join(c.Dir, "en_US.UTF-8")))
	c.T.Setenv("LOCPATH", c.Dir)
	library = filepath.Join(c.Dir, "libc.so")
	runShell(c.T, `echo 'const char *gnu_get_libc_version(void) { return "2.99"; }' |
		cc -shared -fPIC -xc - -o `+library)
	return library
}

// waitCollationProblems waits until exactly the given nodes report another collation version.
func waitCollationProblems(c *cluster.Cluster, nodes ...*cluster.Node) {
	c.T.Helper()
	c.WaitState("the expected nodes have another collation version", func(st view.Status) error {
		for _, n := range c.Nodes {
			differs := st.State.Nodes[n.ID()].Report.Conditions.Has(fsm.CollationMismatch)
			if differs != slices.Contains(nodes, n) {
				return fmt.Errorf("%s differs: %v", n.Name, differs)
			}
		}
		return nil
	})
}

// TestOperatingSystemUpgrade follows the guide's upgrade of the operating system, in a coordinator and a worker group.
func TestOperatingSystemUpgrade(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	if pgtest.Tools(t).Version.Major() < 15 {
		t.Skip("this version does not record a database's collation version")
	}
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	library := buildOtherLibc(c)
	c1 := c.Bootstrap("c1", "--initdb", "locale=en_US.UTF-8")
	c.Join(0, "c2")
	c.Join(1, "w1", "w2")
	c.WaitHealthy()
	primaries := []*cluster.Node{c.WaitPrimary(0), c.WaitPrimary(1)}
	standbys := others(c.Nodes, primaries...)
	waitMetadataInSync(c, c1)
	primaries[0].Exec("app", "CREATE TABLE words (w text PRIMARY KEY)", "SELECT create_distributed_table('words', 'w')",
		"INSERT INTO words SELECT generate_series(1, 100)")
	upgrade := func(nodes []*cluster.Node) {
		for _, n := range nodes {
			n.Interrupt()
			t.Setenv("LD_PRELOAD", library)
			n.Start()
			t.Setenv("LD_PRELOAD", "")
			c.WaitHealthy()
		}
	}

	upgrade(standbys)
	waitCollationProblems(c, standbys...)
	t.Log(runCommand(c, c1, "status").Out)
	for _, group := range []string{"1", "0"} {
		wantRefusal(t, c1.CLI("switchover", "--group", group, "--dry-run"), "another collation version")
		refused := c1.CLI("switchover", "--group", group, "--yes")
		wantRefusal(t, refused, "another collation version")
		forced := runCommand(c, c1, "switchover", "--group", group, "--force", "--yes")
		require.Contains(t, forced.Out, "another collation version")
		t.Log(refused.Err, forced.Err, forced.Out)
		c.WaitHealthy()
	}
	upgrade(primaries)
	waitCollationProblems(c, c.Nodes...)

	for group := range 2 {
		primary := c.WaitPrimary(group)
		const indexesSQL = `SELECT array_agg(pg_relation_filenode(indexrelid)::int8) FROM pg_index
			WHERE indexrelid::regclass::text LIKE 'words%'`
		before := query[[]int64](t, primary, indexesSQL)
		require.NotEmpty(t, before)
		for _, db := range []string{"app", "postgres", "template1"} {
			r := runCommand(c, c1, "psql", "--group", fmt.Sprint(group), db, "--", "-v", "ON_ERROR_STOP=1",
				"-c", "SET citus.enable_ddl_propagation = off", "-c", "REINDEX DATABASE "+db,
				"-c", "ALTER DATABASE "+db+" REFRESH COLLATION VERSION")
			t.Log(r.Err, r.Out)
		}
		for _, file := range query[[]int64](t, primary, indexesSQL) {
			require.NotContains(t, before, file, "an index in group %d was not rebuilt", group)
		}
	}
	waitCollationProblems(c)
	wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM words", 100)
}
