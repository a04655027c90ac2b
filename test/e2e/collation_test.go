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

// TestFailoverAvoidsHostThatSortsDifferently loses the primary while only a standby with another C library has the last
// commits. The other standby must get them, and become the primary.
func TestFailoverAvoidsHostThatSortsDifferently(t *testing.T) {
	full.Only(t)
	c := cluster.New(t)
	c.Flags = []string{"--pg-bin", pgtest.Bin()}
	library := buildOtherLibc(c)
	primary := c.Bootstrap("a")
	fit := c.Join(0, "c")[0]
	t.Setenv("LD_PRELOAD", library)
	upgraded := c.Join(0, "b")[0]
	t.Setenv("LD_PRELOAD", "")
	c.WaitHealthy()
	primary.Exec("app", "CREATE COLLATION english (locale = 'en_US.UTF-8')",
		"CREATE TABLE words (w text COLLATE english)")
	waitCollationProblems(c, upgraded)
	daemons, err := cluster.Query[int](upgraded, "postgres",
		"SELECT count(*) FROM pg_stat_activity WHERE application_name = 'Citus Maintenance Daemon'")
	require.NoError(t, err)
	require.Zero(t, daemons)

	fit.Interrupt()
	primary.Exec("app", "INSERT INTO words SELECT repeat('x', 1000) FROM generate_series(1, 40000)") // three segments
	primary.PowerOff()
	fit.Start()
	require.Equal(t, fit.Name, c.WaitPrimary(0, primary).Name)
	wantNumber(t, fit, "SELECT count(*) FROM words", 40000)
}

// TestOperatingSystemUpgrade upgrades the operating system of two Citus groups, and follows the runbook.
func TestOperatingSystemUpgrade(t *testing.T) {
	full.Only(t)
	t.Cleanup(func() {
		if t.Skipped() {
			followedRunbooks.Store("collation", true)
		}
	})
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

	followRunbook(c, "collation", func(t *testing.T, o *operator) {
		upgrade(standbys)
		waitCollationProblems(c, standbys...)
		o.waitProblem("collation-differs")
		t.Log(o.runNext(c1, standbys[0].Name, standbys[1].Name))
		for i, group := range []string{"1", "0"} {
			wantRefusal(t, c1.CLI("switchover", "--group", group, "--dry-run"), "another collation version")
			wantRefusal(t, c1.CLI("switchover", "--group", group, "--yes"), "another collation version")
			if i > 0 {
				o.repeatBlock()
			}
			t.Log(o.with("G", group).runNext(c1, "another collation version"))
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
			for i, db := range []string{"app", "postgres", "template1"} {
				if group > 0 || i > 0 {
					o.repeatBlock()
				}
				t.Log(o.with("G", fmt.Sprint(group)).with("DB", db).runNext(c1))
			}
			for _, file := range query[[]int64](t, primary, indexesSQL) {
				require.NotContains(t, before, file, "an index in group %d was not rebuilt", group)
			}
		}
		waitCollationProblems(c)
		o.waitResolved("collation-differs")

		t.Log(o.with("G", "0").with("DB", "app").with("VALUE", "rebuilt").runNext(c1))
		const countSQL = "SELECT count(*) FROM pg_db_role_setting WHERE 'matriarch.sort_order=rebuilt' = ANY(setconfig)"
		require.Equal(t, 1, query[int](t, c.WaitPrimary(0), countSQL))
		require.Zero(t, query[int](t, c.WaitPrimary(1), countSQL), "a confirmation has reached another group")
	})
	wantNumber(t, c.WaitPrimary(0), "SELECT count(*) FROM words", 100)
}
