package fence

import "time"

// SoftStop is how long before the deadline the postmaster gets SIGQUIT, so that it usually ends in order before it is
// killed.
const SoftStop = time.Second

// guard knows what the server's right to write rests on. It is plain data and reads no clock.
type guard struct {
	instance  string
	latest    Deadline // newest accepted, whatever epoch
	bound     Deadline // that of the epoch the running server was promoted under, or adopted with; zero: none
	promoted  Epoch    // highest epoch that a promotion was ordered for
	primary   bool     // standby.signal is missing; stays until the server is gone
	graceEnd  *Stamp   // an adopted primary may wait until then for its first deadline
	suspended bool     // people work on the server: nothing ends it
}

// acceptDeadline takes a deadline in, if it is for this sentinel and not older than what is known.
func (g *guard) acceptDeadline(d Deadline, now Stamp) error {
	switch {
	case d.Instance != g.instance:
		return refuse(ErrInstance, "the deadline is for sentinel instance %s, this is %s: ask for a new grant",
			d.Instance, g.instance)
	case d.Epoch.IsZero():
		return refuse(ErrInvalid, "the deadline has no epoch")
	case d.Epoch.Less(g.latest.Epoch):
		return refuse(ErrStale, "the deadline is of epoch %s, epoch %s is known", d.Epoch, g.latest.Epoch)
	case d.Epoch == g.latest.Epoch && (d.Raw < g.latest.Raw || d.Boot < g.latest.Boot):
		return refuse(ErrStale, "the deadline of epoch %s is earlier than the one known", d.Epoch)
	}
	g.latest = d
	switch {
	case g.bound.Epoch == d.Epoch:
		g.bound = d
	case g.graceEnd != nil && g.graceEnd.Until(now) > 0 && !d.Passed(now) && g.promoted.Less(d.Epoch):
		g.bound, g.graceEnd, g.promoted = d, nil, d.Epoch
	}
	return nil
}

// bindToEpoch ties the running standby to epoch e, so that the server must end with that lease. again is true if it was
// already tied to e.
func (g *guard) bindToEpoch(e Epoch, now Stamp) (again bool, err error) {
	switch {
	case e.IsZero():
		return false, refuse(ErrInvalid, "promote names no epoch")
	case g.bound.Epoch == e:
		return true, nil
	case !g.bound.Epoch.IsZero() || g.primary:
		return false, refuse(ErrEpoch, "the server runs under epoch %s: stop it, then start and promote it under %s",
			g.bound.Epoch, e)
	case g.latest.Epoch != e:
		return false, refuse(ErrDeadline, "the current deadline is of epoch %s, not %s: send the deadline first",
			g.latest.Epoch, e)
	case !g.promoted.Less(e):
		return false, refuse(ErrEpoch, "epoch %s has promoted before: ask for a new grant", e)
	case g.latest.Left(now) <= SoftStop:
		return false, refuse(ErrDeadline, "the lease of epoch %s has %v left: renew it first", e, g.latest.Left(now))
	}
	g.bound, g.promoted = g.latest, e
	return false, nil
}

// retireEpoch makes sure that e is never promoted here: the agent that asks for this gives its lease back.
func (g *guard) retireEpoch(e Epoch) error {
	if g.bound.Epoch == e && !e.IsZero() {
		return refuse(ErrEpoch, "the server runs under epoch %s: stop it first", e)
	}
	if g.promoted.Less(e) {
		g.promoted = e
	}
	return nil
}

// adopt registers a running primary or standby, which may wait up to grace for a deadline. A server that is left to the
// operator needs none.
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
		return refuse(ErrDeadline, "the server to adopt is a primary and there is neither a deadline nor a grace")
	}
	return nil
}

// suspendFencing takes the deadline off.
func (g *guard) suspendFencing() { g.suspended, g.graceEnd = true, nil }

// resumeFencing ends that. A server that is primary goes on under d; without one it must be gone now.
func (g *guard) resumeFencing(d *Deadline, now Stamp) error {
	if d != nil {
		switch {
		case d.Passed(now):
			return refuse(ErrDeadline, "hold: the deadline of epoch %s is over", d.Epoch)
		case !g.bound.Epoch.IsZero() && g.bound.Epoch != d.Epoch:
			return refuse(ErrEpoch, "hold: the server runs under epoch %s, not %s: stop it first", g.bound.Epoch,
				d.Epoch)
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

// forgetServer forgets the server, since it is gone. Epochs it used stay used.
func (g *guard) forgetServer() { g.bound, g.primary, g.graceEnd = Deadline{}, false, nil }

// stopDeadline returns when the server must be gone; armed is false when it is a plain standby, which has no deadline.
func (g *guard) stopDeadline(now Stamp) (end Stamp, armed bool) {
	switch {
	case g.suspended:
	case !g.bound.Epoch.IsZero():
		return g.bound.Stamp(), true
	case g.graceEnd != nil:
		return g.graceEnd.Add(SoftStop), true // the grace ends where the fence begins
	case g.primary:
		return now, true
	}
	return Stamp{}, false
}

// reportedDeadline is the deadline for Status: the one that binds the server, else the newest.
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
