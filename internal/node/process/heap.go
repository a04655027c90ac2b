package process

import "runtime/debug"

const (
	// gcPercent keeps the memory of a node with many connections or a large cluster state close to its live heap.
	gcPercent = 40
	// ballastSize allows about 6 MB more to be allocated between two collections. With its small heap, an idle node
	// would otherwise spend a tenth of its CPU time on collections.
	ballastSize = 16 << 20
)

// ballast counts as live heap. It is never accessed, so it occupies no physical memory.
var ballast []byte //nolint:unused // Only the garbage collector reads it.

// TuneGarbageCollector sets how often the garbage collector runs.
func TuneGarbageCollector() {
	debug.SetGCPercent(gcPercent)
	ballast = make([]byte, ballastSize)
}
