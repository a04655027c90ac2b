package osuser

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestConfineSurvivesStackGrowth calls Confine in child processes at many stack depths, so that in some of them the
// stack moves during the call. With efence=1 the runtime unmaps a former stack, and a stale pointer into it fails.
func TestConfineSurvivesStackGrowth(t *testing.T) {
	const variable = "MATRIARCH_TEST_STACK_DEPTH"
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	if depth, err := strconv.Atoi(os.Getenv(variable)); err == nil {
		result := make(chan error)
		go func() { result <- confineAtDepth(depth) }()
		if err := <-result; err != nil && !errors.Is(err, syscall.ENOTSUP) { // A build with cgo cannot be confined.
			t.Fatal(err)
		}
		return
	}
	for depth := 0; depth < 300; depth += 2 {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"="+strconv.Itoa(depth), "GODEBUG=efence=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "depth %d: %s", depth, out)
	}
}

//go:noinline
func confineAtDepth(depth int) error {
	if depth > 0 {
		return confineAtDepth(depth - 1)
	}
	_, err := Confine(AllowedDirs{})
	return err
}
