package view

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/leader"
	"matriarch/internal/util/message"
)

// Grade is the severity of a problem. The empty grade means that there is no problem.
type Grade string

// These are the grades. Down and Risk are meant to alert the operator on call.
const (
	Down Grade = "down" // clients cannot write, or cannot within seconds
	Risk Grade = "risk" // clients can write, but a safeguard is missing
	Note Grade = "note" // nothing is urgent
)

// Sign returns the character that marks the grade where there is no colour.
func (g Grade) Sign() string { return map[Grade]string{Down: "X", Risk: "!", Note: "-"}[g] }

// Problem is one entry in the list that 'matriarch status' prints: something that is wrong, or that an operator should
// know. Its texts begin in lower case and have no full stop.
type Problem struct {
	Code     ProblemCode `json:"code"`
	Grade    Grade       `json:"grade"`
	Group    fsm.GroupID `json:"group"`          // fsm.NoGroup: none
	Node     string      `json:"node,omitempty"` // the node's name
	Since    time.Time   `json:"since,omitzero"` // zero: unknown
	Text     string      `json:"text"`           // names the group or the node
	Reaction string      `json:"reaction"`       // what Matriarch does about it
	Next     string      `json:"next"`           // the operator's next step
	Runbook  string      `json:"runbook"`        // a name for 'matriarch runbook'

	// Headline is a short form of Text, without the prefix "group N: " and without details such as a tool's error
	// output.
	Headline string `json:"-"`
	// Step is Next, split into the advice and the command, so that a front end can highlight the command.
	Step NextStep `json:"-"`
	// Help is the command that shows the runbook. It is empty if Next already includes that command.
	Help string `json:"-"`
}

// Key returns a string of the problem's code, group and node, which identifies the same problem in successive statuses.
func (p Problem) Key() string { return fmt.Sprintf("%s/%d/%s", p.Code, p.Group, p.Node) }

// problemFinder examines one node's status and collects the cluster's problems.
type problemFinder struct {
	st      Status
	cluster Cluster
	found   []*Problem
}

// newProblem returns a problem with the default severity and texts for the given code. The caller must pass a code that
// is listed in ProblemKinds.
func newProblem(s *fsm.State, code ProblemCode, group fsm.GroupID, node string) Problem {
	k := ListProblemKinds(s.Label(group), strconv.Itoa(int(group)), node)[problemKindIndex(code)]
	help := "matriarch runbook " + k.Runbook
	return Problem{
		Code: code, Grade: k.Grade, Group: group, Node: node, Reaction: k.Reaction, Step: k.Next, Runbook: k.Runbook,
		Help: help,
	}
}

// add records a problem and returns it, so that the caller can set its start time or replace its default advice.
func (f *problemFinder) add(code ProblemCode, group fsm.GroupID, node, format string, args ...any) *Problem {
	p := newProblem(f.st.State, code, group, node)
	p.Text = fmt.Sprintf(format, args...)
	p.Headline, f.found = p.Text, append(f.found, &p)
	return &p
}

// addForCluster records a problem that belongs to no group or node.
func (f *problemFinder) addForCluster(code ProblemCode, format string, args ...any) *Problem {
	return f.add(code, fsm.NoGroup, "", format, args...)
}

// addAboutGroup records a problem whose text begins with the group's name. For example, the format "has no primary"
// gives "group 1 has no primary".
func (f *problemFinder) addAboutGroup(code ProblemCode, group fsm.GroupID, format string, args ...any) *Problem {
	return f.add(code, group, "", "%s %s", f.st.State.Label(group), fmt.Sprintf(format, args...))
}

// addForGroup records a problem in a group. The problem's full text gets the prefix "group N: ". The problem's
// headline, a short form for the status summary, does not.
func (f *problemFinder) addForGroup(code ProblemCode, group fsm.GroupID, format string, args ...any) *Problem {
	return f.addForGroupOn(code, group, "", format, args...)
}

// addForGroupOn is addForGroup for a problem whose advice names a node.
func (f *problemFinder) addForGroupOn(code ProblemCode, group fsm.GroupID, node, format string, args ...any) *Problem {
	p := f.add(code, group, node, format, args...)
	p.Text = f.st.State.Label(group).Prefix() + p.Text
	return p
}

// withDetail appends a detail, such as a tool's error output, to the problem's full text. The problem's short headline
// stays unchanged. The detail may be empty.
func (p *Problem) withDetail(detail string) *Problem {
	if detail != "" {
		p.Text += ": " + detail
	}
	return p
}

// timeAgo converts an age to a point in time, by subtracting the age from the time at which the status was taken. It
// returns the zero time if the age is unknown.
func (f *problemFinder) timeAgo(age time.Duration) time.Time {
	if age <= 0 {
		return time.Time{}
	}
	return f.st.At.Add(-age)
}

