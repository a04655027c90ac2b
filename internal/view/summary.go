package view

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
)

// Summary is the short text at the top of 'matriarch status' and the web page. It says whether clients can write, what
// Matriarch is doing, and what the operator should do. It gives ages rather than times, so that it does not depend on a
// time zone.
type Summary struct {
	Grade      Grade         `json:"grade,omitempty"`    // of the headline; empty: all is well
	Sign       string        `json:"sign,omitempty"`     // X down, ! risk, = no automatic failover, ? stale state
	Headline   string        `json:"headline"`           // whether clients can write
	Reaction   string        `json:"reaction,omitempty"` // what Matriarch is doing; empty if nothing is in progress
	Next       string        `json:"next,omitempty"`     // the operator's next step, if any
	Runbook    string        `json:"runbook,omitempty"`
	LastChange string        `json:"last_change,omitempty"` // the newest event in any group
	Age        time.Duration `json:"age_ns"`                // the age of the state when the node answered
	Stale      bool          `json:"stale,omitempty"`       // The state may be stale.

	Step NextStep `json:"-"` // Next, split into the advice and the command
	Help string   `json:"-"` // the command that shows the runbook, unless Next has that command
	// Key changes when the meaning of the headline changes, but not when only an age or a measurement changes.
	Key string `json:"-"`
}

// HealthyHeadline returns the headline for a cluster in which clients can write everywhere.
func (c Cluster) HealthyHeadline() string {
	if c.ShowsGroups {
		return "All groups accept writes"
	}
	return "The cluster accepts writes"
}

func newSummary(st Status, c Cluster) Summary {
	healthyHeadline := c.HealthyHeadline()
	s := Summary{
		Headline: healthyHeadline, LastChange: lastChange(st, c.Groups), Age: max(st.Raft.LastContact, 0),
		Stale: st.IsStale(),
	}
	var p Problem
	if len(c.Problems) > 0 {
		p = c.Problems[0]
	}
	unsaved := slices.IndexFunc(c.Problems, func(p Problem) bool {
		return p.Code == problemNoBackup && len(st.State.Groups[p.Group].UsableBackups()) == 0
	})
	switch {
	case st.Superseded != nil:
		s.Headline = fmt.Sprintf("Superseded: %s has replaced this cluster with a new one", st.describeReplacer())
	case p.Code == problemNotManaging || p.Code == problemTakeoverIncomplete:
		s.Headline = strings.ToUpper(p.Headline[:1]) + p.Headline[1:]
	case p.Code == ProblemSiteUnreachable:
		s.Headline = "Writes may have stopped: " + p.Headline
	case st.Raft.Leader == "" && len(st.LogLoss) > 0:
		s.Headline = "No Raft leader: " + st.DescribeLogLoss()
	case st.Raft.Leader == "" && st.Raft.Suffrage[st.Node] == fsm.Voter:
		s.Headline = noMajorityHeadline(st)
	case s.Stale:
		p = newProblem(st.State, ProblemStaleState, fsm.NoGroup, "")
		st.adviseOnStaleSite(&p)
		s.Sign = "?"
		s.Headline = fmt.Sprintf("Stale status: %s last reached the Raft leader %s ago", st.Name, Span(s.Age))
		if st.Raft.LastContact < 0 {
			s.Headline = fmt.Sprintf("Stale status: %s has not reached a Raft leader since it started", st.Name)
		} else {
			s.Key = p.Key() + st.Name
		}
	case p.Grade == Down:
		s.Headline, s.Key = noWritesHeadline(st, c.Problems, p.Since), noWritesHeadline(st, c.Problems, time.Time{})
	case p.Grade == Risk:
		s.Headline, s.Key = healthyHeadline+". "+riskHeadline(c, p), p.Key()
	case p.Code == problemPaused || p.Code == problemMaintenance || p.Code == problemMaintenanceOverdue:
		text, age := failoverOffHeadline(st, c)
		s.Sign = "="
		s.Headline = healthyHeadline + ". " + text + age
		s.Key = text
	case unsaved >= 0: // The problem remains a note, so that playbooks do not wait for the first backup.
		p = c.Problems[unsaved]
		p.Grade = Risk
		p.Headline = "there is no usable backup"
		s.Headline = healthyHeadline + ". " + riskHeadline(c, p)
	default:
		p = Problem{}
	}
	if name := findFullDisk(st, p.Group); name != "" && (p.Grade == Down || s.Stale) && st.Superseded == nil {
		s.Headline = "The disk is full on " + name + ". " + s.Headline
		p.Step = adviseOnFullDisk(c, p.Group, name)
		p.Runbook, p.Help = "disk-full", "matriarch runbook disk-full"
	}
	s.Sign, s.Key = cmp.Or(s.Sign, p.Grade.Sign()), cmp.Or(s.Key, s.Headline)
	s.Grade = p.Grade
	s.Reaction = p.Reaction
	s.Next = p.Step.String()
	s.Runbook = p.Runbook
	s.Help = p.Help
	s.Step = p.Step
	for _, g := range c.Groups {
		if g.Operation != nil && s.Reaction == "" {
			s.Reaction = describeOperation(st.State, st.State.Groups[g.ID])
		}
	}
	return s
}

