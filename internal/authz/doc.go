// Package authz decides who may make each RPC and propose each Raft command, and what each caller may see.
//
// The permission rules are in two places: each rpc.Call holds its own rules, and commands.go lists the rules for Raft
// commands. A request that no rule covers is refused. The tables in docs/reference/permissions.md are generated from
// these rules and from the allow-lists in parameters.go.
//
// The Guard enforces the rules on a node's peer port. It also relays each user's RPC to the addressed node, within the
// connection and request limits of the user's role.
package authz

//go:generate go test -run ^TestManualShowsPermissionTable -update .
