// Package restartguard has the rules that keep requested restarts from stopping a whole group. A primary does not
// restart together with all its standbys, and is not the first server to start with a new parameter value. The rules
// are pure. The Raft leader and the standbys enforce them, so they apply to every front end.
package restartguard

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
)

// Server is what a member has just reported about its PostgreSQL. Report is zero if the member has not answered.
type Server struct {
	Node         fsm.NodeID
	Report       fsm.Report
	IsRestarting bool // The server has accepted a request to restart, and has not stopped yet.
}

// CheckStandby returns an error if a standby of the group must not restart now.
func CheckStandby(s *fsm.State, id fsm.GroupID) error {
	if op := s.Groups[id].Op; op.BlocksClients() && op.Phase != fsm.Resume {
		return message.Errorf("a %s%s is in progress: nothing was restarted;\nHINT: wait until it finishes", op.Kind,
			s.Label(id).Of())
	}
	return nil
}

// LatestReport returns the server's report, or its report in the cluster state if the member has not answered.
func (m Server) LatestReport(s *fsm.State) fsm.Report {
	if m.Report.State == "" {
		return s.Nodes[m.Node].Report
	}
	return m.Report
}

// CheckStartable returns an error if the server would not start again. Not even --force overrides this rule.
func CheckStartable(s *fsm.State, m Server) error {
	return CheckBlockers(s, m.Node, m.LatestReport(s).Conditions)
}

// CheckBlockers returns an error for each of the conditions that would keep the node's server from starting.
func CheckBlockers(s *fsm.State, id fsm.NodeID, conditions fsm.Conditions) error {
	var errs []error
	for _, c := range conditions {
		if c.Is(fsm.StartBlockers...) {
			errs = append(errs, newBlockerError(s, id, c))
		}
	}
	return errlist.Join(errs...)
}

func newBlockerError(s *fsm.State, id fsm.NodeID, blocker fsm.Condition) error {
	name, g := s.Name(id), s.Groups[s.Nodes[id].Group]
	var hint string
	switch {
	case !blocker.Is(fsm.DataDamaged): // The other messages include their remedy.
	case !g.HasHolder() || len(s.Members(g.ID)) == 1: // The directory may have the only copy of some commits.
		hint = "; repair the file first"
	case g.Lease.Holder == id:
		hint = fmt.Sprintf("; repair the file, or run 'matriarch switchover%s' and then 'matriarch reinit %s'",
			s.Label(g.ID).Flag(), name)
	default:
		hint = fmt.Sprintf("; repair the file, or clone the node again with 'matriarch reinit %s'", name)
	}
	return fmt.Errorf("%s: %s; nothing was restarted%s", name, blocker.String(), hint)
}

// CheckPrimary returns an error if the primary must not restart now. It includes CheckStartable, which is the only rule
// for a primary without standbys. If the primary has not answered, its report in the cluster state is used.
func CheckPrimary(s *fsm.State, primary Server, standbys []Server) error {
	if err := CheckStartable(s, primary); err != nil {
		return err
	}
	primary.Report = primary.LatestReport(s)
	var following []fsm.Report // of the standbys that run with the current parameters
	var starting []string
	hasFollower := false
	for _, m := range standbys {
		switch state := m.Report.State; {
		case m.IsRestarting, state == fsm.StateRestarting, state == fsm.StateStopped, state == fsm.StateStarting,
			state == fsm.StateUnknown:
			starting = append(starting, s.Name(m.Node))
		case m.Report.IsFollowing():
			hasFollower = true
			if m.Report.Parameters >= s.RevisionOf(m.Node) {
				following = append(following, m.Report)
			}
		}
	}
	name, label := s.Name(primary.Node), s.Label(s.Nodes[primary.Node].Group)
	switch untried := FindUntried(primary.Report, following); {
	case len(standbys) == 0:
	case !hasFollower && len(starting) > 0:
		return message.Errorf("no server would be left running, because PostgreSQL does not answer yet on %s:"+
			"\nHINT: wait, or use --force", strings.Join(starting, ", "))
	case primary.Report.State != "" && primary.Report.Parameters < s.RevisionOf(primary.Node):
		return message.Errorf("the primary %s has not read the latest parameters yet:\nHINT: wait, or use --force",
			name)
	case len(untried) > 0:
		return message.Errorf("no standby has started with the new value of %s, so the primary %s might not start "+
			"either:"+
			"\nHINT: first run 'matriarch restart%s --role standby', or use --force", strings.Join(untried, ", "), name,
			label.Flag())
	}
	return nil
}

// FindUntried returns the parameters that await a restart of the primary, and with which none of the standbys has
// started. A standby counts as having started with a value that does not apply to it, because it cannot test the value.
// That includes a lower limit such as max_connections, with which the primary must start first.
func FindUntried(primary fsm.Report, standbys []fsm.Report) []string {
	return slices.DeleteFunc(listPending(primary), func(name string) bool {
		return slices.ContainsFunc(standbys, func(r fsm.Report) bool {
			return !r.Conditions.Has(fsm.SettingsReverted) && !slices.Contains(listPending(r), name)
		})
	})
}

func listPending(r fsm.Report) (names []string) {
	for _, change := range r.Conditions.PendingChanges() {
		if change.Parameter != fsm.VersionParameter { // A minor release cannot be a mistyped value.
			names = append(names, change.Parameter)
		}
	}
	return names
}
