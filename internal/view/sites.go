package view

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/progress"
)

// maxPointAge is the age, in intervals of restore_point_every, from which the standby site counts as not ready.
const maxPointAge = 5

// reportDelay is how long a commit may take to appear in the stored report of a primary that sends keepalives. It is a
// generous multiple of the interval at which the Raft leader stores WAL positions.
const reportDelay = 15 * time.Second

// Sites describes a cluster's sites, and what a site failover would do now.
type Sites struct {
	Active       string   `json:"active"`
	ActiveNodes  []string `json:"active_nodes"`
	Standby      string   `json:"standby,omitempty"` // Standby is empty if the cluster has only one site.
	StandbyNodes []string `json:"standby_nodes,omitempty"`
	// IsReplaced means that a site failover or a recovery has replaced this cluster, so that Active is out of date.
	IsReplaced bool `json:"replaced,omitempty"`
	// Obstacles say why a failover would be refused, and Warnings what else needs an operator's attention.
	Obstacles []string `json:"obstacles,omitempty"`
	Warnings  []string `json:"warnings,omitempty"`
	// Point is the time of the restore point at which several groups would be promoted. Later commits would be lost.
	Point time.Time `json:"point,omitzero"`
	// KeptUntil is the time up to which a failover would keep all commits. It is zero if that is unknown.
	KeptUntil  time.Time       `json:"kept_until,omitzero"`
	Candidates []SiteCandidate `json:"candidates,omitempty"`
	// Omitted has the worker groups that had no shards at Point, and that a failover would remove.
	Omitted []fsm.GroupID `json:"omitted_groups,omitempty"`
	// NeedsPoint means that the groups share transactions, so that a failover without Point would tear them apart.
	NeedsPoint bool `json:"needs_point,omitempty"`
	// SlotLoss has a sentence for each group whose logical slots a failover would lose.
	SlotLoss []string `json:"slot_loss,omitempty"`
}

// SiteCandidate is a node that a site failover would promote.
type SiteCandidate struct {
	Group fsm.GroupID `json:"group"`
	Name  string      `json:"name"`
	// MissingBytes is the WAL that the node would be missing, compared with the primary's last report at ReportedAt.
	MissingBytes int64     `json:"missing_bytes"`
	ReportedAt   time.Time `json:"reported_at,omitzero"`
}

// DescribeSites describes the sites with the result of decide.PlanSiteFailover for the given WAL.
func DescribeSites(s *fsm.State, stored map[fsm.NodeID]fsm.StoredWAL, plan fsm.SiteFailover, obstacles []error) Sites {
	v := listSites(s)
	v.Point = plan.Point.At
	v.KeptUntil = plan.Point.At
	v.NeedsPoint = s.NeedsCommonRestorePoint()
	if !v.NeedsPoint {
		v.KeptUntil = stored[plan.Candidates[0]].LastCommit
	}
	if len(plan.Point.Ends) > 0 {
		v.Omitted = slices.DeleteFunc(s.ActiveGroups(), func(id fsm.GroupID) bool { return plan.Candidates[id] != "" })
	}
	for _, id := range s.GroupIDs() {
		v.SlotLoss = append(v.SlotLoss, DescribeSlotLoss(s.Label(id), s.Groups[id].ListLogicalSlots())...)
	}
	for _, err := range obstacles {
		v.Obstacles = append(v.Obstacles, err.Error())
	}
	for _, err := range decide.CheckStrictGroups(s, fsm.SiteNamed(v.Standby)) {
		v.Warnings = append(v.Warnings, err.Error())
	}
	switch b := s.Cluster.Settings.Backups; {
	case b.Tool == "":
		v.Warnings = append(v.Warnings, "a standby site needs a WAL archive: matriarch config set backup=pgbackrest")
	case v.NeedsPoint && b.PointEvery == 0:
		v.Warnings = append(v.Warnings, "a standby site needs restore points: set restore_point_every")
	}
	if s.Cluster.Sites.Moving {
		v.Warnings = append(v.Warnings, "a site switchover is unfinished: matriarch site switchover --to SITE")
	}
	for _, id := range slices.Sorted(maps.Keys(plan.Candidates)) {
		node, primary := plan.Candidates[id], s.Nodes[s.Groups[id].LastHolder].Report
		end := cmp.Or(plan.Point.Ends[id].LSN, stored[node].End)
		// The WAL after a fork point is not the primary's.
		fork := s.Groups[id].UpToLastPromotion().ForkPoint(stored[node].Timeline)
		missing := lagBehind(primary.Replay, min(end, cmp.Or(fork, end)))
		v.Candidates = append(v.Candidates, SiteCandidate{id, s.Name(node), *missing, primary.At})
	}
	return v
}

