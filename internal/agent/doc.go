// Package agent runs one node's loop: it observes PostgreSQL, decides by the rules of fsm/decide, and acts.
//
// One goroutine owns the state of the Agent (loop.go). Each action runs as a job in a goroutine of its own, and at most
// one job runs at a time (jobs.go). A safety action cancels a routine job. actions.go maps every action to the type
// that carries it out.
//
// Five more goroutines run beside the loop, so that a disk or a PostgreSQL that hangs cannot block them all:
//   - leaseRenewer sends keepalives, and never waits for PostgreSQL;
//   - sentinelMonitor pings the sentinel;
//   - failsafeKeeper asks the group's members for pledges while no Raft leader answers;
//   - health.Checker probes PostgreSQL and its disks;
//   - slotKeeper reconciles the permanent replication slots.
//
// PostgreSQL, the sentinel and the control plane are interfaces (interfaces.go). internal/agent/pgadapter implements
// the first two for a real server, and test/sim for a simulated one.
//
// Invariants:
//   - PostgreSQL becomes writable only by Promote, under a lease whose keepalive was answered for the same epoch;
//   - a promise is durable, and its node is detached from every older epoch, before the leader gets an answer;
//   - a pledge not to become primary is durable before it is given, and no promotion begins while it is in force;
//   - the lease is released only after the sentinel has seen the last process of PostgreSQL exit.
//
// The agent must never start a writable server, renew a lease while the sentinel is silent, or act on a decision that
// was made under another epoch.
package agent