func adviseOnFullDisk(c Cluster, group fsm.GroupID, node string) NextStep {
	advice := "free disk space on " + node
	if slices.ContainsFunc(c.Problems, func(p Problem) bool {
		return p.Group == group && (p.Code == "archive-failing" || p.Code == "repository-unusable")
	}) {
		advice = "repair the archive, so that the WAL that waits for it can be removed, or " + advice
	}
	return NextStep{Advice: advice}
}

// findFullDisk returns the name of the group's last primary if its disk is full, and otherwise "". Without the Raft
// leader's status, it checks the answering node instead, because full disks also stop the Raft log.
func findFullDisk(st Status, group fsm.GroupID) string {
	n := st.State.Nodes[st.State.Groups[group].LastHolder]
	if !st.Raft.Leads {
		n = st.State.Nodes[st.Node]
	}
	if n.ID == st.Node && st.Self != nil {
		n.Report = st.Self.Report
	} else if _, isSilent := st.Silence(n.ID); isSilent {
		return ""
	}
	if n.Report.Conditions.Has(fsm.FaultDiskFull, fsm.FaultNoSpace) {
		return n.Name
	}
	return ""
}

// noMajorityHeadline returns the headline for a Raft voter that has no leader. The wording is cautious, because the
// voter cannot know whether the other voters are down or only unreachable.
func noMajorityHeadline(st Status) string {
	age, ttl := st.Raft.LastContact, st.State.Cluster.Settings.TTL
	var hasFailsafe, hasMaintenance bool
	for _, g := range st.State.Groups {
		hasFailsafe, hasMaintenance = hasFailsafe || g.Failsafe, hasMaintenance || g.Maintenance != nil
	}
	switch {
	case st.failsafeActive():
		return fmt.Sprintf("No Raft majority: failover is impossible, but %s accepts writes in failsafe mode", st.Name)
	case hasFailsafe:
		return "No Raft majority: writes continue only if failsafe mode keeps the primary running"
	case hasMaintenance:
		return "No Raft majority: writes can continue only on a primary in maintenance mode"
	case age < 0:
		return fmt.Sprintf("No Raft majority: writes have stopped or will stop, unless only %s is cut off", st.Name)
	case age >= ttl:
		return fmt.Sprintf("No Raft majority: writes have stopped, unless only %s is cut off", st.Name)
	}
	return "No Raft majority: writes have stopped, or will stop within " + Span(ttl)
}

// noWritesHeadline returns the status headline for a write outage, based on the first of the given problems. The
// argument since is the start of the outage. Unless it is the zero time, the headline includes the outage's duration.
func noWritesHeadline(st Status, all []Problem, since time.Time) string {
	p := all[0]
	g := st.State.Groups[p.Group]
	label := st.State.Label(p.Group)
	text := label.Title() + " is not accepting writes"
	switch p.Code {
	case problemTwoPrimaries:
		text = label.Title() + " has two writable servers"
	case ProblemReadOnly:
		text = fmt.Sprintf("%s is not accepting writes: %s is read-only", label.Title(), p.Node)
	case problemClientsFail:
		text = fmt.Sprintf("%s is not serving clients on %s", label.Title(), p.Node)
	case problemCommitsHang:
		text = fmt.Sprintf("%s is not accepting writes: commits on %s hang", label.Title(), p.Node)
	case ProblemHealthUnknown:
		text = fmt.Sprintf("%s may not be accepting writes: no test client has succeeded on %s recently", label.Title(),
			p.Node)
	case problemWraparound:
		text = label.Title() + " is not accepting writes: PostgreSQL is preventing a wraparound"
		if hasOnlyMultixactsExhausted(st.State.Nodes[g.Lease.Holder].Report) {
			text = label.Title() + " refuses shared row locks: PostgreSQL is preventing a wraparound"
		}
	case problemForeignData:
		text = fmt.Sprintf("%s is not accepting writes: %s has the data of a different database cluster", label.Title(),
			p.Node)
	case problemCitusVersion:
		text = fmt.Sprintf("%s refuses distributed queries: the versions of Citus differ on %s", label.Title(), p.Node)
	case problemPrimarySilent:
		text = fmt.Sprintf("%s may not be accepting writes: %s is not responding", label.Title(), p.Node)
	case problemPrimaryUnhealthy:
		text = fmt.Sprintf("%s may not be accepting writes: %s is unhealthy", label.Title(), p.Node)
	}
	if !since.IsZero() {
		text += describeOutageAge(st, g, st.At.Sub(since))
	}
	if g.Maintenance != nil || g.AutoFailoverOff && g.Op == nil && p.Code != problemPrimaryOpening {
		text += ". Failover is off: you must act"
	}
	var more []fsm.GroupID
	for _, x := range all {
		if x.Grade == Down && x.Group != p.Group {
			more = append(more, x.Group)
		}
	}
	if len(more) > 0 {
		text += ". Also down: " + groupList(more)
	}
	return text
}

