package sim

import (
	"os"
	"runtime/debug"
	"testing"
)

// TestMain makes garbage collection less frequent, because a simulation allocates much memory and retains little.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(800)
	}
	os.Exit(m.Run())
}
