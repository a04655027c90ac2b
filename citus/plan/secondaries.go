package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
)

// Availability says whether a standby is fit for reads. It decides whether the standby gets, keeps or loses its row in
// pg_dist_node.
type Availability int

// These values say whether a standby should be registered in pg_dist_node, from the best to the worst.
const (
	Serving     Availability = iota // gets a row
	Uncertain                       // keeps an existing row, but gets no new row
	Unavailable                     // loses its row after a grace period
)

// Secondary is a standby that may be registered in pg_dist_node, so that Citus can route reads to it.
type Secondary struct {
	Addr         Addr
	NodeCluster  string // sessions choose one by citus.cluster_name
	Availability Availability
}

// clusterTag is the node tag that sets a standby's nodecluster in pg_dist_node.
const clusterTag = "nodecluster"

// maxReportSkew is the largest normal difference in age between the status reports of two nodes, whose WAL positions
// are replicated only every few seconds. If a standby's report is older than its primary's by more than this, the
// standby has stopped advancing.
const maxReportSkew = 15 * time.Second

// silentAfter is how long a node may send no keepalive before its last status report counts as outdated.
const silentAfter = 3 * time.Second

// SilentNodes lists the nodes whose status reports are outdated. The cluster state cannot show that, because an
// unchanged report is not written again. The argument sinceKeepalive has the time since each node's last keepalive to
// the present Raft leader. A node that has sent none is silent.
func SilentNodes(s *fsm.State, sinceKeepalive map[fsm.NodeID]time.Duration) []fsm.NodeID {
	return slices.DeleteFunc(s.NodeIDs(), func(id fsm.NodeID) bool {
		ago, ok := sinceKeepalive[id]
		return ok && ago <= silentAfter
	})
}

// listSecondaries lists the standbys of a group that are candidates for reads, with their availability, sorted by
// address. A silent standby is unavailable, whatever it last reported.
func listSecondaries(s *fsm.State, g fsm.Group, primary fsm.Node, silent []fsm.NodeID) ([]Secondary, error) {
	out := []Secondary{}
	var lagging []int
	serving := false
	for _, n := range s.Members(g.ID) {
		if n.ID == primary.ID || s.EffectiveTags(n).NoLoadBalance || n.Report.Delay != "" {
			continue
		}
		addr, err := ParseAddr(n.Postgres)
		if err != nil {
			return nil, fmt.Errorf("address of node %s: %w", n.Name, err)
		}
		nodeCluster := cmp.Or(s.EffectiveTags(n).User[clusterTag], DefaultCluster)
		x := Secondary{Addr: addr, NodeCluster: nodeCluster, Availability: Unavailable}
		if n.Report.StreamsIn(g.Epoch) && !slices.Contains(silent, n.ID) && !s.HasCitusMismatch(g.ID, n.Report) {
			x.Availability = availabilityByLag(primary.Report, n.Report, s.Cluster.Settings.CitusSecondaryLag)
			if x.Availability == Unavailable {
				lagging = append(lagging, len(out))
			}
		}
		serving = serving || x.Availability == Serving
		out = append(out, x)
	}
	if !serving { // A stale read is better than an error.
		for _, i := range lagging {
			out[i].Availability = Uncertain
		}
	}
	slices.SortFunc(out, func(a, b Secondary) int { return strings.Compare(a.Addr.String(), b.Addr.String()) })
	return out, nil
}

// availabilityByLag decides whether a streaming standby may serve reads, by comparing the WAL positions in the status
// reports of the standby and its primary. The standby is Serving if it lags by at most limit bytes. A larger lag makes
// it Unavailable, unless the standby's report is a few seconds older than the primary's. The standby may have caught up
// since, so the result is then Uncertain.
func availabilityByLag(primary, standby fsm.Report, limit int64) Availability {
	early := primary.At.Sub(standby.At)
	switch {
	case int64(primary.Replay)-int64(standby.Replay) <= limit:
		return Serving
	case early > 0 && early <= maxReportSkew:
		return Uncertain
	}
	return Unavailable
}

// graceTime is how long an unavailable standby keeps its pg_dist_node row, so that a quick restart changes no metadata.
const graceTime = 10 * time.Second

// Absences records since when each standby that is registered in pg_dist_node has been unavailable, by database and
// address.
type Absences map[string]map[Addr]time.Time

// ApplyGrace keeps a briefly unavailable standby registered in pg_dist_node, so that a quick restart changes no
// metadata. It returns a copy of want in which such a standby keeps its row for the first ten seconds, and it records
// in the receiver when each standby became unavailable. The argument rows is the coordinator's pg_dist_node. If want
// registers no standbys, it is returned unchanged.
func (a Absences) ApplyGrace(want Wanted, rows []Row, now time.Time) Wanted {
	if want.Secondaries == nil {
		return want
	}
	has := map[Addr]bool{}
	for _, r := range rows {
		has[r.Addr] = true
	}
	before, away := a[want.Database], map[Addr]time.Time{}
	held := maps.Clone(want.Secondaries)
	for g, list := range held {
		held[g] = slices.Clone(list)
		for i, s := range list {
			since, known := before[s.Addr]
			switch {
			case !has[s.Addr] || s.Availability == Serving:
				continue
			case s.Availability == Uncertain:
				if known {
					away[s.Addr] = since
				}
				continue
			case !known:
				since = now
			}
			away[s.Addr] = since
			if now.Sub(since) < graceTime {
				held[g][i].Availability = Uncertain
			}
		}
	}
	a[want.Database] = away
	want.Secondaries = held
	return want
}

// assignSecondaries distributes a group's standbys over the group's existing secondary rows in pg_dist_node, and
// returns the standby for each nodeid. A row keeps its current standby unless that standby is unavailable. Freed rows
// are given to available standbys that have no row yet, which avoids removing and adding Citus nodes. Rows that get no
// standby are missing from the result.
func assignSecondaries(rows []Row, standbys []Secondary) map[int]Secondary {
	out := map[int]Secondary{}
	assigned := map[Addr]bool{}
	var free []Row
	for _, r := range rows {
		i := slices.IndexFunc(standbys, func(s Secondary) bool {
			return s.Addr == r.Addr && s.Availability != Unavailable
		})
		if i < 0 {
			free = append(free, r)
			continue
		}
		out[r.NodeID], assigned[r.Addr] = standbys[i], true
	}
	for _, s := range standbys {
		if s.Availability != Serving || assigned[s.Addr] || len(free) == 0 {
			continue
		}
		i := max(0, slices.IndexFunc(free, func(r Row) bool { return r.Cluster == s.NodeCluster }))
		out[free[i].NodeID] = s
		free = slices.Delete(free, i, i+1)
	}
	return out
}
