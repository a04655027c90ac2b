// The post-quantum key exchange is expensive, and the simulation makes many TLS connections.
//go:debug tlsmlkem=0

package sim

import (
	"os"
	"runtime/debug"
	"testing"

	"matriarch/test/harness/full"
	"matriarch/test/harness/seeded"
)

// replayable runs a test so that a failure can be replayed.
var replayable = seeded.Binary{Package: "matriarch/test/sim"}

// TestMain makes garbage collection less frequent, because a simulation allocates much memory and retains little.
func TestMain(m *testing.M) {
	full.SkipInPlainRun("most seeds of the simulation")
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(800)
	}
	defer replayable.Remove()
	m.Run()
}
