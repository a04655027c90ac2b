package seeded

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// knownVersion is the release of Go for which the patches were written. After an upgrade of Go, change it, and run
// TestSeedsReplay in test/sim with many seeds.
const knownVersion = "go1.27"

var errUnknownRuntime = errors.New("the patches in test/harness/seeded do not fit this Go")

// patch replaces the only occurrence of a text in a file below GOROOT/src.
type patch struct{ file, old, new string }

// patches remove the runtime's sources of randomness.
var patches = []patch{
	// In a bubble, math/rand and the first element of a map's iteration depend on the seed.
	{"runtime/rand.go", "func rand() uint64 {", "func rand() uint64 { if getg().bubble != nil { return seededRand() }"},
	// So do the choice among the ready cases of a select, and the order of simultaneous timers.
	{"runtime/select.go", "cheaprandn(", "randn("},
	{"runtime/time.go", "t.rand = cheaprand()", "t.rand = rand32()"},
	// A select starts its timers in the seeded order of its cases, not in the order of their channels' addresses.
	{
		"runtime/select.go", "\tblockTimerChan(c)",
		"}}; for _, i := range pollorder { if c := scases[i].c; c.timer != nil { blockTimerChan(c)",
	},
	// No goroutine is preempted, or loses its processor during a system call.
	{"runtime/proc.go", "func retake(now int64) uint32 {", "func retake(now int64) uint32 { if true { return 0 }"},
	// A mutex measures the time for which a goroutine has waited on the bubble's clock.
	{
		"runtime/sema.go", "func internal_sync_nanotime() int64 {",
		"func internal_sync_nanotime() int64 { if b := getg().bubble; b != nil { return b.now }",
	},
	// The slot of a map's entry does not depend on its key, which may be an address. A map of more than 896 entries is
	// still divided into tables by the hash, so the hash function gets a constant key.
	{"internal/runtime/maps/map.go", "return h >> 7", "return 0"},
	{"internal/runtime/maps/runtime_alg.go", "key[i] = bootstrapRand()", "key[i] = uint64(i+1) * 0x9e3779b97f4a7c15"},
}

// runtimeAddition is a new file of package runtime. Its generator is SplitMix64.
const runtimeAddition = `package runtime

var seededState uint64

func SeedBubbles(seed uint64) {
	seededState = seed
	getg().m.p.ptr().schedtick = 0 // This counter decides when the global run queue is served.
}

//go:nosplit
func seededRand() uint64 {
	seededState += 0x9e3779b97f4a7c15
	z := (seededState ^ seededState>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
`

// ownAddition is a new file of this package.
const ownAddition = `package seeded

import "runtime"

func init() { seedRuntime = runtime.SeedBubbles }
`

// toolchain is the output of `go env -json`.
type toolchain struct{ GOVERSION, GOROOT, GOMODCACHE, GOMOD string }

// writeOverlay writes the patched files into dir, and returns the argument for `go build -overlay`.
func writeOverlay(dir string) (string, error) {
	var installed toolchain
	out, err := exec.Command("go", "env", "-json").Output()
	if err == nil {
		err = json.Unmarshal(out, &installed)
	}
	if err != nil {
		return "", fmt.Errorf("could not run go env: %w", err)
	}
	sources, err := patchSources(installed)
	if err != nil {
		return "", err
	}
	replacements := map[string]string{}
	for original, source := range sources {
		replacements[original] = filepath.Join(dir, strconv.Itoa(len(replacements))+".go")
		if err := os.WriteFile(replacements[original], []byte(source), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o600)
}

// patchSources returns the content of each changed or added file, by its path. It returns errUnknownRuntime if the
// patches cannot be applied.
func patchSources(installed toolchain) (map[string]string, error) {
	if version.Lang(installed.GOVERSION) != knownVersion {
		return nil, fmt.Errorf("%w: it is %s, not %s", errUnknownRuntime, installed.GOVERSION, knownVersion)
	}
	if strings.HasPrefix(installed.GOROOT, installed.GOMODCACHE+"/") {
		return nil, fmt.Errorf("%w: it is in the module cache, where no file can be replaced", errUnknownRuntime)
	}
	sources := map[string]string{
		filepath.Join(installed.GOROOT, "src/runtime/seeded.go"):                       runtimeAddition,
		filepath.Join(filepath.Dir(installed.GOMOD), "test/harness/seeded/patched.go"): ownAddition,
	}
	for _, p := range patches {
		path := filepath.Join(installed.GOROOT, "src", p.file)
		if sources[path] == "" {
			original, _ := os.ReadFile(path) // A missing file does not contain the text either.
			sources[path] = string(original)
		}
		if strings.Count(sources[path], p.old) != 1 {
			return nil, fmt.Errorf("%w: %s does not contain %q exactly once", errUnknownRuntime, path, p.old)
		}
		sources[path] = strings.Replace(sources[path], p.old, p.new, 1)
	}
	return sources, nil
}
