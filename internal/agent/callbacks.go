package agent

import (
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// What becomes of PostgreSQL, by the names of Patroni's callbacks.
const (
	OnStart      = "on_start"
	OnStop       = "on_stop"
	OnRestart    = "on_restart" // on purpose, in the same role: nothing is told in between
	OnReload     = "on_reload"
	OnRoleChange = "on_role_change"
)

// serverState is what the loop sees of PostgreSQL in one round.
type serverState struct {
	postmaster   int
	role         string // primary or standby; empty: not settled yet
	isRestarting bool   // if it is down, that is for a restart on purpose
	revision     uint64 // one more than that of the operators' parameters in force; 0: not known
}

// callbackTracker is what has been told of PostgreSQL. The zero value has seen nothing.
type callbackTracker struct {
	afterReload bool // the agent begins anew since its configuration was to be read again
	begun       bool
	postmaster  int    // that has a role; 0: none
	role        string // the last one
	restart     bool
	revision    uint64
}

// advance returns what is to be told, in order, with the role that each is about. A server that runs when the agent begins is no news.
func (c *callbackTracker) advance(g serverState) (told [][2]string) {
	tell := func(action, role string) { told = append(told, [2]string{action, role}) }
	if c.postmaster != 0 && g.postmaster != c.postmaster { // it has ended, and another may run already
		c.postmaster, c.restart = 0, g.isRestarting
		if !c.restart {
			tell(OnStop, c.role)
		}
	}
	first := !c.begun
	if g.postmaster == 0 {
		c.begun = true
	}
	if g.postmaster == 0 || g.role == "" {
		return told
	}
	c.begun = true
	switch {
	case first && c.afterReload:
		tell(OnReload, g.role)
	case first:
	case c.role != "" && c.role != g.role:
		tell(OnRoleChange, g.role)
	case c.postmaster == 0 && c.restart:
		tell(OnRestart, g.role)
	case c.postmaster == 0:
		tell(OnStart, g.role)
	case g.revision > c.revision && c.revision != 0:
		tell(OnReload, g.role)
	}
	c.postmaster, c.role, c.restart, c.revision = g.postmaster, g.role, false, max(c.revision, g.revision)
	return told
}

// tellCourse tells the hooks what has become of PostgreSQL.
func (a *Agent) tellCourse(v decide.View, rep fsm.Report) {
	self, known := v.State.Nodes[v.Self]
	if !known { // an agent that begins has no state yet
		return
	}
	op := v.State.Groups[self.Group].Op
	planned := op.Pausing() && op.Kind == fsm.Restart && op.From == v.Self && op.Forward()
	g := serverState{postmaster: v.Sentinel.Postmaster, role: string(rep.Role), isRestarting: planned || a.restarting, revision: callbackRevision(v)}
	if v.Job != "" || rep.State == fsm.StatePromoting || planned && rep.Role != fsm.RolePrimary { // a primary starts as a standby
		g.role = ""
	}
	if g.role != "" {
		a.restarting = false
	}
	a.tell(v.State, a.course.advance(g), rep.Epoch)
}

// callbackRevision is glance.revision.
func callbackRevision(v decide.View) uint64 {
	switch {
	case v.Conf.Phase == "":
		return 0
	case v.Conf.Access == "": // just started: it has the current parameters, but its Conf names none yet
		return v.Revision + 1
	}
	return v.Conf.Revision + 1
}

func (a *Agent) tell(s *fsm.State, told [][2]string, e fsm.Epoch) {
	for _, t := range told {
		a.cfg.Hooks.Notify(a.roster(s), t[0], t[1], e)
	}
}
