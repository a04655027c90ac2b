// Package authz decides who may make each call and propose each command, and what each caller may see.
//
// The permission table has two parts: each rpc.Call holds its own rules, and commands.go lists the rules for the
// commands of the state machine. A request that no rule covers is refused. The tables in docs/security.md are generated
// from these rules and from the allow-lists in parameters.go.
//
// The package does no I/O. A node calls CheckCall before the handler of a call runs.
package authz

//go:generate go test -run ^TestManual -update .
