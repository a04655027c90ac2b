package harness

import (
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/process"
)

func TestBelow(t *testing.T) {
	match := Below("/d/n1")
	for _, tc := range []struct {
		p    process.Process
		want bool
	}{
		{process.Process{Cwd: "/d/n1"}, true},
		{process.Process{Cwd: "/d/n1/pgdata"}, true},
		{process.Process{Cwd: "/d/n10"}, false},
		{process.Process{Args: []string{"matriarch", "run", "--config", "/d/n1.yml"}}, true},
		{process.Process{Args: []string{"postgres", "--config=/d/n1/x"}}, true},
		{process.Process{Args: []string{"postgres", "/d/n10/x", "/d/n1"}}, true},
		{process.Process{Args: []string{"postgres", "/d/n10/x"}}, false},
		{process.Process{Cwd: "/"}, false},
	} {
		if got := match(tc.p); got != tc.want {
			t.Errorf("%+v: %v", tc.p, got)
		}
	}
}

// TestKillAll checks that KillAll kills the matching processes, and no others.
func TestKillAll(t *testing.T) {
	dir := t.TempDir()
	start := func(in string) chan error {
		cmd := exec.Command("sleep", "600")
		cmd.Dir = in
		require.NoError(t, cmd.Start())
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		return ended
	}
	inside, outside := start(dir), start("/")
	require.NoError(t, process.KillAll(func() ([]process.Process, error) { return process.List(Below(dir)) }))
	select {
	case <-inside:
	case <-time.After(time.Minute):
		t.Error("the process in the directory was not killed")
	}
	select {
	case <-outside:
		t.Error("a process elsewhere was killed")
	default:
	}
}
