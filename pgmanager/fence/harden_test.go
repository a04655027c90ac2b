package fence

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

var garbage [][]byte

// TestHardenedProcessSurvivesGarbageCollection collects garbage in a hardened process whose threads share one CPU. If
// one of them spins at real-time priority while it waits for another, the process never finishes.
func TestHardenedProcessSurvivesGarbageCollection(t *testing.T) {
	const childVariable = "MATRIARCH_TEST_HARDENED"
	if os.Getenv(childVariable) != "" {
		harden(slog.Default())
		for range 50 {
			garbage = nil
			for i := range 300 {
				garbage = append(garbage, make([]byte, 1000+40*i))
			}
			debug.FreeOSMemory()
			time.Sleep(200 * time.Microsecond)
		}
		return
	}
	runtime.LockOSThread() // The child inherits this thread's CPU. The thread ends with the test.
	var allowed, one unix.CPUSet
	must(t, unix.SchedGetaffinity(0, &allowed))
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	must(t, unix.SchedSetaffinity(0, &one))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=1")
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
