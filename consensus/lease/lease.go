package lease

import (
	"time"

	"matriarch/fsm"
)

// Stamp is a reading of the two clocks of one host, each from its own arbitrary origin.
type Stamp struct {
	Raw  time.Duration `json:"raw"`  // CLOCK_MONOTONIC_RAW: never slewed
	Boot time.Duration `json:"boot"` // CLOCK_BOOTTIME: goes on while the host is suspended
}

// Add moves both readings.
func (s Stamp) Add(d time.Duration) Stamp { return Stamp{s.Raw + d, s.Boot + d} }

// later is the later reading of each clock.
func (s Stamp) later(o Stamp) Stamp { return Stamp{max(s.Raw, o.Raw), max(s.Boot, o.Boot)} }

// Clock reads both clocks of this host.
type Clock func() Stamp

// Margin bounds the time from the end of a lease until a killed PostgreSQL has stopped. It covers timer overshoot, the
// kill and scheduling.
const Margin = 500 * time.Millisecond

// Drift bounds how far the rates of two hosts' raw clocks differ from real time, in parts per thousand.
const Drift = 1

// Valid is how long after sending a keepalive an answered lease may be used: ttl - drift - margin.
func Valid(ttl time.Duration) time.Duration {
	return ttl*(1000-Drift)/(1000+Drift) - Margin
}

// maxInterval keeps keepalives frequent under a long lease: their absence is the first sign that a node is gone.
const maxInterval = 500 * time.Millisecond

// Interval returns the time between keepalives for a ttl.
func Interval(ttl time.Duration) time.Duration { return min(ttl/10, maxInterval) }

// Holder keeps the deadline of one node's lease. The zero value holds nothing. It is not safe for concurrent use.
type Holder struct {
	instance string
	epoch    fsm.Epoch
	until    Stamp
	leased   Stamp // the deadline from answered keepalives alone; pledges may extend until beyond it
	valid    bool
}

// NewHolder returns a Holder without a lease, for the given sentinel instance.
func NewHolder(instance string) *Holder { return &Holder{instance: instance} }

// Answered records that the leader confirmed the lease in answer to a keepalive that was sent at sent. Answers may
// arrive late and out of order, so the deadline only moves forward. Answered reports whether it moved.
func (h *Holder) Answered(sent Stamp, instance string, epoch fsm.Epoch, ttl time.Duration) bool {
	if instance != h.instance || epoch.Less(h.epoch) {
		return false
	}
	until := sent.Add(Valid(ttl))
	if epoch != h.epoch || !h.valid {
		h.epoch, h.until, h.leased, h.valid = epoch, until, until, true
		return true
	}
	h.leased = h.leased.later(until)
	return h.move(until)
}

// Extend records that all members, when asked at asked, pledged not to become primary for the duration word. The lease
// must still be valid, because another primary could have existed during a gap. Extend reports whether the deadline
// moved.
func (h *Holder) Extend(asked, now Stamp, epoch fsm.Epoch, word time.Duration) bool {
	return h.Left(epoch, now) > 0 && h.move(asked.Add(Valid(word)))
}

func (h *Holder) move(until Stamp) bool {
	if until.Raw <= h.until.Raw && until.Boot <= h.until.Boot {
		return false
	}
	h.until = h.until.later(until)
	return true
}

// Leased reports whether the epoch's deadline rests on answered keepalives alone, without pledges. A restored deadline
// does not count as such.
func (h *Holder) Leased(epoch fsm.Epoch) bool {
	return h.valid && epoch == h.epoch && h.leased.Raw >= h.until.Raw && h.leased.Boot >= h.until.Boot
}

// Restore sets the deadline that the sentinel kept for this instance across a restart of the agent.
func (h *Holder) Restore(epoch fsm.Epoch, until Stamp) {
	h.epoch, h.until, h.leased, h.valid = epoch, until, Stamp{}, true
}

// Left is how long the epoch's lease is still valid, by the earlier of the two clocks; 0 or less means not at all.
func (h *Holder) Left(epoch fsm.Epoch, now Stamp) time.Duration {
	if !h.valid || epoch != h.epoch {
		return 0
	}
	return min(h.until.Raw-now.Raw, h.until.Boot-now.Boot)
}

