// Package switchover does the work of a planned change of primary, and of a primary's restart. The Raft leader moves
// the operation through these phases (see plannedRules in fsm/decide, and docs/internals/switchover.md):
//
//  1. Check: [Planner.Check] chooses and checks the candidate, and has the primary write a checkpoint.
//  2. Pause: [Planner.Pause] holds the proxies' sessions, and makes Citus queries wait. Up to here, the operation can
//     be refused without an effect.
//  3. Demote: the primary's agent shuts PostgreSQL down, and releases its lease.
//  4. Promote: the candidate is elected and promoted. The phases 3 and 4 use the code of a failover.
//  5. Resume: [Planner.WaitOpen] waits for the new primary, and the pause's Resume method updates pg_dist_node and lets
//     the clients continue.
package switchover