// DescribeUnprotectedGroup returns the warning about a group of decide.ListUnprotectedGroups.
func DescribeUnprotectedGroup(s *fsm.State, id fsm.GroupID) string {
	site, _ := s.StandbySite()
	return fmt.Sprintf("group %d has no member at site %s, so a site failover is impossible once the group has "+
		"shards: add one with 'matriarch join --group %[1]d --site %[2]s'", id, site)
}

// DescribeFormerBackups says how to restore the backups from before the last site failover or major upgrade. It is
// empty if there was neither.
func DescribeFormerBackups(s *fsm.State) string {
	former := s.FindFormerArchive(fsm.Epoch{})
	if former == nil {
		return when(s.Cluster.UpgradedTo != 0, "for backups from before the upgrade, see 'matriarch upgrade status'")
	}
	return "backups and restore points from before the site failover can be restored only into a new cluster: " +
		FormatCopyCommand(former) + "; the current backups have the name " + formatNames(s, s.JoinRepositoryNames())
}

// FormatCopyCommand returns the quoted command that creates a new cluster from the backups of this one.
func FormatCopyCommand(s *fsm.State) string {
	return "'matriarch bootstrap --from-backup " + formatNames(s, s.JoinRepositoryNames()) + "'"
}

func listSites(s *fsm.State) Sites {
	v := Sites{Active: s.Cluster.Sites.Active.String()}
	for _, n := range s.Nodes {
		if n.Site == s.Cluster.Sites.Active {
			v.ActiveNodes = append(v.ActiveNodes, n.Name)
		} else {
			v.Standby = n.Site.String()
			v.StandbyNodes = append(v.StandbyNodes, n.Name)
		}
	}
	slices.Sort(v.ActiveNodes)
	slices.Sort(v.StandbyNodes)
	return v
}

// NewSites describes the sites from the nodes' reports.
func NewSites(st Status) Sites {
	s, v := st.State, listSites(st.State)
	switch {
	case v.Standby == "":
		v.Obstacles = []string{"the cluster has no standby site: add one with 'matriarch join --site NAME'"}
		return v
	case st.Superseded != nil:
		v.IsReplaced = true
		v.Obstacles = []string{"this node's cluster has been replaced: see 'matriarch status'"}
		return v
	case !st.Raft.Leads:
		v.Obstacles = []string{"no Raft leader answers: run 'matriarch site status' on a database node of " + v.Standby}
		return v
	}
	stored := map[fsm.NodeID]fsm.StoredWAL{}
	var promised []error
	for _, n := range s.StandbyNodes() {
		if _, isSilent := st.Silence(n.ID); !isSilent {
			stored[n.ID] = findReportedWAL(s, n)
		}
		if c := n.Report.Conditions.Find(fsm.SitePromised); c.Code != "" {
			promised = []error{fmt.Errorf("%s: %s", n.Name, c.String())}
		}
	}
	plan, obstacles := decide.PlanSiteFailover(s, stored, false)
	v = DescribeSites(s, stored, plan, append(obstacles, promised...))
	// An idle primary makes no commit, so the time of the last one would overstate the loss.
	if recently := st.At.Add(-reportDelay); st.isSiteCaughtUp(v) && v.KeptUntil.Before(recently) {
		v.KeptUntil = recently
	}
	for _, id := range v.Omitted {
		if slices.Contains(decide.ListUnprotectedGroups(s), id) {
			v.Warnings = append(v.Warnings, DescribeUnprotectedGroup(s, id))
		}
	}
	v.Warnings = append(v.Warnings, ListLeftBehind(s)...)
	maxAge := max(maxPointAge*s.Cluster.Settings.Backups.PointEvery, 2*time.Minute)
	if age := st.At.Sub(v.Point); !v.Point.IsZero() && age > maxAge {
		v.Warnings = append(v.Warnings, "its newest restore point is "+Span(age)+" old")
	}
	if !v.NeedsPoint && len(v.Candidates) > 0 && v.Candidates[0].MissingBytes > lagLimit {
		v.Warnings = append(v.Warnings, fmt.Sprintf("it is more than %d MB behind", lagLimit>>20))
	}
	return v
}