// Until is the deadline of the newest epoch answered.
func (h *Holder) Until() (fsm.Epoch, Stamp, bool) { return h.epoch, h.until, h.valid }

// Lessor keeps the deadlines of all leases on the Raft leader. It belongs to the goroutine that proposes ticks, Grants,
// Releases, Revokes and Expires. A Lessor serves one term; a new leader makes a new one.
type Lessor struct {
	deadlines map[fsm.GroupID]deadline
}

type deadline struct {
	epoch fsm.Epoch
	at    Stamp // expires when both clocks are past it
}

// NewLessor begins a term: after the Barrier, every held lease gets a full ttl from now.
func NewLessor(now Stamp, s *fsm.State) *Lessor {
	l := &Lessor{deadlines: map[fsm.GroupID]deadline{}}
	l.Applied(now, s)
	return l
}

// Applied updates the deadlines from the state. A new lease gets the deadline now + ttl. A lease has no deadline during
// maintenance.
func (l *Lessor) Applied(now Stamp, s *fsm.State) {
	for id, g := range s.Groups {
		d, known := l.deadlines[id]
		switch {
		case !g.HasHolder() || g.Maintenance != nil: // A full ttl begins when maintenance ends.
			delete(l.deadlines, id)
		case !known || d.epoch != g.Lease.Epoch:
			l.deadlines[id] = deadline{epoch: g.Lease.Epoch, at: now.Add(g.Lease.TTL)}
		}
	}
	for id := range l.deadlines {
		if _, ok := s.Groups[id]; !ok {
			delete(l.deadlines, id)
		}
	}
}

// Enter moves a lease's deadline when its keepalive is added to a tick. A late deadline is always safe, so Enter does
// not wait for the commit. A revoked lease does not move.
func (l *Lessor) Enter(received Stamp, g fsm.Group, epoch fsm.Epoch, instance string) {
	d, ok := l.deadlines[g.ID]
	if !ok || d.epoch != epoch || g.Lease.Epoch != epoch || g.Lease.Instance != instance || g.Lease.Revoked {
		return
	}
	d.at = d.at.later(received.Add(g.Lease.TTL))
	l.deadlines[g.ID] = d
}

// Expired lists the leases whose deadline both clocks have passed.
func (l *Lessor) Expired(now Stamp) []fsm.Expire {
	var out []fsm.Expire
	for id, d := range l.deadlines {
		if now.Raw > d.at.Raw && now.Boot > d.at.Boot {
			out = append(out, fsm.Expire{Group: id, Epoch: d.epoch})
		}
	}
	return out
}

// Next is how long until a deadline may have passed; ok is false when nothing is held.
func (l *Lessor) Next(now Stamp) (wait time.Duration, ok bool) {
	for _, d := range l.deadlines {
		left := max(d.at.Raw-now.Raw, d.at.Boot-now.Boot) + time.Millisecond
		if !ok || left < wait {
			wait, ok = left, true
		}
	}
	return max(wait, 0), ok
}

// Answer returns the group's lease, and whether the sender of a keepalive holds it. s must be the state right after the
// keepalive's own tick.
func Answer(s *fsm.State, g fsm.GroupID, node fsm.NodeID, instance string, epoch fsm.Epoch) (fsm.Lease, bool) {
	l := s.Groups[g].Lease
	return l, l.Holder == node && l.Instance == instance && l.Epoch == epoch && !l.Revoked
}

// Pledge is a member's promise to the holder of a lease not to become primary. It ends when both of the member's clocks
// have passed its deadline. The zero value is not in force. It is not safe for concurrent use.
type Pledge struct {
	until Stamp
	given bool
}

// Give extends the pledge until length after received.
func (p *Pledge) Give(received Stamp, length time.Duration) {
	p.until, p.given = p.until.later(received.Add(length)), true
}

// Left returns the remaining time of the pledge. It is 0 or less if the pledge is not in force.
func (p *Pledge) Left(now Stamp) time.Duration {
	if !p.given {
		return 0
	}
	return max(p.until.Raw-now.Raw, p.until.Boot-now.Boot)
}