// describeOutageAge returns a remark such as " (for 12 s)". An outage that the Raft leader has found at the start of
// its term may be much older, so the age is then a lower bound, and is omitted while it is small.
func describeOutageAge(st Status, g fsm.Group, age time.Duration) string {
	ago, silent := st.Silence(g.LastHolder)
	predatesTerm := silent && ago == 0 || st.Raft.LeadingFor > 0 && (st.Raft.LeadingFor-age).Abs() < settleTime
	switch {
	case !predatesTerm:
		return " (for " + Span(age) + ")"
	case age >= minLowerBound:
		return " (for at least " + Span(age) + ")"
	}
	return ""
}

// riskHeadline returns the headline "At risk: ..." for a problem that does not stop writes but leaves the cluster
// without a safeguard. In a Citus cluster, the headline names the problem's group.
func riskHeadline(c Cluster, p Problem) string {
	if p.Group == fsm.NoGroup || !c.ShowsGroups {
		return "At risk: " + p.Headline
	}
	return fmt.Sprintf("Group %d at risk: %s", p.Group, p.Headline)
}

// failoverOffHeadline returns a headline that names the groups in which automatic failover is off. If there is only one
// such group, the headline also says who turned failover off, and the second result says when, as in ", 5 min ago".
func failoverOffHeadline(st Status, c Cluster) (text, age string) {
	var ids []fsm.GroupID
	for _, g := range c.Groups {
		if g.Paused || g.Maintenance != nil {
			ids = append(ids, g.ID)
		}
	}
	if len(ids) > 1 {
		return "Automatic failover is off in " + groupList(ids), ""
	}
	label := c.Label(ids[0])
	text = "Automatic failover is off" + label.In()
	if m := st.State.Groups[ids[0]].Maintenance; m != nil {
		return fmt.Sprintf("Maintenance mode is on%s: started by %s", label.In(), m.By.String()),
			", " + Span(st.At.Sub(m.At)) + " ago"
	}
	if h := st.lastEvent(ids[0], fsm.EventFailoverOff, ""); h.By.Kind != "" {
		return text + ": turned off by " + h.By.String(), ", " + Span(st.At.Sub(h.At)) + " ago"
	}
	return text, ""
}

func groupList(ids []fsm.GroupID) string {
	var names []string
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		names = append(names, strconv.Itoa(int(id)))
	}
	if len(names) == 1 {
		return "group " + names[0]
	}
	return "groups " + strings.Join(names, ", ")
}

// lastChange describes the newest event in the history of any group, for the status summary. It skips routine events.
// These are backups, and a change of the synchronous standbys within a minute after another event, which probably
// caused that change. The latter is not skipped if the group now has too few synchronous standbys. Outages are skipped
// too, because they would hide the failover that has ended them.
func lastChange(st Status, groups []Group) string {
	var last fsm.HistoryEntry
	var group fsm.GroupID
	for _, g := range groups {
		var event fsm.HistoryEntry
		for _, h := range st.State.History[g.ID] {
			label := eventLabels[h.Kind]
			follows := !g.Degraded && label == syncLabel && eventLabels[event.Kind] != syncLabel &&
				h.At.Sub(event.At) < time.Minute
			if label != backupLabel && !h.Kind.IsOutage() && !follows {
				event = h
			}
		}
		if event.Index >= last.Index {
			last, group = event, g.ID
		}
	}
	if last.Kind == "" {
		return ""
	}
	text := EntryText(st.State, group, last, st.Zone)
	if last.Kind.ChangesPrimary() { // The whole change of primary is more informative than its last step.
		if changes := ChangesOf(st.State, group); len(changes) > 0 {
			c := changes[len(changes)-1]
			text = changeText(c)
			if !c.Done {
				last.At = c.At
			}
		}
	}
	text += when(hasProblemEnded(st.State, group, last.Event), " (resolved since)")
	return fmt.Sprintf("%s ago%s: %s", Span(st.At.Sub(last.At)), st.State.Label(group).In(), text)
}

// hasProblemEnded reports whether an event describes a problem that no longer exists. The history does not always have
// an event for that end.
func hasProblemEnded(s *fsm.State, g fsm.GroupID, e fsm.Event) bool {
	n, isMember := s.Nodes[e.Node]
	switch e.Kind {
	case fsm.EventUnhealthy:
		return !n.Report.IsUnhealthy()
	case fsm.EventCloning:
		return !isMember || n.Report.IsFollowing()
	case fsm.EventFalseStandby:
		return s.Groups[g].FalseStandby == nil
	default:
		return false
	}
}

func changeText(c Change) string {
	why := c.Origin()
	switch {
	case !c.Done && c.From == "":
		return "the election of a primary started"
	case !c.Done:
		return fmt.Sprintf("%s stopped being primary (%s)", c.From, why)
	case c.From == "":
		return c.To + " became primary"
	case c.From == c.To:
		return fmt.Sprintf("%s became primary again (%s)", c.To, why)
	}
	return fmt.Sprintf("%s took over from %s (%s)", c.To, c.From, why)
}
