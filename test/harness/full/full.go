// Package full separates the tests of `make test` from those that only `make test-full` runs.
//
// `make test` runs the same tests on every commit. They cover every feature, and must finish within 20 minutes on two
// cores. `make test-full` sets MATRIARCH_FULL, and then every test runs with all its cases.
package full

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
)

// Enabled reports whether all tests and cases are to be run.
func Enabled() bool { return os.Getenv("MATRIARCH_FULL") != "" }

// Only skips the test unless all tests are to be run.
func Only(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skip("only `make test-full` runs this test; set MATRIARCH_FULL=1 to run it")
	}
}

// Limit returns the first count cases, or all cases in `make test-full`. It reports the others as one skipped subtest.
func Limit[T any](t *testing.T, count int, cases []T) []T {
	t.Helper()
	if Enabled() || count >= len(cases) {
		return cases
	}
	t.Run(strconv.Itoa(len(cases)-count)+" more cases", func(t *testing.T) { Only(t) })
	return cases[:count]
}

// Seed returns the value of MATRIARCH_SEED, or else a random number that is the same for the whole process. The seed
// never selects tests. A test that uses it must print it, so that a failure can be repeated.
var Seed = sync.OnceValue(func() uint64 {
	if seed, err := strconv.ParseUint(os.Getenv("MATRIARCH_SEED"), 10, 64); err == nil {
		return seed
	}
	return rand.Uint64N(100_000)
})

// SkipInPlainRun turns on -short if the package runs whole and with the default timeout, as in `go test ./...`, because
// its tests would take longer. It says what is skipped. Call it from TestMain.
func SkipInPlainRun(what string) {
	flag.Parse()
	if testing.Short() || flag.Lookup("test.run").Value.String() != "" ||
		flag.Lookup("test.timeout").Value.String() != "10m0s" {
		return
	}
	_ = flag.Set("test.short", "true")
	out, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0) // go test hides the output of a package that passes.
	if err != nil {
		out = os.Stdout
	}
	fmt.Fprintf(out, "%s skips %s: run `make test`, or select tests with -run\n", filepath.Base(os.Args[0]), what)
}
