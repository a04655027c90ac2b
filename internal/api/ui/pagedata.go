package ui

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/progress"
	"matriarch/internal/view"
	"matriarch/pgmanager/pgformat"
)

// pageData holds the request and the data for rendering one web page. Templates see only the exported fields. If the
// client is unauthenticated, no method other than fillPublicOverview may add data about the cluster, so that nothing
// confidential is shown.
type pageData struct {
	Page, Title string
	Path        string
	Node        string   // the node that serves the page
	Who         *visitor // nil: an unauthenticated client
	Live        bool     // The page refreshes itself.
	Busy        bool     // An operation is in progress, so the page refreshes more often.
	Summary     *view.Summary
	Age, At     string      // the age and the time of the displayed status
	DownGroup   fsm.GroupID // the first group that is down
	Group       fsm.GroupID // the group that the path names
	Others      []link      // links to other nodes, in case this node stops answering
	Facts       []string
	ReadOnly    string // why no action is offered
	Body        any

	s                         *Server
	r                         *http.Request
	st                        view.Status // the Raft leader's status, or else this node's
	age                       time.Duration
	cluster                   view.Cluster
	nodeStates                map[fsm.NodeID]*view.Self
	citusMetadata, citusMoves fetchResult[[]citusops.Answer]
}

type link struct {
	Text, To string
	Current  bool
}

// table is the header and the text cells of an HTML table. In a narrow window each row is shown as a list.
type table struct {
	Head []string
	Rows [][]string
}

func (t *table) add(cells ...string) { t.Rows = append(t.Rows, cells) }

func (s *Server) newPageData(r *http.Request) *pageData {
	p := &pageData{Path: r.URL.Path, Group: fsm.NoGroup, DownGroup: fsm.NoGroup, s: s, r: r}
	p.st = admin.ReadSettledStatus(r.Context(), s.cfg.Source)
	p.Who = s.identifyVisitor(r, p.st.State)
	if p.Who != nil || !s.cfg.ReadsClosed {
		p.Node = p.st.Name
	}
	return p
}

// findGroup sets p.Group from the URL's path. It reports false if the path names a group that does not exist.
func (p *pageData) findGroup() bool {
	text := p.r.PathValue("group")
	id, err := strconv.Atoi(text)
	if _, ok := p.st.State.Groups[fsm.GroupID(id)]; ok && err == nil {
		p.Group = fsm.GroupID(id)
		return true
	}
	return text == ""
}

// Nav returns the main menu.
func (p *pageData) Nav() []link {
	out := []link{{"Overview", "/ui/", p.Page == "overview"}}
	for _, name := range menuPages {
		if p.Who != nil && (name != "citus" || p.ShowsGroups()) {
			out = append(out, link{capitalize(name), "/ui/" + name, p.Page == name})
		}
	}
	return append(out, link{"Runbooks", "/ui/runbook", p.Page == "runbook"})
}

// ShowsGroups reports whether the page mentions groups and Citus.
func (p *pageData) ShowsGroups() bool { return p.st.State != nil && p.st.State.ShowsGroups() }

// GroupName returns "group N", or "the cluster" in a cluster without Citus.
func (p *pageData) GroupName(g fsm.GroupID) string { return g.Label(p.ShowsGroups()).String() }

// GroupFlag returns " --group N" for the page's group, or "" in a cluster without Citus.
func (p *pageData) GroupFlag() string { return p.Group.Label(p.ShowsGroups()).Flag() }

// GroupTitle returns the heading "Group N", or the given heading in a cluster without Citus.
func (p *pageData) GroupTitle(g fsm.GroupID, withoutCitus string) string {
	return either(p.ShowsGroups(), fmt.Sprintf("Group %d", g), withoutCitus)
}

// buildCluster derives the description of the cluster from the status, and sets the time and the age that the page
// shows.
func (p *pageData) buildCluster() {
	p.cluster = view.NewCluster(p.st)
	p.At, p.Age = formatTime(p.st.At), fmt.Sprintf("%.1f s old", (p.age+max(p.cluster.Summary.Age, 0)).Seconds())
	switch ago := p.st.Raft.LastContact; {
	case ago < 0:
		p.Age = "age unknown"
	case ago > 10*time.Second:
		p.Age = view.Span(ago) + " old"
	}
}

