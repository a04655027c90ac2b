package view

import (
	"maps"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
)

// LossForecast says what would happen if a node stopped or its host failed now.
type LossForecast struct {
	MayStop bool   `json:"may_stop"` // Writes are known to continue or to resume without the node.
	Text    string `json:"text"`
}

// ForecastLoss predicts the effect of a node's loss on its own group and on the Raft majority.
func ForecastLoss(st Status, n fsm.Node) LossForecast {
	if st.IsStale() {
		return LossForecast{Text: "unknown, because the Raft leader did not respond"}
	}
	s := st.State
	forecast := LossForecast{MayStop: true, Text: "writes would continue"}
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		isOwn := id == n.Group
		if !isOwn && st.Raft.Suffrage[n.ID] != fsm.Voter || g.Retired { // Another group needs only the node's vote.
			continue
		}
		switch loss := predictHostLoss(st, g, n.ID); {
		case n.ID == g.Lease.Holder:
			forecast.MayStop = loss.Obstacle.IsZero()
			forecast.Text = describeTakeover(s, g, loss)
		case !loss.Obstacle.IsZero() && (isOwn || loss.LosesMajority):
			forecast = LossForecast{Text: "writes would stop" + s.Label(id).In() + ": " + loss.Obstacle.String()}
		}
		if !forecast.MayStop {
			break
		}
	}
	return forecast
}

// ConfirmLossForecast repeats ForecastLoss with the nodes' own reports, because the Raft leader needs some seconds to
// notice that a node has stopped. A node without an entry in reports has not answered, and counts as down.
func ConfirmLossForecast(st Status, n fsm.Node, reports map[fsm.NodeID]fsm.Report) LossForecast {
	s := *st.State
	s.Nodes = maps.Clone(s.Nodes)
	st.State, st.SinceKeepalive = &s, maps.Clone(st.SinceKeepalive)
	var missing []string
	for _, id := range ListForecastWitnesses(st, n) {
		other := s.Nodes[id]
		if report, hasAnswered := reports[id]; hasAnswered {
			other.Report = report
			s.Nodes[id] = other
		} else {
			delete(st.SinceKeepalive, id)
			missing = append(missing, other.Name)
		}
	}
	forecast := ForecastLoss(st, n)
	if len(missing) > 0 {
		forecast.Text += "; " + message.List(missing) + " did not answer"
	}
	return forecast
}

// ListForecastWitnesses returns the other nodes on which the forecast for a node's loss relies: the voters and the
// members of its group that the Raft leader considers alive.
func ListForecastWitnesses(st Status, n fsm.Node) (ids []fsm.NodeID) {
	for _, id := range st.State.NodeIDs() {
		ago, isSeen := st.SinceKeepalive[id]
		isNeeded := st.Raft.Suffrage[id] == fsm.Voter || st.State.IsMember(id, n.Group)
		if id != n.ID && isNeeded && isSeen && ago < decide.AliveWithin {
			ids = append(ids, id)
		}
	}
	return ids
}

// predictHostLoss needs the Raft leader's status, because only the leader receives every node's keepalives.
func predictHostLoss(st Status, g fsm.Group, lost fsm.NodeID) decide.HostLoss {
	lags := map[fsm.NodeID]int64{}
	end := st.State.Nodes[g.Lease.Holder].Report.Replay
	for _, n := range st.State.Members(g.ID) {
		if lag, isMeasured := st.Lags[n.ID]; isMeasured {
			lags[n.ID] = lag.Flush
		} else if n.ID != g.Lease.Holder { // The primary measures no lag while a standby catches up.
			lags[n.ID] = int64(end - min(max(n.Report.Receive, n.Report.Replay, n.Report.Flushed.LSN), end))
		}
	}
	return decide.PredictHostLoss(decide.HostLossView{
		State: st.State, Group: g, SinceKeepalive: st.SinceKeepalive, Voters: st.Raft.Voters(), Lags: lags, Lost: lost,
	})
}

// electionTime is about how long an election and a promotion take.
const electionTime = time.Second

// describeTakeover words the prediction for the loss of a group's primary.
func describeTakeover(s *fsm.State, g fsm.Group, loss decide.HostLoss) string {
	var names []string
	for _, id := range loss.Primaries {
		names = append(names, s.Name(id))
	}
	text := strings.Join(names, " or ") + " would take over"
	switch {
	case len(names) == 0:
		return "no node would take over: " + loss.Obstacle.String()
	case loss.IsUncertain:
		return text + ", but writes could stop: " + loss.Obstacle.String()
	case !loss.Obstacle.IsZero():
		return text + ", but writes would stop: " + loss.Obstacle.String()
	case loss.WaitsForLease:
		return text + " when the lease expires, in about " + Span(g.Lease.TTL) +
			when(g.Mode == fsm.Off, ", and the last commits could be lost")
	}
	return text + " in about " + Span(decide.ReadLeaseTTL(s.Cluster.Settings)+electionTime)
}
