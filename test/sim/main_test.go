// The post-quantum key exchange is expensive, and the simulation makes many TLS connections.
//go:debug tlsmlkem=0

package sim

import (
	"os"
	"runtime/debug"
	"testing"

	"matriarch/test/harness/full"
)

// TestMain makes garbage collection less frequent, because a simulation allocates much memory and retains little.
func TestMain(m *testing.M) {
	full.SkipInPlainRun("most seeds of the simulation")
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(800)
	}
	os.Exit(m.Run())
}
