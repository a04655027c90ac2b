package agent

import (
	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// These are the names of the operator's callback scripts. They are the same as in Patroni.
const (
	OnStart      = "on_start"
	OnStop       = "on_stop"
	OnRestart    = "on_restart" // replaces OnStop and OnStart for a planned restart into the same role
	OnReload     = "on_reload"
	OnRoleChange = "on_role_change"
)

// serverState holds the facts about PostgreSQL whose changes trigger the operator's callback scripts.
type serverState struct {
	postmaster   int            // the PID, or 0 if no server is running
	role         fsm.ServerRole // empty while the role is not final
	isRestarting bool           // If the server is down, the reason is a planned restart.
	revision     uint64         // the revision of the parameters in effect plus one, or 0 if it is unknown
}

// callback names a callback script that must run, and the server role to pass to the script.
type callback struct {
	name string
	role fsm.ServerRole
}

// callbackTracker compares successive states of PostgreSQL to find out which callback scripts must run.
type callbackTracker struct {
	afterReload        bool        // The agent was restarted to read its configuration again.
	isRestartRequested bool        // Agent.Restart was called, and the server has no role again yet.
	isInitialized      bool        // The server has been seen stopped, or with a role.
	last               serverState // the state that the last callbacks reported
}

// update records the server's current state, and returns the callbacks that must run, in order. A server that was
// already running when the agent started triggers no on_start.
func (c *callbackTracker) update(current serverState) (due []callback) {
	last := &c.last
	if last.postmaster != 0 && current.postmaster != last.postmaster { // Another postmaster may be running already.
		last.postmaster, last.isRestarting = 0, current.isRestarting
		if !current.isRestarting {
			due = append(due, callback{OnStop, last.role})
		}
	}
	if current.postmaster == 0 || current.role == "" {
		c.isInitialized = c.isInitialized || current.postmaster == 0
		return due
	}
	name := ""
	switch {
	case !c.isInitialized && c.afterReload:
		name = OnReload
	case !c.isInitialized:
	case last.role != "" && last.role != current.role:
		name = OnRoleChange
	case last.postmaster == 0 && last.isRestarting:
		name = OnRestart
	case last.postmaster == 0:
		name = OnStart
	case current.revision > last.revision && last.revision != 0:
		name = OnReload
	}
	if name != "" {
		due = append(due, callback{name, current.role})
	}
	c.isInitialized = true
	*last = serverState{current.postmaster, current.role, false, max(last.revision, current.revision)}
	return due
}

// runCallbacks queues the operator's callback scripts for the changes since the main loop's previous iteration.
func (a *Agent) runCallbacks(v decide.View, r fsm.Report) {
	self, ok := v.State.Nodes[v.Self]
	if !ok { // An agent that has just started has no state yet.
		return
	}
	op := v.State.Groups[self.Group].Op
	isPlanned := op.BlocksClients() && op.Kind == fsm.Restart && op.From == v.Self && op.IsIrreversible()
	isRestarting := isPlanned || a.callbacks.isRestartRequested
	now := serverState{v.Sentinel.Postmaster, r.Role, isRestarting, callbackRevision(v)}
	// The role is not final in a planned restart either, because a primary starts as a standby.
	if v.Job != "" || r.State == fsm.StatePromoting || isPlanned && r.Role != fsm.RolePrimary {
		now.role = ""
	}
	if now.role != "" {
		a.callbacks.isRestartRequested = false
	}
	a.notifyHooks(v.State, now, r.Epoch)
}

func (a *Agent) notifyHooks(s *fsm.State, now serverState, e fsm.Epoch) {
	for _, c := range a.callbacks.update(now) {
		a.cfg.Hooks.Notify(a.control.topology(s), c.name, c.role, e)
	}
}

// callbackRevision returns a number that changes whenever the server applies new PostgreSQL parameters. It is their
// revision plus one, so that 0 can stand for an unknown revision.
func callbackRevision(v decide.View) uint64 {
	switch {
	case v.Conf.Phase == "":
		return 0
	case v.Conf.Access == "": // A newly started server has the current parameters, but no revision in its Conf.
		return v.Revision + 1
	}
	return v.Conf.Revision + 1
}
