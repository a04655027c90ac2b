// Package lease computes the deadlines of primary leases: Lessor on the Raft leader, and Holder on each node. Both take
// clock readings as inputs, so they also run under simulated time, and neither depends on Raft.
//
// The safety argument is as follows. A holder reads its clock, s, before it sends a keepalive. The answer is the result
// of a log entry that was appended after the keepalive arrived, and makes the lease valid until s + Valid(ttl). The
// leader moves its own deadline to the time of receipt + ttl when it appends that entry, and can propose an Expire only
// later in the log. A new leader gives every lease a full ttl from its Barrier on. An applied Expire was therefore
// proposed at least ttl after every s whose answer reached the holder, whichever leaders were involved. Valid allows
// for clocks whose rates differ by Drift.
//
// Failsafe mode extends a deadline by the pledges of all members of the group (Holder.Extend, Pledge). The same
// argument applies, with each member in the place of the leader. See docs/adr/0027-failsafe.md.
//
// A deadline only moves forward. A new Grant is not valid until its first keepalive is answered. The holder acts on the
// earlier of its two clocks, and the leader on the later.
package lease
