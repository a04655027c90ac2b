// Package fence implements the sentinel and its client. The sentinel is a small process that is the parent of the
// postmaster. It promotes the server on request, and stops a primary before its lease expires.
//
// `matriarch sentinel` calls Run. The node's agent calls Spawn and Dial. If the sentinel is frozen or dead, the agent
// uses Processes and KillAll instead. The sentinel outlives the agent, so restarts and upgrades of the agent leave
// PostgreSQL running. A new agent must therefore work with an old sentinel: messages may be added to the golden bytes
// in protocol_test.go, but existing messages must never change.
//
// Invariants:
//
//   - PostgreSQL is started only as a standby, and only when none of its processes is running.
//
//   - The sentinel promotes only under a valid deadline for the requested epoch and for its own instance ID. Each epoch
//     allows one promotion.
//
//   - A server that is or may become writable (its promotion was requested, or standby.signal is missing) has a
//     deadline, unless fencing is suspended. The postmaster gets SIGQUIT at SoftStop before the deadline, and all
//     processes get SIGKILL at the deadline. A server that was promoted without the sentinel is fenced at once.
//
//   - Only a renewal of the epoch under which the server was promoted extends its deadline. Later epochs do not.
//
//   - The event Exited, the response to a stop or kill, and Status.ProcessCount == 0 each mean that no process of the
//     server is left. For a server that the sentinel started this is exact, because the sentinel is a child subreaper
//     and wait4 reports no children. For an adopted server (Status.Adopted) it relies on a scan of /proc.
//
//   - One goroutine, locked to one thread, holds all state, and forks, waits and kills. While the server is writable,
//     that goroutine accesses only /proc and the watchdog device, so a hung disk cannot block fencing. Another
//     goroutine writes the log, and lines are dropped if it falls behind.
//
//   - With a watchdog, the machine is reset by the deadline if the sentinel cannot fence. The watchdog is pinged only
//     while its timeout ends before the deadline. It is disarmed only when no process of the server is left, or when
//     fencing is suspended.
//
// The sentinel must never use the network, make decisions about leases, extend a deadline by itself, or start a
// writable server. A process may run only one Run at a time, and must have no other children.
package fence
