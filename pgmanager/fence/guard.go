package fence

import "time"

// SoftStop is how long before the lease deadline the postmaster gets SIGQUIT. The postmaster then usually exits by
// itself before the SIGKILL at the deadline.
const SoftStop = time.Second

// guard tracks the lease deadlines and epochs that allow the server to be writable. It does no I/O and reads no clock.
type guard struct {
	instance string
	latest   Deadline // the newest accepted deadline, of any epoch
	// the deadline of the epoch under which the server was promoted or adopted; zero if there is none
	bound     Deadline
	promoted  Epoch  // the highest epoch that has been promoted or retired
	primary   bool   // standby.signal is missing; stays true until the server has exited
	graceEnd  *Stamp // until when an adopted primary may run without a deadline
	suspended bool   // fencing is suspended for maintenance
}

// acceptDeadline records the expiry time of a new or renewed lease. It refuses a deadline that was issued to a
// different sentinel process, or that is older than the last accepted deadline.
func (g *guard) acceptDeadline(d Deadline, now Stamp) error {
	switch {
	case d.Instance != g.instance:
		return refuse(ErrInstance, "the sentinel (fencing process) has restarted since the lease was issued, so this "+
			"node needs a new lease to be primary (sentinel instance was %s, is now %s)", d.Instance, g.instance)
	case d.Epoch.IsZero():
		return refuse(ErrInvalid, "internal error: the lease deadline has no epoch")
	case d.Epoch.Less(g.latest.Epoch):
		return refuse(ErrStale, "ignored the deadline of an outdated primary lease (lease epoch %s, latest %s)",
			d.Epoch, g.latest.Epoch)
	case d.Epoch == g.latest.Epoch && (d.Raw < g.latest.Raw || d.Boot < g.latest.Boot):
		return refuse(ErrStale, "ignored a lease renewal that expires earlier than the current lease (lease epoch %s)",
			d.Epoch)
	}
	g.latest = d
	switch {
	case g.bound.Epoch == d.Epoch:
		g.bound = d
	case g.graceEnd != nil && g.graceEnd.Until(now) > 0 && !d.Passed(now) && g.promoted.Less(d.Epoch):
		g.bound = d
		g.graceEnd = nil
		g.promoted = d.Epoch
	}
	return nil
}

// bindToEpoch ties the running standby to the lease of epoch e before its promotion, so that the server is stopped when
// that lease expires. The boolean result is true if an earlier call has already done this for the same epoch.
func (g *guard) bindToEpoch(e Epoch, now Stamp) (again bool, err error) {
	switch {
	case e.IsZero():
		return false, refuse(ErrInvalid, "internal error: the promotion request has no epoch")
	case g.bound.Epoch == e:
		return true, nil
	case !g.bound.Epoch.IsZero() || g.primary:
		return false, refuse(ErrEpoch, "cannot promote: PostgreSQL is already a primary under another lease, and "+
			"Matriarch has not restarted it as a standby (lease epoch %s, requested %s)", g.bound.Epoch, e)
	case g.latest.Epoch != e:
		return false, refuse(ErrDeadline, "cannot promote: the sentinel (fencing process) has the deadline of a "+
			"different lease (lease epoch %s, requested %s)", g.latest.Epoch, e)
	case !g.promoted.Less(e):
		return false, refuse(ErrEpoch, "cannot promote: the lease was already used or released, so this node needs a "+
			"new one (lease epoch %s)", e)
	case g.latest.Left(now) <= SoftStop:
		return false, refuse(ErrDeadline, "cannot promote until Matriarch renews the lease: the lease (epoch %s) "+
			"expires in %v", e, g.latest.Left(now))
	}
	g.bound, g.promoted = g.latest, e
	return false, nil
}

// retireEpoch prevents any future promotion under epoch e, because the agent is about to release that lease. It fails
// if the server already runs under e.
func (g *guard) retireEpoch(e Epoch) error {
	if g.bound.Epoch == e && !e.IsZero() {
		return refuse(ErrEpoch, "cannot release the lease while PostgreSQL is still running as the primary (lease "+
			"epoch %s)", e)
	}
	if g.promoted.Less(e) {
		g.promoted = e
	}
	return nil
}

// adopt registers a server that was already running before the sentinel began to supervise it. If the server is a
// primary without an unexpired lease deadline, it may run only for the grace period, unless a deadline arrives in that
// time. With no grace period, such a primary is refused. While fencing is suspended, no deadline is needed.
func (g *guard) adopt(primary bool, e *Epoch, grace time.Duration, now Stamp) error {
	g.primary = primary
	switch {
	case !primary:
	case g.suspended:
		if e != nil {
			g.bound = Deadline{Instance: g.instance, Epoch: *e}
		}
	case !g.latest.Epoch.IsZero() && !g.latest.Passed(now) && g.promoted.Less(g.latest.Epoch):
		g.bound, g.promoted = g.latest, g.latest.Epoch
	case grace > 0:
		end := now.Add(grace)
		g.graceEnd = &end
	default:
		g.primary = false
		return refuse(ErrDeadline, "cannot supervise the running primary: this node has no valid lease, and no grace "+
			"period to obtain one")
	}
	return nil
}

// suspendFencing lets the server run without a deadline until resumeFencing.
func (g *guard) suspendFencing() { g.suspended, g.graceEnd = true, nil }

// resumeFencing enforces lease deadlines again after they were suspended. A running primary may continue until the
// given deadline. If d is nil and the primary has no unexpired deadline, the primary is due to be stopped immediately.
func (g *guard) resumeFencing(d *Deadline, now Stamp) error {
	if d != nil {
		switch {
		case d.Passed(now):
			return refuse(ErrDeadline, "cannot resume fencing: the primary's lease has expired (lease epoch %s)",
				d.Epoch)
		case !g.bound.Epoch.IsZero() && g.bound.Epoch != d.Epoch:
			return refuse(ErrEpoch, "cannot resume fencing: PostgreSQL is still running as the primary under a "+
				"different lease (lease epoch %s, requested %s)", g.bound.Epoch, d.Epoch)
		}
		if err := g.acceptDeadline(*d, now); err != nil {
			return err
		}
		if g.suspended && g.primary {
			g.bound = g.latest
			if g.promoted.Less(d.Epoch) {
				g.promoted = d.Epoch
			}
		}
	}
	g.suspended = false
	return nil
}

// forgetServer clears the state of a server that has exited. The guard still remembers the last epoch that was used for
// a promotion, so that no epoch is used twice.
func (g *guard) forgetServer() {
	g.bound = Deadline{}
	g.primary = false
	g.graceEnd = nil
}

// stopDeadline returns the time by which the server must have exited. armed is false if there is no such time: the
// server is a plain standby, or fencing is suspended.
func (g *guard) stopDeadline(now Stamp) (end Stamp, armed bool) {
	switch {
	case g.suspended:
	case !g.bound.Epoch.IsZero():
		return g.bound.Stamp(), true
	case g.graceEnd != nil:
		return g.graceEnd.Add(SoftStop), true // SIGQUIT is sent when the grace period ends.
	case g.primary:
		return now, true
	}
	return Stamp{}, false
}

// reportedDeadline returns the lease deadline for status reports. That is the deadline of the lease under which the
// server was promoted or, for a standby, the newest deadline that the agent has sent. It returns nil if there is
// neither.
func (g *guard) reportedDeadline() *Deadline {
	d := g.latest
	if !g.bound.Epoch.IsZero() {
		d = g.bound
	}
	if d.Epoch.IsZero() {
		return nil
	}
	return &d
}
