package ui

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
)

// groupBody is the template data of a group's page.
type groupBody struct {
	Card          groupCard
	Lease         string
	LeftMS, TTLMS int64
	Sync, IfLost  string
	Work          string // the running operation, or else the last one
	Scheduled     string
	Restart       string // the result of the visitor's restart of a standby
	Members       []memberDetails
	Problems      []view.Problem
	Changes       []changeChart
	Actions       []link
}

type memberDetails struct {
	memberRow
	Flush, Tags string
	Timeline    fsm.Timeline
	Done, Total int64
	Progress    string
	Chart       *chart
}

func (p *pageData) fillGroup() {
	g := p.st.State.Groups[p.Group]
	b := groupBody{
		Work:    describeOperation(p.st.State, g),
		Lease:   "No member holds the primary's lease.",
		Changes: p.buildChangeCharts(view.ChangesOf(p.st.State, p.Group), 5),
	}
	for _, v := range p.cluster.Groups {
		if v.ID == p.Group {
			standbys := cmp.Or(strings.Join(v.Joint, " and "), v.Sync)
			b.Card, b.Sync = p.newCard(v), fmt.Sprintf("Commits wait for %s. Mode %s.", standbys, g.Replication())
			b.IfLost = v.FailoverForecast
		}
	}
	holder := fmt.Sprintf("%s, epoch %s: ", p.st.State.Name(g.Lease.Holder), g.Epoch)
	primary := p.nodeStates[g.Lease.Holder]
	switch {
	case !g.HasHolder():
	case g.Lease.Revoked:
		b.Lease = holder + "revoked."
	case g.Maintenance != nil:
		b.Lease = holder + "it does not expire during maintenance."
	case primary == nil:
		b.Lease = holder + "the time left is unknown, as that node does not answer."
	default:
		b.LeftMS, b.TTLMS = primary.LeaseLeft.Milliseconds(), g.Lease.TTL.Milliseconds()
		b.Lease = holder + fmt.Sprintf("%.1f of %s left.", primary.LeaseLeft.Seconds(), view.Span(g.Lease.TTL))
	}
	for _, m := range p.cluster.Members {
		if m.Group == p.Group {
			b.Members = append(b.Members, p.newMemberDetails(m))
		}
	}
	isElsewhere := func(t view.Problem) bool { return t.Group != p.Group }
	b.Problems = view.MergeProblems(slices.DeleteFunc(slices.Clone(p.cluster.Problems), isElsewhere))
	b.Actions = p.offeredActions(g)
	if op := g.Scheduled; op != nil {
		b.Scheduled = fmt.Sprintf("A %s at %s, requested by %s.", view.OperationName(p.st.State, *op),
			formatTime(op.Due), op.By)
	}
	if restart, ok := p.s.restarts.get(p.s.now(), p.r.FormValue("restart"), false); ok {
		b.Restart = restart.describe(p.nodeStates[restart.node.ID])
	}
	p.Title, p.Body = p.GroupTitle(p.Group, "Cluster"), b
}

// newMemberDetails builds a member's row on the group page.
func (p *pageData) newMemberDetails(m view.Member) memberDetails {
	out := memberDetails{
		memberRow: p.newMemberRow(m), Timeline: m.Timeline, Done: m.Progress.Done,
		Total: m.Progress.Total,
	}
	out.Progress = m.Progress.Line(1) // The width 1 omits the text progress bar.
	out.State += either(m.Upstream == "", "", " from "+m.Upstream) + either(m.Delay == "", "", ", delayed by "+m.Delay)
	if !out.Primary {
		out.Chart = p.s.lags.chart(m.ID)
	}
	if m.ReceiveLag != nil && !m.Silent {
		out.Flush = progress.Size(*m.ReceiveLag)
	}
	var tags []string
	for k, v := range m.Tags {
		tags = append(tags, strings.TrimSuffix(fmt.Sprintf("%s=%v", k, v), "=true"))
	}
	slices.Sort(tags)
	out.Tags = strings.Join(tags, ", ")
	return out
}

// describeOperation describes the group's running switchover, failover or restart. If there is none, it says how the
// last operation ended.
func describeOperation(s *fsm.State, g fsm.Group) string {
	switch {
	case g.Op != nil:
		return fmt.Sprintf("A %s requested by %s is in progress%s.", view.OperationName(s, *g.Op), g.Op.By.String(),
			either(g.Op.Phase == "", "", "; its current step is to "+g.Op.Phase.Describe(g.Op.Kind)))
	case g.LastOp != nil:
		ending := view.EndingText(g.LastOp.Ending)
		return fmt.Sprintf("The %s requested at %s %s%s.", view.OperationName(s, *g.LastOp), formatTime(g.LastOp.At),
			either(g.LastOp.Succeeded(), "is done", "was aborted"), either(ending == "", "", ": "+ending))
	}
	return ""
}

// offeredActions returns links to the actions, such as a switchover, that the visitor can start in the group's current
// state.
func (p *pageData) offeredActions(g fsm.Group) (out []link) {
	offer := func(when bool, text, action string) {
		if when && p.ReadOnly == "" {
			out = append(out, link{Text: text + "…", To: fmt.Sprintf("/ui/group/%d/%s", g.ID, action)})
		}
	}
	calm := g.IsOpen() && g.Op == nil && g.Maintenance == nil
	hasStandby := len(p.st.State.Members(g.ID)) > 1
	offer(calm && hasStandby, "Switch over", "switchover")
	offer(g.Scheduled != nil || g.Op.BlocksClients() && !g.Op.IsIrreversible(), "Cancel the operation", "cancel")
	offer(!g.AutoFailoverOff, "Pause failover", "pause")
	offer(g.AutoFailoverOff, "Resume failover", "resume")
	offer(calm, "Begin maintenance", "maintenance-begin")
	offer(g.Maintenance != nil, "End maintenance", "maintenance-end")
	offer(calm && hasStandby, "Restart a standby", "restart")
	return out
}