// fillSummary fills in the summary at the top of every self-refreshing page.
func (p *pageData) fillSummary() {
	p.buildCluster()
	f := p.cluster
	p.Summary, p.ReadOnly = &f.Summary, p.denyReason(p.st.State)
	if p.ReadOnly == "" && !p.st.Raft.Leads {
		p.ReadOnly = "Actions are disabled while no Raft leader responds."
	}
	automatic, voters := 0, 0
	for _, g := range slices.Backward(f.Groups) {
		p.Busy = p.Busy || g.Operation != nil
		if p.grade(g.ID) == view.Down {
			p.DownGroup = g.ID
		}
		if !g.Paused && g.Maintenance == nil && !g.HasNoSuccessor && !g.InTakeover {
			automatic++
		}
	}
	scheme := either(p.s.cfg.HTTPS, "https://", "http://")
	for _, m := range f.Members {
		if m.Suffrage == fsm.Voter && !m.Silent {
			voters++
		}
		if m.Name != p.Node && m.API != "" && (len(p.Others) < 4 || m.Suffrage == fsm.Voter) {
			p.Others = append(p.Others, link{Text: m.Name, To: scheme + m.API + "/ui/"})
		}
	}
	p.Facts = []string{fmt.Sprintf("Automatic failover on in %d of %d groups", automatic, len(f.Groups))}
	if !f.ShowsGroups {
		p.Facts = []string{"Automatic failover " + either(automatic > 0, "on", "unavailable")}
	}
	if !p.st.Raft.Leads {
		p.Facts = []string{"Automatic failover unknown", "No Raft leader responds"}
		return
	}
	p.Facts = append(p.Facts,
		fmt.Sprintf("Raft leader %s reaches %d of %d voters", f.Raft.Leader, voters, len(f.Raft.Voters)))
	if md := f.Metadata; md != nil && p.st.State.Cluster.Settings.Citus && !f.ContradictsMetadata() {
		p.Facts = append(p.Facts, "Citus metadata "+md.Verdict())
	}
}

// grade returns the severity of a group's worst problem. It returns "" if the group has no problem that is more severe
// than a note.
func (p *pageData) grade(g fsm.GroupID) view.Grade {
	for _, t := range p.cluster.Problems {
		if t.Group == g && t.Grade != view.Note {
			return t.Grade
		}
	}
	return ""
}

// groupCard is the box that summarizes one group on the overview page. For an unauthenticated client, it must hold
// only data that /cluster and /metrics already show.
type groupCard struct {
	ID                fsm.GroupID
	Kind, State, Tone string
	Marks             []string
	Open              bool
	Members           []memberRow
	LastBackup        string
}

type memberRow struct {
	Name, Role, State, Lag      string
	Primary, HasProblem, IsDown bool
	Host, Versions              string // empty for an unauthenticated client
}

func (p *pageData) newMemberRow(m view.Member) memberRow {
	s := memberRow{
		Name: m.Name, Role: strings.ToLower(m.Role), State: string(m.State), Primary: m.Role == view.RolePrimary,
	}
	if lag := lagOf(m); lag >= 0 {
		s.Lag = progress.Size(lag)
	}
	if p.Who != nil {
		s.Host, s.Versions = m.Host, describeVersions(p.st.State.Nodes[m.ID])
	}
	if p.st.IsStale() {
		s.Role = "was " + s.Role
		return s
	}
	isSevere := func(t view.Problem) bool { return t.Node == m.Name && t.Grade != view.Note }
	s.HasProblem, s.IsDown = slices.ContainsFunc(p.cluster.Problems, isSevere), m.Silent
	return s
}

func describeVersions(n fsm.Node) string {
	text := "Matriarch " + n.Version
	if n.Report.PGVersion != 0 {
		text += ", PostgreSQL " + pgformat.Version(n.Report.PGVersion).String()
	}
	if citus := n.Report.Citus.Library; citus != "" {
		text += ", Citus " + string(citus)
	}
	return text
}

const noWrites = "X no writes"

