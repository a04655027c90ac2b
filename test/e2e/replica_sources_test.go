package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// runAndCapture runs a command that must succeed, and returns its standard output and standard error.
func runAndCapture(c *cluster.Cluster, n *cluster.Node, args ...string) string {
	c.T.Helper()
	r := n.CLI(args...)
	if r.Code != 0 {
		c.T.Fatalf("%v: exit %d %s%s", args, r.Code, r.Out, r.Err)
	}
	return r.Out + r.Err
}

// waitSQLTrue waits until an SQL expression is true.
func waitSQLTrue(c *cluster.Cluster, n *cluster.Node, sql string, args ...any) {
	c.T.Helper()
	c.Eventually(n.Name+": "+sql, func() error {
		yes, err := cluster.Query[bool](n, cluster.Database, "SELECT "+sql, args...)
		if err == nil && !yes {
			err = errors.New("false")
		}
		return err
	})
}

// makePostgresDir creates a directory that PostgreSQL's account owns.
func makePostgresDir(c *cluster.Cluster, name string) string {
	c.T.Helper()
	dir := filepath.Join(c.Dir, name)
	err := os.MkdirAll(dir, 0o700)
	if err == nil && os.Getuid() == 0 {
		uid, gid := cluster.IDs(c.T, "postgres")
		err = os.Chown(dir, int(uid), int(gid))
	}
	require.NoError(c.T, err)
	return dir
}

// waitCloned waits until the node is cloned and the cluster is healthy. The name of the source must start with from.
func waitCloned(c *cluster.Cluster, n *cluster.Node, from string) {
	c.T.Helper()
	c.Eventually(n.Name+" is cloned", func() error {
		st, err := n.Status()
		if err != nil || st.Self == nil || st.Self.Cloned == nil || st.Self.Report.State != "streaming" {
			return errors.Join(err, errors.New("not yet"))
		}
		if !strings.HasPrefix(st.Self.Cloned.From, from) {
			c.T.Fatalf("%s was not cloned from %s: %+v", n.Name, from, st.Self.Cloned)
		}
		return nil
	})
	c.WaitHealthy()
}

