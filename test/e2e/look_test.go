package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"syscall"
	"testing"
	"time"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

// httpStatus asks a node's API and returns the status code; 0 when nobody answers.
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

// inode tells whether a directory is still the same one.
func inode(t *testing.T, path string) uint64 {
	t.Helper()
	st, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return st.Sys().(*syscall.Stat_t).Ino
}

var errNoKeepalive = errors.New("the leader has not heard of it lately")

func errVersion(have string) error { return fmt.Errorf("its version is %s", have) }

// checkElectionWaits: the leader has asked, and what it got does not suffice.
func checkElectionWaits(st view.Status) error {
	g := st.State.Groups[0]
	plan := st.LeaderDecisions[0]
	if g.HasHolder() || plan.Rule != "C310" || len(plan.Reason) == 0 {
		return fmt.Errorf("held %v, rule %s: %s", g.HasHolder(), plan.Rule, plan.Reason)
	}
	return nil
}

// status is the leader's picture.
type status = view.Status

var errNotYet = errors.New("not yet")

// streams: the node says that it streams.
func checkStreaming(st status, n *cluster.Node) error {
	if s := st.State.Nodes[n.ID()].Report.State; s != "streaming" {
		return fmt.Errorf("it is %s", s)
	}
	return nil
}

// initDB makes a data directory that Matriarch knows nothing of.
func initDB(t *testing.T, n *cluster.Node) {
	t.Helper()
	if err := os.MkdirAll(n.Dir, 0o755); err != nil { //nolint:gosec // PostgreSQL's own user passes through it
		t.Fatal(err)
	}
	if err := os.Mkdir(n.DataDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	chownTo(t, n.DataDir(), "postgres")
	runPGTool(t, "", "initdb", "-D", n.DataDir(), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "-k")
}

// chownTo makes a file another user's, as far as we may.
func chownTo(t *testing.T, path, name string) {
	t.Helper()
	if os.Geteuid() != 0 {
		return
	}
	uid, gid := cluster.IDs(t, name)
	if err := os.Chown(path, int(uid), int(gid)); err != nil {
		t.Fatal(err)
	}
}

func mkdirFor(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // PostgreSQL's own user passes through it
		t.Fatal(err)
	}
	chownTo(t, dir, name)
}
