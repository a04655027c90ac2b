// Package node wires the daemon of one host, and runs it until a signal arrives. Only the command run uses it.
//
// The package creates the parts in the order of their dependencies, connects them, and closes them in reverse. The
// work itself is done by the packages below this directory, by the agent and by the leader's loop. Nothing here decides
// about a primary: fsm/decide does.
package node