// isSiteCaughtUp reports whether the only candidate streams from a working primary, and has all WAL that the primary
// has reported.
func (st Status) isSiteCaughtUp(v Sites) bool {
	if v.NeedsPoint || len(v.Candidates) != 1 {
		return false
	}
	c := v.Candidates[0]
	g := st.State.Groups[c.Group]
	candidate, _ := st.State.NodeByName(c.Name)
	_, isSilent := st.Silence(g.Lease.Holder)
	isPositionKnown := g.IsOpen() && !isSilent && st.State.Nodes[g.Lease.Holder].Report.Replay != 0
	return isPositionKnown && candidate.Report.StreamsIn(g.Epoch) && c.MissingBytes == 0
}

// findReportedWAL returns the WAL of a node that follows its primary, and otherwise the zero value.
func findReportedWAL(s *fsm.State, n fsm.Node) fsm.StoredWAL {
	if r := n.Report; !s.IsHeld(n) && r.IsFollowing() {
		end := max(r.Receive, r.Replay)
		return fsm.StoredWAL{Timeline: r.Timeline, Released: end, End: end, LastCommit: r.Stored.LastCommit}
	}
	return n.Report.Stored
}

// Err returns the obstacles as one error, or nil if a site failover would work.
func (v Sites) Err() error {
	if len(v.Obstacles) == 0 {
		return nil
	}
	return errors.New(strings.Join(v.Obstacles, "; "))
}

// ListFaults returns why the standby site is not ready. It is empty for a site that is ready.
func (v Sites) ListFaults() []string { return slices.Concat(v.Obstacles, v.Warnings) }

// LosesMoreThan reports whether this failover would lose commits that an earlier plan would have kept.
func (v Sites) LosesMoreThan(earlier Sites) bool {
	return v.Point.Before(earlier.Point) || !slices.EqualFunc(v.Candidates, earlier.Candidates,
		func(now, then SiteCandidate) bool { return now.MissingBytes <= then.MissingBytes })
}

// DescribeLoss says which commits a site failover loses. It shows times in the zone of now.
func (v Sites) DescribeLoss(now time.Time) string {
	format := func(t time.Time) string {
		return t.In(now.Location()).Format(time.DateTime+" MST") + " (" + Span(max(now.Sub(t), 0)) + " ago)"
	}
	if !v.KeptUntil.IsZero() {
		return "the commits after " + format(v.KeptUntil)
	}
	var parts []string
	for _, c := range v.Candidates {
		parts = append(parts, fmt.Sprintf("%s of WAL%s from before the primary's last report at %s, and possibly all "+
			"since", progress.Size(c.MissingBytes), c.Group.Label(len(v.Candidates) > 1).In(), format(c.ReportedAt)))
	}
	return strings.Join(parts, "; ") + when(v.NeedsPoint, "; distributed transactions may be torn apart")
}

