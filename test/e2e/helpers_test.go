package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

// httpStatus returns the status code of a GET request to a node's API, or 0 if the request fails.
func httpStatus(t *testing.T, n *cluster.Node, path string) int {
	t.Helper()
	cl := http.Client{Timeout: 2 * time.Second}
	r, err := cl.Get("http://" + n.API() + path)
	if err != nil {
		return 0
	}
	_ = r.Body.Close()
	return r.StatusCode
}

// inode returns the inode number of a path. The number changes when a directory is replaced.
func inode(t *testing.T, path string) uint64 {
	t.Helper()
	st, err := os.Stat(path)
	require.NoError(t, err)
	return st.Sys().(*syscall.Stat_t).Ino
}

var errNoKeepalive = errors.New("the leader has no recent keepalive from the node")

func errVersion(have string) error { return fmt.Errorf("the node's version is %s", have) }

// checkElectionWaits returns an error unless the election in group 0 is waiting for more nodes to answer.
func checkElectionWaits(st view.Status) error {
	g := st.State.Groups[0]
	plan := st.LeaderDecisions[0]
	if g.HasHolder() || plan.Rule != "C310" || len(plan.Reason) == 0 {
		return fmt.Errorf("held %v, rule %s: %s", g.HasHolder(), plan.Rule, plan.Reason)
	}
	return nil
}

// status is the cluster status as a node reports it.
type status = view.Status

var errNotYet = errors.New("not yet")

// checkStreaming returns an error unless the node reports that it is streaming.
func checkStreaming(st status, n *cluster.Node) error {
	if s := st.State.Nodes[n.ID()].Report.State; s != "streaming" {
		return fmt.Errorf("the node is %s", s)
	}
	return nil
}

// initDB creates a data directory without Matriarch.
func initDB(t *testing.T, n *cluster.Node) {
	t.Helper()
	if err := os.MkdirAll(n.Dir, 0o755); err != nil { //nolint:gosec // PostgreSQL's account must traverse it.
		t.Fatal(err)
	}
	require.NoError(t, os.Mkdir(n.DataDir(), 0o700))
	chownTo(t, n.DataDir(), "postgres")
	runPGTool(t, "", "initdb", "-D", n.DataDir(), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "-k")
}

// chownTo changes the owner of a file. It does nothing unless the test runs as root.
func chownTo(t *testing.T, path, name string) {
	t.Helper()
	if os.Geteuid() != 0 {
		return
	}
	uid, gid := cluster.IDs(t, name)
	require.NoError(t, os.Chown(path, int(uid), int(gid)))
}

func mkdirFor(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // PostgreSQL's account must traverse it.
		t.Fatal(err)
	}
	chownTo(t, dir, name)
}