// findProblems returns the problems of a cluster, the most severe first.
func findProblems(st Status, c Cluster) []Problem {
	f := &problemFinder{st: st, cluster: c}
	f.checkSuperseded()
	f.checkRaft()
	f.checkZones()
	f.checkCitus()
	f.checkRestorePoints()
	f.checkWindow()
	f.checkOwnPgBackRest()
	f.checkUpgrade()
	f.checkCitusVersions()
	for _, g := range c.Groups {
		f.checkGroup(g)
	}
	for _, m := range c.Members {
		if (!st.hasNoRaftLeader() || m.ID == st.Node) && (m.Silent || !st.State.Groups[m.Group].Lost) {
			f.checkMember(m)
		}
	}
	f.checkClients()
	f.checkMajorUpgrade()
	f.checkSites()
	f.checkTakeover()
	if !st.State.Cluster.Takeover.Stage.AllowsLeases() && st.Superseded == nil {
		f.found = slices.DeleteFunc(f.found, func(p *Problem) bool { return !p.isRelevantWithoutServers() })
	}
	if st.Superseded != nil { // The other problems follow from this one, and their hints would mislead.
		f.found = f.found[:1]
	}
	out := make([]Problem, 0, len(f.found))
	for _, p := range f.found {
		if p.Code == problemPrimaryChanged && f.isDown(p.Group) { // The group has failed again since that recovery.
			continue
		}
		if p.Step.Command == p.Help {
			p.Help = ""
		}
		p.Next = p.Step.String()
		// Only keepalives can date a silence. A new Raft leader has noticed it late, while it was still a follower.
		isSilence := p.Code == "node-silent" || p.Code == problemPrimarySilent || p.Code == "unfenced"
		if p.Since.IsZero() && !isSilence {
			p.Since = st.ProblemStarts[p.Key()]
		}
		if p.Since.After(st.At) { // The time comes from another host's clock.
			p.Since = st.At
		}
		out = append(out, *p)
	}
	slices.SortStableFunc(out, func(a, b Problem) int {
		return cmp.Compare(problemKindIndex(a.Code), problemKindIndex(b.Code))
	})
	return out
}

// MergeProblems returns the problems for display. If several nodes have the same problem, only the first is returned,
// and its text names the others. A problem that stops writes is never merged.
func MergeProblems(all []Problem) (merged []Problem) {
	positions, others := map[string]int{}, map[int][]string{}
	differs := map[int]bool{} // The next step names a node or a group.
	for _, p := range all {
		key := string(p.Code) + strings.ReplaceAll(p.Text, p.Node, "")
		if at, isRepeated := positions[key]; isRepeated && p.Node != "" && p.Grade != Down {
			others[at] = append(others[at], p.Node)
			differs[at] = differs[at] || p.Next != merged[at].Next
			continue
		}
		positions[key] = len(merged)
		merged = append(merged, p)
	}
	for at, nodes := range others {
		p := &merged[at]
		p.Text += " (also " + strings.Join(nodes, ", ") + ")"
		if differs[at] {
			p.Step.Advice = strings.TrimSuffix("for each of them, as for "+p.Node+", "+p.Step.Advice, ", ")
			p.Next = p.Step.String()
		}
	}
	return merged
}

func (f *problemFinder) isDown(g fsm.GroupID) bool {
	return slices.ContainsFunc(f.found, func(p *Problem) bool {
		return p.Grade == Down && (p.Group == g || p.Group == fsm.NoGroup)
	})
}

// MayStillAcceptWrites reports whether the problem is only a suspected write outage: the primary sends no keepalives,
// is unhealthy, or has no recent client probe. Such a problem has the highest severity, although clients may still be
// able to write.
func (p Problem) MayStillAcceptWrites() bool {
	return p.Code == problemPrimarySilent || p.Code == problemPrimaryUnhealthy || p.Code == ProblemHealthUnknown
}

// slowTick is the duration above which a Raft commit is reported as slow. The Prometheus alert MatriarchSlowTick uses
// the same threshold.
const slowTick = time.Second

