// Package seeded runs tests whose course depends only on a seed, so that a failure can be replayed.
//
// A synctest bubble has a virtual clock, but Go's runtime still preempts goroutines and makes random choices. This
// package therefore builds the test binary again with a patched runtime (see overlay.go), and runs each test in a
// process of its own, with one processor and without garbage collection. The product is never built with that runtime.
//
// Tests run in their own binary, on the ordinary runtime, with -short, -race, -cover or
// MATRIARCH_SIM_ORDINARY=1, or if the patches do not fit the installed Go. They then do not replay.
package seeded

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// seedRuntime seeds the patched runtime. The overlay sets it, so it is nil on the ordinary runtime.
var seedRuntime func(seed uint64)

// childVariable is set in the environment of the patched binary.
const childVariable = "MATRIARCH_SEEDED_CHILD"

// Binary is the test binary of a package, built with the patched runtime on first use.
type Binary struct {
	// Package is the import path of the package under test.
	Package string

	once       sync.Once
	dir        string // the temporary directory with the overlay and the binary
	obstacle   error  // why the patched runtime is not used
	buildError error
}

// Remove deletes the binary. TestMain calls it after the tests.
func (b *Binary) Remove() { _ = os.RemoveAll(b.dir) }

func (b *Binary) path() string { return filepath.Join(b.dir, "seeded.test") }

// Prepare builds the binary once, and fails the test if the build fails. It returns the reason why tests do not
// replay, or nil if they do.
func (b *Binary) Prepare(t *testing.T) (obstacle error) {
	t.Helper()
	if seedRuntime != nil {
		return nil // This process is that binary.
	}
	b.once.Do(func() {
		require.Empty(t, os.Getenv(childVariable), "the overlay has not set seedRuntime")
		if testing.Short() || isInstrumented() || os.Getenv("MATRIARCH_SIM_ORDINARY") != "" {
			b.obstacle = errors.New("-short, -race, -cover or MATRIARCH_SIM_ORDINARY selects the ordinary runtime")
			return
		}
		b.buildError = b.build()
		if errors.Is(b.buildError, errUnknownRuntime) {
			b.obstacle, b.buildError = b.buildError, nil
			fmt.Fprintln(os.Stderr, "seeds do not replay:", b.obstacle)
		}
	})
	require.NoError(t, b.buildError)
	return b.obstacle
}

// isInstrumented reports whether this binary was built with -race or -cover, unlike the other binary.
func isInstrumented() bool {
	info, ok := debug.ReadBuildInfo()
	isRace := ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
	return isRace || testing.CoverMode() != ""
}

func (b *Binary) build() (err error) {
	b.dir, err = os.MkdirTemp("", "matriarch-seeded-")
	if err != nil {
		return err
	}
	overlay, err := writeOverlay(b.dir)
	if err != nil {
		return err
	}
	cmd := exec.Command("go", "test", "-c", "-vet=off", "-buildvcs=false", "-ldflags=-s -w", "-overlay", overlay,
		"-o", b.path(), b.Package)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("could not build the tests with the patched runtime: %w\n%s", err, out)
	}
	return nil
}

// Run marks the test as parallel, and calls test in a process of its own. That process repeats everything that the test
// and its parents do before Run, and no parent may be parallel. A failure logs the command that replays it.
func (b *Binary) Run(t *testing.T, test func()) {
	t.Helper()
	if seedRuntime != nil {
		test()
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		if memory.NumGC > 0 {
			t.Log("this run may not replay, because it has reached the memory limit and was garbage collected")
		}
		return
	}
	t.Parallel()
	if obstacle := b.Prepare(t); obstacle != nil {
		t.Cleanup(func() {
			if t.Failed() {
				t.Log("this run cannot be replayed:", obstacle)
			}
		})
		test()
		return
	}
	log, err := b.Output(t, t.Name())
	_, _ = t.Output().Write(log)
	if err != nil {
		t.Errorf("%v; to replay this run:\n%s", err, b.formatReplayCommand(t.Name(), os.Environ()))
	}
}

// Output runs the named test in a new process with additional environment variables, and returns what it has logged.
// It returns an error unless that test has run and passed.
func (b *Binary) Output(t *testing.T, name string, env ...string) ([]byte, error) {
	limit := hangTimeout
	if deadline, ok := t.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*9/10)
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	// The process gets no timeout of its own, whose timer would keep the runtime from reporting a deadlock.
	cmd := exec.CommandContext(ctx, b.path(), "-test.v", "-test.run="+quoteName(name))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // This prints the goroutines' stacks.
	cmd.Env = slices.Concat(os.Environ(), env,
		[]string{childVariable + "=1", "GOMAXPROCS=1", "GOGC=off", "GOMEMLIMIT=4GiB"})
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if err == nil && !bytes.Contains(out, []byte("--- PASS: "+name+" (")) {
		err = fmt.Errorf("%s did not run in its own process", name)
	}
	return statusLine.ReplaceAll(out, nil), err
}

// hangTimeout ends a test that loops forever. A test needs seconds of CPU time, but may have to wait for them.
const hangTimeout = time.Hour

// statusLine matches the lines with which the testing package reports the start and the result of a test.
var statusLine = regexp.MustCompile(`(?m)^(=== [A-Z]+ .*| *--- [A-Z]+: .*|PASS|FAIL)\n`)

// quoteName returns the argument of -run that selects only the named test.
func quoteName(name string) string {
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^") + "$"
}

// formatReplayCommand returns a shell command that runs the named test. It includes the variables that create subtests.
func (b *Binary) formatReplayCommand(name string, environment []string) string {
	words := slices.DeleteFunc(slices.Clone(environment), func(variable string) bool {
		return !strings.HasPrefix(variable, "MATRIARCH_SIM_") && !strings.HasPrefix(variable, "MATRIARCH_FULL=")
	})
	pattern := "'" + strings.ReplaceAll(quoteName(name), "'", `'\''`) + "'"
	return strings.Join(append(words, "go test -count=1 -v -run", pattern, b.Package), " ")
}

// Bubble runs f in a synctest bubble. Within Run, the seed determines the order of goroutines, timers and maps, and all
// random numbers, including those of crypto/rand.
func Bubble(t *testing.T, seed uint64, f func(*testing.T)) {
	t.Helper()
	if seedRuntime != nil {
		cryptotest.SetGlobalRandom(t, seed)
		seedRuntime(seed)
	}
	synctest.Test(t, f)
}
