package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// privateInstallation is one node's view of PostgreSQL's installation, in which a test can replace the files of Citus.
// PostgreSQL finds its libraries and extensions relative to its executable.
type privateInstallation struct{ bin, lib, extensions string }

func newPrivateInstallation(t *testing.T, root string) privateInstallation {
	t.Helper()
	out, err := exec.Command(filepath.Join(pgtest.Bin(), "pg_config"), "--bindir", "--pkglibdir", "--sharedir").Output()
	failOn(t, err)
	dirs := strings.Fields(string(out))
	dirs = append(dirs, filepath.Join(dirs[2], "extension"))
	for _, dir := range dirs {
		failOn(t, os.MkdirAll(root+dir, 0o755))
	}
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		failOn(t, err)
		for _, e := range entries {
			if err := os.Symlink(filepath.Join(dir, e.Name()), filepath.Join(root+dir, e.Name())); !os.IsExist(err) {
				failOn(t, err)
			}
		}
	}
	p := privateInstallation{root + dirs[0], root + dirs[1], root + dirs[3]}
	replaceFile(t, filepath.Join(p.bin, "postgres"), func(program []byte) []byte {
		// The builds of conda-forge use only their compiled-in directories, which are followed by room for longer ones.
		for _, dir := range dirs[1:3] {
			padded := dir + strings.Repeat("\x00", len(root)+1)
			program = bytes.ReplaceAll(program, []byte(padded), []byte(root+dir+"\x00"))
		}
		return program
	})
	return p
}

func failOn(t *testing.T, err error) {
	t.Helper()
	require.NoError(t, err)
}

// replaceFile replaces a file or a link atomically with an edited copy, as a package manager does.
func replaceFile(t *testing.T, path string, edit func([]byte) []byte) {
	t.Helper()
	data, err := os.ReadFile(path)
	failOn(t, err)
	failOn(t, os.WriteFile(path+".new", edit(data), 0o755))
	failOn(t, os.Rename(path+".new", path))
}

// installNextCitus imitates the package of the release next, such as 14.0, by changing the version in the files of the
// release old. It works with the stand-in and with real Citus.
func (p privateInstallation) installNextCitus(t *testing.T, old, next string) {
	t.Helper()
	version := regexp.MustCompile(regexp.QuoteMeta(old) + `((?:[.-]\d+)?[\x00'])`)
	raise := func(data []byte) []byte { return version.ReplaceAll(data, []byte(next+"$1")) }
	controls, err := filepath.Glob(filepath.Join(p.extensions, "citus*.control"))
	failOn(t, err)
	for _, control := range controls {
		name := strings.TrimSuffix(filepath.Base(control), ".control")
		failOn(t, os.WriteFile(filepath.Join(p.extensions, name+"--"+old+"-1--"+next+"-1.sql"), nil, 0o644))
		replaceFile(t, filepath.Join(p.lib, name+".so"), raise)
		replaceFile(t, control, raise)
	}
}