func (f *problemFinder) checkRaft() {
	st, r := f.st, f.cluster.Raft
	switch {
	case r.Leader == "" && len(st.LogLoss) > 0:
		p := f.addForCluster(ProblemNoLeader, "%s", st.DescribeLogLoss())
		p.Reaction = "waits until a majority of intact voters has elected a leader, which then restores the Raft log"
		p.Step = NextStep{
			Advice: "start the other voters; where raft_dir is not mounted, mount it and restart matriarch",
		}
	case r.Leader == "":
		p := f.addForCluster(ProblemNoLeader,
			"%s cannot reach a Raft leader: a majority of the voters (%s) must be up and connected", st.Name,
			strings.Join(r.Voters, ", "))
		p.Since = f.timeAgo(st.Raft.LastContact)
		others := slices.DeleteFunc(slices.Clone(r.Voters), func(name string) bool { return name == st.Name })
		if len(others) > 0 { // Only a leader knows which voters are down.
			p.Step = NextStep{
				"repair the voters' network or disks, or on each voter that is down (check " +
					strings.Join(others, ", ") + ")",
				"systemctl start matriarch",
			}
		}
		if st.failsafeActive() {
			p.Reaction = fmt.Sprintf("keeps the primary %s running in failsafe mode while all its standbys respond",
				st.Name)
		}
	case !st.Raft.Leads:
		f.addForCluster(ProblemStaleState, "the Raft leader %s did not respond, and %s may not know of every problem",
			r.Leader, st.Name)
	case st.Raft.SlowestTick > slowTick:
		f.addForCluster(problemSlowRaft, "a Raft commit took %.1f s within the last minute",
			st.Raft.SlowestTick.Seconds())
	}
	if st.State.Nodes[st.Raft.Leader].IsArbiter() {
		f.add("arbiter-leads", fsm.NoGroup, r.Leader, "the arbiter %s is the Raft leader and cannot elect primaries",
			r.Leader)
	}
}

func (st Status) failsafeActive() bool {
	return st.Self != nil && st.Self.Failsafe != nil && st.Self.Failsafe.Active
}

func (f *problemFinder) checkCitus() {
	md := f.cluster.Metadata
	coordinator, hasCoordinator := f.st.State.Primary(0)
	if md != nil && hasCoordinator && f.st.Raft.Leads {
		md = f.separateFailingDatabases(md, coordinator)
	}
	switch {
	case !f.st.State.Cluster.Settings.Citus || !f.st.Raft.Leads:
	case md == nil:
		f.addForCluster("citus-metadata", "Citus metadata has not been checked yet")
	case len(md.listFailingDatabases()) > 0 && hasCoordinator:
		p := f.add(problemClientsFail, 0, coordinator.Name, "distributed queries fail").
			withDetail(message.Join(md.Differences, "; ") + when(len(md.Differences) > 0, "; ") + md.Error)
		p.Reaction = "keeps checking the Citus metadata, and does not fail over"
		p.Step = NextStep{Command: "matriarch citus status"}
	case md.Error != "":
		f.addForCluster("citus-metadata", "could not update the Citus metadata").withDetail(md.Error)
	case !md.Synced && (len(md.Differences)+len(md.Waits) > 0 || !slices.ContainsFunc(md.Rows, isUnderWay)):
		f.addForCluster("citus-metadata", "Citus metadata is not in sync").
			withDetail(message.Join(slices.Concat(md.Differences, md.Waits), "; "))
	}
	md = f.cluster.Metadata
	if md == nil {
		return
	}
	for _, x := range md.Prepared {
		f.add("prepared-transaction", x.Group, "", "%s", plan.DescribePrepared(x)).
			Since = md.At.Add(-time.Duration(x.Seconds) * time.Second)
	}
	var withoutShards []string
	for _, database := range md.Rows {
		if isUnderWay(database) {
			f.addForCluster("citus-work", "in database %s, %s", database.Database, database.UnderWay).
				Since = database.UnderWayAt
		}
		if database.HasNoPlaceForShards {
			withoutShards = append(withoutShards, database.Database)
		}
		if len(database.Inequalities) > 0 {
			f.addForCluster("database-differs", "database %s differs between the coordinator and a worker",
				database.Database).withDetail(plan.JoinFindings(database.Inequalities))
		}
		for _, job := range database.FailingJobs {
			p := f.addForCluster("citus-job-fails", "a task of Citus job %d in database %s has failed %d times",
				job.ID, database.Database, job.Failures).withDetail(strings.Join(strings.Fields(job.Error), " "))
			if job.Aborted {
				p.Reaction = "does not restart the job, which Citus has aborted"
				p.Step = NextStep{"correct the cause or choose another --mode, then start the job again", p.Help}
			}
		}
	}
	for _, text := range ListWorkersAwaitingStandbys(&md.MetadataReport) {
		f.addForCluster("worker-awaits-standby", "%s", text)
	}
	if len(withoutShards) > 0 {
		f.addForCluster("no-place-for-shards", "no group takes shards, so tables cannot be distributed in %s",
			message.List(withoutShards))
	}
	for _, db := range md.UnlistedDatabases {
		f.addForCluster("database-unlisted", "database %s is no longer listed in the setting \"databases\"", db)
	}
}

// ListWorkersAwaitingStandbys returns a sentence for each new worker that takes no shards yet. The report may be nil.
func ListWorkersAwaitingStandbys(md *leader.MetadataReport) (texts []string) {
	if md == nil {
		return nil
	}
	for _, database := range md.Rows {
		texts = append(texts, plan.DescribeEach(database.AwaitingStandbys)...)
	}
	slices.Sort(texts)
	return slices.Compact(texts)
}
