// Package authz decides who may make each RPC and propose each Raft command, and what each caller may see.
//
// The permission rules are in two places: each rpc.Call holds its own rules, and commands.go lists the rules for Raft
// commands. A request that no rule covers is refused. The tables in docs/security.md are generated from these rules and
// from the allow-lists in parameters.go.
//
// The package does no I/O. A node calls CheckCall before it runs the handler of an RPC.
package authz

//go:generate go test -run ^TestManualShowsPermissionTable -update .