// JoinCandidates names the nodes that a site failover promotes.
func (v Sites) JoinCandidates() string {
	var names []string
	for _, c := range v.Candidates {
		names = append(names, c.Name)
	}
	return strings.Join(names, ", ")
}

// isCutFromActiveSite reports whether the answering node is at the standby site, and has no contact with a Raft leader.
func (st Status) isCutFromActiveSite() bool {
	n, isMember := st.OwnNode()
	hasLeader := st.Raft.Leader != "" && st.Raft.LastContact <= silentAfter
	return isMember && !hasLeader && n.Site != st.State.Cluster.Sites.Active
}

// checkSites reports a standby site that is not ready. It also corrects the problems whose advice assumes one site.
func (f *problemFinder) checkSites() {
	v := f.cluster.Sites
	switch {
	case v == nil:
		return
	case f.st.Superseded != nil:
	case f.st.isCutFromActiveSite(): // The other problems follow from this one, and 'recover' would be harmful.
		f.found = nil
		p := f.addForCluster(ProblemSiteUnreachable, "%s cannot reach the active site %s", f.st.Name, v.Active)
		p.Since = f.timeAgo(f.st.Raft.LastContact)
	case f.st.Raft.Leads && len(v.ListFaults()) > 0:
		f.addForCluster(problemSiteNotReady, "the standby site %s is not ready", v.Standby).
			withDetail(strings.Join(v.ListFaults(), "; "))
	}
	for _, p := range f.found {
		switch {
		case p.Code == "no-primary" && f.st.State.Cluster.Sites.Unconfirmed && f.st.Superseded == nil:
			p.Reaction = "waits for site " + v.Standby + ", which may have taken over while this site was down"
			p.Step = NextStep{"restore the link, or only if that site has not taken over", "matriarch site resume"}
		case p.Code == "node-silent" && isLeftBehind(f.st.State, p.Node):
			p.Reaction = "refuses the nodes of the former site until they have joined again"
			p.Step = NextStep{"when " + p.Node + " is back, join it with a new token", "matriarch token create"}
			p.Runbook, p.Help = "site-lost", "matriarch runbook site-lost"
		case p.Code == ProblemStaleState:
			f.st.adviseOnStaleSite(p)
		case p.Code == "superseded":
			p.Reaction += "; a join gives up this site's last writes, and the runbook says how to keep them instead"
			p.Runbook, p.Help = "site-lost", "matriarch runbook site-lost"
		}
	}
}

// adviseOnStaleSite gives a stale status from the standby site the runbook for a lost site. The Raft leader may have
// been lost with its site a moment ago, and 'recover' would then be harmful.
func (st Status) adviseOnStaleSite(p *Problem) {
	if n, isMember := st.OwnNode(); isMember && st.State.IsPassive(n) {
		p.Runbook, p.Help = "site-lost", "matriarch runbook site-lost"
	}
}

// describeReplacer names what may have replaced a superseded cluster.
func (st Status) describeReplacer() string {
	return when(st.State != nil && len(st.State.StandbyNodes()) > 0, "a site failover or ") + "'matriarch recover'"
}

// ListLeftBehind returns a sentence for each node of the former site that has not returned since a site failover.
func ListLeftBehind(s *fsm.State) (sentences []string) {
	for _, n := range s.StandbyNodes() {
		if s.IsLeftBehind(n) {
			sentences = append(sentences, n.Name+" has not returned since the site failover: join it, or remove it")
		}
	}
	return sentences
}

// isLeftBehind reports whether the named node has not reported since a failover away from its site.
func isLeftBehind(s *fsm.State, name string) bool {
	return slices.ContainsFunc(s.StandbyNodes(), func(n fsm.Node) bool { return n.Name == name && s.IsLeftBehind(n) })
}