func (p *pageData) newCard(g view.Group) groupCard {
	c := groupCard{ID: g.ID, State: "accepts writes", Tone: "fine"}
	if p.st.State.Cluster.Settings.Citus {
		c.Kind = either(g.ID == 0, "coordinator", "worker")
	}
	isReadOnly := func(t view.Problem) bool { return t.Group == g.ID && t.Code == view.ProblemReadOnly }
	switch grade := p.grade(g.ID); {
	case p.cluster.Summary.Stale, g.IsUnmanaged:
		c.State, c.Tone = "? unknown", "old"
	case !g.Open || g.CommitsBlocked || slices.ContainsFunc(p.cluster.Problems, isReadOnly):
		c.State, c.Tone = noWrites, "down"
	case grade == view.Down:
		c.State, c.Tone = "X may not accept writes", "down"
	case grade == view.Risk:
		c.State, c.Tone = "! at risk", "risk"
	}
	if g.Paused {
		c.Marks = append(c.Marks, "= automatic failover is off")
	}
	if g.Maintenance != nil {
		c.Marks = append(c.Marks, "= in maintenance mode")
	}
	if op := g.Operation; op != nil {
		c.Marks = append(c.Marks, string(op.Kind)+" in progress")
	}
	if op := p.st.State.Groups[g.ID].Scheduled; op != nil {
		c.Marks = append(c.Marks, view.OperationName(p.st.State, *op)+" planned for "+formatTime(op.Due))
	}
	for _, m := range p.cluster.Members {
		if m.Group == g.ID {
			c.Members = append(c.Members, p.newMemberRow(m))
		}
	}
	if p.Who != nil {
		c.LastBackup = either(p.st.State.Cluster.Settings.Backups.Tool == "", "backups are off", "none")
		if usable := p.st.State.Groups[g.ID].UsableBackups(); len(usable) > 0 {
			c.LastBackup = p.formatWithAge(usable[len(usable)-1].Ended)
		}
	}
	c.Open = c.Tone != "fine" || len(c.Marks) > 0 || len(p.cluster.Groups) <= 6
	return c
}

type overview struct {
	Cards    []groupCard
	Arbiters []memberRow
	Sites    *view.Sites
	SiteLoss string // what a site failover would lose; empty if it is impossible
	Problems []view.Problem
	Last     []changeChart
}

// buildOverview returns the overview's summary boxes of all groups, with unhealthy groups first, and the list of
// arbiters.
func (p *pageData) buildOverview() (o overview) {
	for _, g := range p.cluster.Groups {
		o.Cards = append(o.Cards, p.newCard(g))
	}
	rank := map[string]int{"down": -2, "risk": -1}
	slices.SortStableFunc(o.Cards, func(a, b groupCard) int { return cmp.Compare(rank[a.Tone], rank[b.Tone]) })
	for _, m := range p.cluster.Members {
		if m.Role == view.RoleArbiter {
			o.Arbiters = append(o.Arbiters, p.newMemberRow(m))
		}
	}
	return o
}

func (p *pageData) fillOverview() {
	o := p.buildOverview()
	o.Problems, o.Last = view.MergeProblems(p.cluster.Problems), p.buildChangeCharts(view.Changes(p.st.State), 1)
	o.Sites = p.cluster.Sites
	if o.Sites != nil && o.Sites.Err() == nil {
		o.SiteLoss = o.Sites.DescribeLoss(p.st.At.UTC())
	}
	p.Title, p.Body = "Overview", o
}

// fillPublicOverview fills in the overview for an unauthenticated client. It builds a separate headline, because the
// normal headline quotes problems, whose texts may name users, addresses and files.
func (p *pageData) fillPublicOverview() {
	p.buildCluster()
	o := p.buildOverview()
	var down []string
	for _, c := range o.Cards {
		if c.Tone == "down" {
			negation := either(c.State == noWrites, "is not", "may not be")
			down = append(down, fmt.Sprintf("%s %s accepting writes", p.cluster.Label(c.ID).Title(), negation))
		}
	}
	sum := view.Summary{Headline: p.cluster.HealthyHeadline(), Stale: p.cluster.Summary.Stale}
	switch {
	// The headline for a lost Raft majority reveals only node names.
	case sum.Stale && p.cluster.Summary.Grade == view.Down:
		sum.Grade, sum.Headline = view.Down, p.cluster.Summary.Headline
	case sum.Stale:
		sum.Sign, sum.Headline = "?", "Stale status: this node cannot reach a Raft leader"
	case len(down) > 0:
		sum.Grade, sum.Headline = view.Down, strings.Join(down, ". ")
	case !p.cluster.Healthy:
		sum.Grade, sum.Headline = view.Risk, sum.Headline+", but there is a problem"
	case slices.ContainsFunc(p.cluster.Groups, func(g view.Group) bool { return g.Paused || g.Maintenance != nil }):
		sum.Sign = "="
		sum.Headline += ". Automatic failover is off" + either(p.ShowsGroups(), " in at least one group", "")
	}
	sum.Sign = cmp.Or(sum.Sign, sum.Grade.Sign())
	p.Title = "Overview"
	p.Summary = &sum
	p.Body = o
}

// ClusterName returns the cluster's name or short ID, which /patroni also shows to unauthenticated clients. It is empty
// if the page is rendered without the cluster state, or if the client may not read anything.
func (p *pageData) ClusterName() string {
	if p.st.State == nil || p.Who == nil && p.s.cfg.ReadsClosed {
		return ""
	}
	return p.st.State.Cluster.DisplayName()
}
