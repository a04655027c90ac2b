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

	"matriarch/internal/demo/process"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func quiet(dir string) *Demo {
	return New(Config{Dir: dir, Exe: "/bin/false", Out: io.Discard, PrintCluster: func(io.Writer, view.Cluster) {}})
}

func TestNodes(t *testing.T) {
	var got []string
	seen := map[string]bool{}
	for _, n := range quiet("/d").Nodes() {
		got = append(got, n.Name)
		if seen[n.IP] {
			t.Errorf("address %s twice", n.IP)
		}
		seen[n.IP] = true
	}
	if diff := cmp.Diff([]string{"coord-1", "coord-2", "coord-3", "work1-1", "work1-2", "work2-1", "work2-2"}, got); diff != "" {
		t.Error(diff)
	}
}

// sample is one node with everything running, and much that is not its own.
func sample(n Node) []process.Process {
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

func TestPidsAndEverything(t *testing.T) {
	n := quiet("/d").Nodes()[0]
	all := sample(n)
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
	if other := quiet("/d").Nodes()[1]; len(other.filterProcesses(all)) != 0 || other.findPids(all) != (Pids{}) {
		t.Error("another node claims these processes")
	}
	// Orphans of a dead sentinel still count.
	orphans := []process.Process{{PID: 301, Parent: 1, Cwd: n.dataDir()}, {PID: 302, Parent: 1, Cwd: n.dataDir()}}
	if diff := cmp.Diff([]int{301, 302}, pids(n.filterProcesses(orphans))); diff != "" {
		t.Error(diff)
	}
}

// TestKillAll kills real processes: only those that work in the data directory.
func TestKillAll(t *testing.T) {
	d := quiet(t.TempDir())
	n := d.Nodes()[0]
	for _, dir := range []string{n.dataDir(), n.dir} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	start := func(dir string) (*exec.Cmd, chan error) {
		cmd := exec.Command("sleep", "600")
		cmd.Dir = dir
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		return cmd, ended
	}
	_, inside := start(n.dataDir())
	_, outside := start(n.dir)
	if err := d.Kill(n.Name, ""); err != nil {
		t.Fatal(err)
	}
	select {
	case <-inside:
	case <-time.After(10 * time.Second):
		t.Error("the process in the data directory lives")
	}
	select {
	case <-outside:
		t.Error("a process elsewhere was killed")
	default:
	}
	if err := d.Kill(n.Name, "postmaster"); err == nil || !strings.Contains(err.Error(), "is not running") {
		t.Error(err)
	}
}

func TestMedian(t *testing.T) {
	runs := []Run{{StartupTime: 3}, {StartupTime: 1}, {StartupTime: 2}}
	if got := median(runs, func(r Run) time.Duration { return r.StartupTime }); got != 2 {
		t.Error(got)
	}
	if got := median(nil, func(r Run) time.Duration { return r.StartupTime }); got != 0 {
		t.Error(got)
	}
}

func TestSummary(t *testing.T) {
	f := view.NewCluster(viewtest.Status(viewtest.Coord1))
	if got := formatProgress(f, 7, false); got != "5 of 7 nodes, 2 of 3 groups writable, 2 of 4 standbys synchronous" {
		t.Error(got)
	}
}

func TestProgressOffATerminal(t *testing.T) {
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

// TestForeignDirectory is never touched.
func TestForeignDirectory(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "precious")
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	d := quiet(dir)
	if _, err := d.Up(t.Context(), false); err == nil || !strings.Contains(err.Error(), "does not contain a demo") {
		t.Errorf("up: %v", err)
	}
	if err := d.Down(t.Context(), false); err == nil {
		t.Error("down in a foreign directory")
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
}

func TestFailedShowLeavesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "demo")
	if err := quiet(dir).Show(context.WithoutCancel(t.Context()), true); err == nil {
		t.Fatal("a binary that only fails made a formation")
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("%s is still there: %v", dir, err)
	}
}