func (p *pageData) fillExplanation() {
	s := p.st.State
	g := s.Groups[p.Group]
	b := struct {
		Rules, Explained []view.RuleCheck
		Members, Past    table
		Resume           bool
	}{Rules: view.CheckRules(p.st, p.Group), Resume: g.AutoFailoverOff && p.ReadOnly == ""}
	for i, r := range b.Rules {
		if r.Text != "" || i == len(b.Rules)-1 { // The last rule elects the new primary.
			b.Explained = append(b.Explained, r)
		}
	}
	b.Members.Head = []string{"Member", "What it does", "Ready for a switchover", "Rule"}
	b.Past.Head = []string{"Since", "Decision", "Rule"}
	for _, n := range s.Members(p.Group) {
		self := cmp.Or(p.nodeStates[n.ID], &view.Self{Reason: "the node is not responding"})
		ready := either(p.st.IsStale(), "unknown", "no: there is no primary")
		if g.HasHolder() && !p.st.IsStale() {
			obstacle := decide.SwitchoverObstacle(s, g, n, p.st.SinceKeepalive)
			ready = either(obstacle.IsZero(), "yes", "no: "+obstacle.String())
		}
		b.Members.add(n.Name, self.Reason, ready, self.Rule)
	}
	for _, d := range slices.Backward(p.st.LeaderDecisions[p.Group].Past) {
		b.Past.add(formatTime(d.At), d.Reason, d.Rule)
	}
	p.Title, p.Body = "Failover decisions"+s.Label(p.Group).In(), b
}

// changeChart is the bar chart of one change of primary, with a bar for each step. Positions and widths are in
// thousandths of the write outage.
type changeChart struct {
	view.Change
	Label fsm.GroupLabel
	Open  bool
	Bars  []stepBar
}

type stepBar struct {
	view.Step
	X, Width int64
}

// buildChangeCharts returns the charts of the newest changes of primary, newest first, up to maxCharts. It skips the
// election of a group's first primary.
func (p *pageData) buildChangeCharts(all []view.Change, maxCharts int) (out []changeChart) {
	const thinnest = 6
	for _, c := range slices.Backward(all) {
		if c.Kind == view.FirstPrimary || len(out) == maxCharts {
			continue
		}
		t := changeChart{Change: c, Label: p.st.State.Label(c.Group), Open: len(out) == 0}
		for _, s := range c.Steps {
			whole := max(c.GapMS, 1)
			t.Bars = append(t.Bars, stepBar{s, min(1000*s.MS/whole, 1000-thinnest), max(1000*s.TookMS/whole, thinnest)})
		}
		out = append(out, t)
	}
	return out
}

func (p *pageData) fillFailovers() {
	p.Title, p.Body = "Changes of primary", p.buildChangeCharts(view.Changes(p.st.State), 30)
}

// maxHistoryLines limits the rows of the history page, and of the table of shard moves. The history of a single group
// is always shorter.
const maxHistoryLines = 200

func (p *pageData) fillHistory() {
	s := p.st.State
	group := p.r.FormValue("group")
	show := p.r.FormValue("show")
	filter := func(text, g, sh string) link {
		return link{text, "/ui/history?" + url.Values{"group": {g}, "show": {sh}}.Encode(), g == group && sh == show}
	}
	b := struct {
		Groups, Kinds []link
		Lines         table
	}{
		[]link{filter("All groups", "", show)},
		[]link{
			filter("All events", group, ""), filter("Changes of primary", group, "changes"),
			filter("Unplanned", group, string(view.Unplanned)), filter("Outages", group, string(view.Outage)),
		},
		table{Head: []string{"Time", "Group", "Event", "What happened"}},
	}
	type line struct {
		index             uint64
		at                time.Time
		group, kind, text string
	}
	var lines []line
	for _, id := range s.GroupIDs() {
		name := fmt.Sprint(id)
		b.Groups = append(b.Groups, filter("Group "+name, name, show))
		if group != "" && group != name {
			continue
		}
		for _, h := range view.History(s, id, nil) {
			if show == "" || show == string(view.Outage) && h.Kind.IsOutage() {
				lines = append(lines, line{h.Index, h.At, name, h.Name, h.Text})
			}
		}
		for _, c := range view.ChangesOf(s, id) {
			if show == "changes" || show == string(c.Kind) {
				text := cmp.Or(c.From, "no primary") + " → " + cmp.Or(c.To, "no primary yet")
				text += either(c.Gap() == "", "", ", no writes for "+c.Gap())
				text += either(c.By == "", "", ", requested by "+c.By) + either(c.Cause == "", "", "; cause: "+c.Cause)
				lines = append(lines, line{c.Index, c.At, name, string(c.Kind), text})
			}
		}
	}
	slices.SortStableFunc(lines, func(a, b line) int { return cmp.Compare(a.index, b.index) })
	for _, l := range slices.Backward(lines[max(0, len(lines)-maxHistoryLines):]) {
		if s.ShowsGroups() {
			b.Lines.add(formatTime(l.at), l.group, l.kind, l.text)
		} else {
			b.Lines.add(formatTime(l.at), l.kind, l.text)
		}
	}
	if !s.ShowsGroups() {
		b.Groups, b.Lines.Head = nil, slices.Delete(b.Lines.Head, 1, 2)
	}
	p.Title, p.Body = "History", b
}
