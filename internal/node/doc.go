// Package node assembles the daemon of one host, and runs it until a signal arrives. Only 'matriarch run' uses it.
//
// The package creates the daemon's components in the order of their dependencies (wiring.go), runs them (loops.go),
// and closes them in reverse order (stop.go). The subpackages, internal/agent and internal/leader do the actual work.
// All decisions about primaries are made in fsm/decide.
package node
