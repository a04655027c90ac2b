package sim

import (
	"slices"

	"matriarch/fsm"
)

// This file checks that a group of three with the default of strict acknowledges no commit that only one host has.

// hasDefaultMinimum reports whether the operator's settings require one standby of a group's primary, whichever member
// that is. The mutex is held.
func (w *World) hasDefaultMinimum(g fsm.Group, primary *machine) bool {
	standbys := 0
	for _, m := range w.machines {
		if m.group == g.ID && m != primary && !m.tags.NoSync {
			standbys++
		}
	}
	return standbys >= 2 && !g.StrictOff && g.Mode != fsm.Off && !g.Sync.Unknown
}

// trackProtection notes which groups must not commit alone. A group becomes protected with a confirmed synchronous
// standby, and only an operator ends that. The mutex is held.
func (w *World) trackProtection(s *fsm.State) {
	if s.Index <= w.protectionIndex {
		return
	}
	w.protectionIndex = s.Index
	for id, g := range s.Groups {
		isNew := func(n fsm.Node) bool { return n.Report.Flushed.LSN == 0 }
		switch record := w.group(id); {
		case !w.hasDefaultMinimum(g, w.byID(g.LastHolder)), g.Maintenance != nil,
			slices.ContainsFunc(s.Members(id), isNew):
			record.isProtected = false
		case g.IsSyncEstablished() && !g.Sync.IsJoint() && g.Sync.Target().K > 0:
			record.isProtected = true
		}
	}
}

// checkNotAlone checks a commit that the server is about to acknowledge. The mutex is held.
func (p *proc) checkNotAlone(position int) {
	if p.w.group(p.m.group).isProtected && !p.isSyncOverridden && p.synced < position {
		p.w.violate("%s acknowledged a commit that no standby has flushed", p.m.name)
	}
}