// recycleCurrentWAL generates WAL until the primary has removed its current segment.
func recycleCurrentWAL(c *cluster.Cluster, p *cluster.Node) {
	c.T.Helper()
	name, err := cluster.Query[string](p, "postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
	require.NoError(c.T, err)
	c.Eventually("the primary has removed "+name, func() error {
		writeSegments(p, 1)
		p.Exec("postgres", "CHECKPOINT")
		if _, err := os.Stat(filepath.Join(p.DataDir(), "pg_wal", name)); err == nil {
			return errors.New("the segment still exists")
		}
		return nil
	})
}

// hookedBackupScript is the backup script directory.sh with hooks that can block or fail each of its subcommands.
type hookedBackupScript struct {
	c   *cluster.Cluster
	dir string
}

func newHookedBackupScript(c *cluster.Cluster) hookedBackupScript {
	s := hookedBackupScript{c, makePostgresDir(c, "repository")}
	script, err := os.ReadFile("../../deploy/backup/directory.sh")
	head := "#!/bin/bash\nBACKUP_DIR=" + s.dir + `
hold() { touch "$BACKUP_DIR/held"; while [ -e "$BACKUP_DIR/$1" ]; do sleep 0.1; done; }
eval "$(cat "$BACKUP_DIR/$1" 2>/dev/null)"
`
	require.NoError(c.T, errors.Join(err, os.WriteFile(s.dir+".sh", append([]byte(head), script...), 0o755)))
	runAndCapture(c, c.Nodes[0], "config", "set", "backup="+s.dir+".sh", "restore_test_every=off")
	waitBackups(c, 1)
	return s
}

// setHook makes the script run a shell command at the start of the given subcommand.
func (s hookedBackupScript) setHook(subcommand, command string) (undo func()) {
	path := filepath.Join(s.dir, subcommand)
	marker := filepath.Join(s.dir, "held")
	require.NoError(s.c.T, errors.Join(os.RemoveAll(marker), os.WriteFile(path, []byte(command), 0o644)))
	return func() { _ = os.Remove(path) }
}

// holdClone starts a clone from a backup, and waits until the script blocks in the given subcommand.
func (s hookedBackupScript) holdClone(n *cluster.Node, subcommand string, flags ...string) (release func()) {
	release = s.setHook(subcommand, "hold "+subcommand)
	runAndCapture(s.c, n, append([]string{"reinit", n.Name, "--from-backup", "--yes"}, flags...)...)
	s.c.Eventually("the clone has reached "+subcommand, func() error { return os.Remove(filepath.Join(s.dir, "held")) })
	return release
}

// TestStandbyFromBackup clones a standby from a backup of an older timeline, after the primary has removed the WAL
// since that backup. The old data is deleted first, and the host loses power during the clone. The standby must still
// start streaming, without a further clone from the primary, and must be promotable.
func TestStandbyFromBackup(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	repo := newHookedBackupScript(c)
	w := c.Write(0)
	s := c.WaitPrimary(0)
	runAndCapture(c, s, "config", "set", "-p", "wal_keep_size=0")
	switchOver(c, s, "--yes")
	p := c.WaitPrimary(0, s)
	c.WaitHealthy()
	p.Exec("postgres", "ALTER SYSTEM SET geqo_effort = 7")

	// The script blocks at the second WAL segment.
	release := repo.setHook("get", `case $2 in *.history) ;; *) mkdir "$BACKUP_DIR/first" || hold get ;; esac`)
	runAndCapture(c, s, "reinit", s.Name, "--from-backup", "--yes", "--one-copy")
	c.Eventually("list shows the replay", func() error {
		if out := p.CLI("list").Out; !strings.Contains(out, s.Name+": replaying WAL [") {
			return errors.New(out)
		}
		return os.Remove(filepath.Join(repo.dir, "held"))
	})
	_, err := os.Stat(s.DataDir())
	require.Error(t, err, "the old data directory was not deleted before the clone")
	s.PowerOff()
	release()
	release = repo.setHook("get", "hold get")
	s.Start()
	c.Eventually("the clone has restarted", func() error { return os.Remove(filepath.Join(repo.dir, "held")) })
	// The node's replication slot does not retain this WAL.
	recycleCurrentWAL(c, p)
	release()
	waitCloned(c, s, "backup ")
	if left, _ := filepath.Glob(s.DataDir() + ".*"); len(left) > 0 {
		t.Errorf("files are left next to the data directory: %v", left)
	}
	waitSQLTrue(c, s, "current_setting('geqo_effort') = '7'")

	switchOver(c, p, "--yes", "--candidate", s.Name)
	c.WaitPrimary(0, others(nodes, s)...)
	w.Check()
	runAndCapture(c, s, "backup", "create")
	runAndCapture(c, s, "backup", "verify")
}

// TestCloneFallsBackToMember checks that a clone falls back to a member if the backup is unusable, and that the old
// data counts in an election until the clone is complete.
func TestCloneFallsBackToMember(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	repo := newHookedBackupScript(c)
	w := c.Write(0)
	p := c.WaitPrimary(0)
	s := others(nodes, p)[0]
	writeSegments(p, 1)
	lost, err := cluster.Query[string](p, "postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
	require.NoError(t, err)
	for _, tc := range []struct{ subcommand, command, want string }{
		{"restore", "echo damaged >&2; exit 11", "exit status 11"},
		{"get", "[ $2 != " + lost + " ] || exit 44", "the archived WAL ends at"},
		{"get", "echo unreachable >&2; exit 12", "exit status 12"},
		{"restore", "echo 'echo disk full >&2; exit 13' >$BACKUP_DIR/push", "exit status 13"},
	} {
		undo := repo.setHook(tc.subcommand, tc.command)
		out := runAndCapture(c, p, "reinit", s.Name, "--from-backup", "--wait", "--yes")
		if !strings.Contains(out, "was cloned from "+p.Name) || !strings.Contains(out, tc.want) {
			t.Errorf("%+v: %s", tc, out)
		}
		undo()
		c.WaitHealthy()
	}
	repo.setHook("push", "")
	writeSegments(p, 1)
	runAndCapture(c, p, "backup", "create")

	defer repo.holdClone(s, "restore")()
	p.PowerOff()
	c.WaitPrimary(0, p)
	p.Start()
	c.WaitHealthy()
	w.Check()
}

// TestCloneOnSmallDisk checks a standby that needs a new clone, on a disk that is too small for two data directories.
// The standby must retain its old data until replica_one_copy allows it to delete the data first.
func TestCloneOnSmallDisk(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	disk := makePostgresDir(c, "small")
	if err := unix.Mount("none", disk, "tmpfs", 0, "size=1g"); err != nil {
		t.Skipf("needs the right to mount: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	p := c.Bootstrap("n1")
	c.WaitPrimary(0)
	c.JoinArbiter("vote")
	c.WaitHealthy()
	ts := makePostgresDir(c, "ts")
	p.Exec(cluster.Database,
		"CREATE TABLESPACE ts LOCATION '"+ts+"'",
		"CREATE TABLE large TABLESPACE ts AS SELECT n, repeat('x', 1000) FROM generate_series(1, 10000) n")
	s := joinWith(c, "n2", "--tablespace-map", ts+"="+disk)
	waitCloned(c, s, p.Name)
	require.NoError(t, unix.Mount("none", disk, "tmpfs", unix.MS_REMOUNT, "size=16m"))
	if r := p.CLI("reinit", s.Name, "--yes"); r.Code == 0 || !strings.Contains(r.Err, "--one-copy") {
		t.Errorf("a second copy: exit %d %s%s", r.Code, r.Out, r.Err)
	}
	runAndCapture(c, p, "reinit", s.Name, "--one-copy", "--wait", "--yes")

	runAndCapture(c, p, "config", "set", "-p", "max_slot_wal_keep_size=16MB", "-p", "wal_keep_size=0")
	s.PowerOff()
	recycleCurrentWAL(c, p)
	s.Start()
	c.Eventually("the standby reports too little free space", func() error {
		st, err := s.Status()
		if err != nil || st.Self == nil || !strings.Contains(st.Self.LastFailure, "not enough free space") {
			return errors.Join(err, fmt.Errorf("%+v", st.Self))
		}
		return nil
	})
	runAndCapture(c, p, "config", "set", "replica_one_copy=true")
	waitCloned(c, s, p.Name)
	waitSQLTrue(c, s, "count(*) = 10000 FROM large")
}

func joinWith(c *cluster.Cluster, name string, flags ...string) *cluster.Node {
	c.T.Helper()
	n := c.NewNode(name, 0)
	c.Eventually("the cluster admits "+name, func() error {
		if r := n.JoinOnly(c.Token, c.Nodes[0].Peer(), flags...); r.Code != 0 {
			return errors.New(r.Err)
		}
		return nil
	})
	n.Start()
	return n
}
