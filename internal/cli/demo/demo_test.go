package demo

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/process"
	"matriarch/internal/view"
	"matriarch/test/harness/pgtest"
	"matriarch/test/harness/viewtest"
)

func newQuietDemo(dir string) *Demo {
	return New(Config{
		Dir: dir, Exe: "/bin/false", PGBin: pgtest.Bin(), Out: io.Discard,
		PrintCluster: func(io.Writer, view.Cluster) {},
	})
}

func TestNodes(t *testing.T) {
	var got []string
	seen := map[string]bool{}
	for _, n := range newQuietDemo("/d").Nodes() {
		got = append(got, n.Name)
		if seen[n.IP] {
			t.Errorf("address %s is used twice", n.IP)
		}
		seen[n.IP] = true
	}
	want := []string{"coord-1", "coord-2", "coord-3", "work1-1", "work1-2", "work2-1", "work2-2"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// sampleProcesses returns a process list with all processes of the node n, and several unrelated processes.
func sampleProcesses(n Node) []process.Process {
	return []process.Process{
		{PID: 1, Args: []string{"init"}, Cwd: "/"},
		{PID: 100, Parent: 1, Args: []string{"/bin/matriarch", "run", "--config", n.configFile()}, Cwd: "/"},
		{PID: 101, Parent: 1, Args: []string{"/bin/matriarch", "run", "--config", n.configFile() + ".other"}, Cwd: "/"},
		{PID: 110, Parent: 100, Args: []string{"pg_basebackup"}, Cwd: "/"},
		{PID: 200, Parent: 1, Args: []string{"/bin/matriarch", "sentinel", "--socket", n.sentinelSocket()}, Cwd: "/"},
		{PID: 300, Parent: 200, Args: []string{"postgres", "-D", n.dataDir()}, Cwd: n.dataDir()},
		{PID: 301, Parent: 300, Args: []string{"postgres: checkpointer"}, Cwd: n.dataDir()},
		{PID: 302, Parent: 300, Args: []string{"postgres: app"}, Cwd: n.dataDir()},
		{PID: 303, Parent: 302, Args: []string{"sh"}, Cwd: "/tmp"},
		{PID: 400, Parent: 1, Args: []string{"postgres"}, Cwd: n.dataDir() + "2"},
		{PID: 500, Parent: 1, Args: []string{"vi", n.configFile()}, Cwd: "/"},
	}
}

func TestFindNodeProcesses(t *testing.T) {
	n := newQuietDemo("/d").Nodes()[0]
	all := sampleProcesses(n)
	if diff := cmp.Diff(Pids{Agent: 100, Sentinel: 200, Postmaster: 300}, n.findPids(all)); diff != "" {
		t.Error(diff)
	}
	pids := func(ps []process.Process) (out []int) {
		for _, p := range ps {
			out = append(out, p.PID)
		}
		return out
	}
	if diff := cmp.Diff([]int{100, 110, 200, 300, 301, 302, 303}, pids(n.filterProcesses(all))); diff != "" {
		t.Error(diff)
	}
	if other := newQuietDemo("/d").Nodes()[1]; len(other.filterProcesses(all)) != 0 || other.findPids(all) != (Pids{}) {
		t.Error("the processes were also attributed to another node")
	}
	// Processes that were orphaned by the sentinel's death still belong to the node.
	orphans := []process.Process{{PID: 301, Parent: 1, Cwd: n.dataDir()}, {PID: 302, Parent: 1, Cwd: n.dataDir()}}
	if diff := cmp.Diff([]int{301, 302}, pids(n.filterProcesses(orphans))); diff != "" {
		t.Error(diff)
	}
}

// TestKillAll checks with real processes that Kill kills only those whose working directory is the data directory.
func TestKillAll(t *testing.T) {
	d := newQuietDemo(t.TempDir())
	n := d.Nodes()[0]
	for _, dir := range []string{n.dataDir(), n.dir} {
		require.NoError(t, os.MkdirAll(dir, 0o755))
	}
	start := func(dir string) (*exec.Cmd, chan error) {
		cmd := exec.Command("sleep", "600")
		cmd.Dir = dir
		require.NoError(t, cmd.Start())
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		return cmd, ended
	}
	_, inside := start(n.dataDir())
	_, outside := start(n.dir)
	require.NoError(t, d.Kill(n.Name, ""))
	select {
	case <-inside:
	case <-time.After(10 * time.Second):
		t.Error("the process in the data directory is still running")
	}
	select {
	case <-outside:
		t.Error("a process elsewhere was killed")
	default:
	}
	require.ErrorContains(t, d.Kill(n.Name, "postmaster"), "is not running")
}

func TestFormatProgress(t *testing.T) {
	f := view.NewCluster(viewtest.Status(viewtest.Coord1))
	if got := formatProgress(f, 7, false); got != "5 of 7 nodes, 2 of 3 groups writable, 2 of 4 standbys synchronous" {
		t.Error(got)
	}
}

func TestProgressWithoutTerminal(t *testing.T) {
	var b bytes.Buffer
	p := newProgress(&b, time.Now())
	for _, s := range []string{"a", "a", "b"} {
		p.show(s)
	}
	p.end()
	if strings.Count(b.String(), "\n") != 2 {
		t.Errorf("%q", b.String())
	}
}

// TestForeignDirectory checks that Up and Down leave a directory alone if it does not contain a demo.
func TestForeignDirectory(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "precious")
	require.NoError(t, os.WriteFile(file, []byte("x"), 0o600))
	d := newQuietDemo(dir)
	_, err := d.Up(t.Context(), false)
	require.ErrorContains(t, err, "does not contain a demo", "up")
	require.Error(t, d.Down(t.Context(), false), "Down succeeded in a directory that does not contain a demo")
	_, err = os.Stat(file)
	require.NoError(t, err)
}

func TestFailedShowLeavesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "demo")
	err := newQuietDemo(dir).Show(context.WithoutCancel(t.Context()), true)
	require.Error(t, err, "Show succeeded with an executable that always fails")
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("%s still exists: %v", dir, err)
	}
}