// TestCitusUpgrade upgrades Citus to the next major version, in a cluster in which group 2 has no standby. It then
// gives the extension its old version again, and checks that primaries can change before the command repairs that.
func TestCitusUpgrade(t *testing.T) {
	full.Only(t)
	needsCitus(t)
	t.Parallel()
	c := cluster.New(t)
	installations := map[string]privateInstallation{}
	for _, name := range []string{"c1", "c2", "a1", "a2", "b1"} {
		installations[name] = newPrivateInstallation(t, filepath.Join(c.Dir, "installation-"+name))
		c.Flags = []string{"--pg-bin", installations[name].bin}
		if name == "c1" {
			c.Bootstrap(name)
		} else {
			c.Join(strings.IndexByte("cab", name[0]), name)
		}
	}
	c.WaitHealthy()
	b1 := c.Named("b1")
	waitMetadataInSync(c, b1)
	mustRun(t, b1, "citus", "drain", "2", "--undo") // The group has no standby.
	c.WaitPrimary(0).Exec("app", "CREATE TABLE facts (id bigint)",
		"SELECT create_distributed_table('facts', 'id', shard_count => 4)",
		"INSERT INTO facts SELECT generate_series(1, 100)")
	b1.Exec("postgres", "CREATE DATABASE unlisted")
	b1.Exec("unlisted", "CREATE EXTENSION citus")
	if _, err := os.Stat(filepath.Join(installations["b1"].extensions, "citus_columnar.control")); err == nil {
		b1.Exec("unlisted", "CREATE EXTENSION IF NOT EXISTS citus_columnar")
	}
	library, err := cluster.Query[string](b1, "app", "SHOW citus.version")
	failOn(t, err)
	var major, minor int
	_, err = fmt.Sscanf(library, "%d.%d", &major, &minor)
	failOn(t, err)
	oldRelease, nextRelease := fmt.Sprintf("%d.%d", major, minor), fmt.Sprintf("%d.0", major+1)
	install := func(t *testing.T, names []string) {
		for _, name := range names {
			installations[name].installNextCitus(t, oldRelease, nextRelease)
		}
	}
	standbys := func() (names []string) {
		for _, n := range others(c.Nodes, c.WaitPrimary(0), c.WaitPrimary(1), b1) {
			names = append(names, n.Name)
		}
		return names
	}

	c.Run("the standbys are first", func(t *testing.T) {
		install(t, upgradeCitus(c, true, standbys()...))
		upgradeCitus(c, false, "b1")
		waitForText(c, "100", c.WaitPrimary(0), "app", "SELECT count(*)::text FROM facts")
		c.Eventually("a standby with the new library serves no readers", func() error {
			if code := httpStatus(t, c.Named(standbys()[0]), "/replica"); code != http.StatusServiceUnavailable {
				return fmt.Errorf("/replica answers %d", code)
			}
			return nil
		})
	})
	followRunbook(c, "citus-version", func(t *testing.T, o *operator) {
		o.waitProblem("citus-upgrade")
		install(t, []string{"b1"})
		o.runNext(b1, "restart primary b1", "switch over group 1", "switch over group 0")
		o.waitProblem("citus-version")
		t.Log(o.runNext(b1, "The upgrade is not finished"))
		o.waitResolved("citus-version")
		waitForText(c, "100", c.WaitPrimary(0), "app", "SELECT count(*)::text FROM facts")

		install(t, upgradeCitus(c, false, standbys()...))
		upgradeCitus(c, true, standbys()...)
		o.waitResolved("citus-upgrade")
		const versions = "SELECT string_agg(DISTINCT extversion, ' ') FROM pg_extension WHERE extname ~ '^citus'"
		waitForText(c, nextRelease+"-1", b1, "unlisted", versions)
		for _, n := range c.Nodes {
			waitForText(c, nextRelease+"-1", n, "app", versions)
		}
	})
	c.Run("primaries change under an old extension", func(t *testing.T) {
		c.WaitHealthy()
		for g := range 3 {
			c.WaitPrimary(g).Exec("app",
				"UPDATE pg_extension SET extversion = '"+oldRelease+"-1' WHERE extname = 'citus'")
		}
		if r := b1.CLI("citus", "status", "--check"); r.Code != 1 || !strings.Contains(r.Out, "ALTER EXTENSION") {
			t.Errorf("citus status does not name the mismatch: %+v", r)
		}
		runCommand(c, b1, "switchover", "--group", "0", "--yes")
		runCommand(c, b1, "restart", "--group", "2", "--yes")
		old := c.WaitPrimary(1)
		old.PowerOff()
		next := c.WaitPrimary(1, old)
		for _, n := range []*cluster.Node{c.WaitPrimary(0), next, b1} {
			waitForText(c, next.IP, n, "app",
				"SELECT nodename FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'")
		}
		old.Start()
		upgradeCitus(c, true, standbys()...)
		waitForText(c, "100", c.WaitPrimary(0), "app", "SELECT count(*)::text FROM facts")
		waitMetadataInSync(c, b1)
	})
}

// upgradeCitus runs 'matriarch upgrade citus', checks its result, and returns the hosts that need the package next.
func upgradeCitus(c *cluster.Cluster, wantFinished bool, wantNext ...string) []string {
	c.T.Helper()
	r := runCommand(c, c.Named("b1"), "upgrade", "citus", "--yes", "--output", "json")
	c.T.Log(r.Err)
	var got struct {
		Finished  bool     `json:"finished"`
		NextHosts []string `json:"next_hosts"`
	}
	failOn(c.T, json.Unmarshal([]byte(r.Out), &got))
	slices.Sort(got.NextHosts)
	slices.Sort(wantNext)
	if got.Finished != wantFinished || !slices.Equal(got.NextHosts, wantNext) {
		c.T.Fatalf("want finished=%v and the next hosts %v, got %s", wantFinished, wantNext, r.Out)
	}
	return got.NextHosts
}

// waitForText waits until a query returns want in a new session.
func waitForText(c *cluster.Cluster, want string, n *cluster.Node, database, sql string) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("%s returns %s on %s", sql, want, n.Name), func() error {
		ctx := c.T.Context()
		conn, err := n.Connect(ctx, database)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var got string
		err = conn.QueryRow(ctx, sql).Scan(&got)
		if err == nil && got != want {
			err = fmt.Errorf("got %s", got)
		}
		return err
	})
}
