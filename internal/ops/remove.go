package ops

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

const (
	// drainTimeout is how long a removal waits for a standby to leave the synchronous standby set.
	drainTimeout = 30 * time.Second
	// voteTimeout is how long a removal waits for a voter to give up its vote. A failed transfer of the Raft leadership
	// is repeated only after 30 seconds.
	voteTimeout = 75 * time.Second
)

// RemovalPlan is the removal of a node from the cluster. It has been validated but has not begun.
type RemovalPlan struct {
	r    *Runner
	node fsm.Node
}

// PlanRemoval validates the removal of a node from the cluster. It refuses a removal that would lose data, block
// commits, or leave Raft without a majority.
func (r *Runner) PlanRemoval(ctx context.Context, st view.Status, n fsm.Node) (*RemovalPlan, error) {
	err := checkMajority(ctx, r, st, n)
	if err == nil {
		err = r.CheckWithRetries(ctx, st, func(st view.Status) error { return checkSuccessorVoter(st, n) })
	}
	if !n.IsArbiter() {
		err = errlist.Join(r.checkGroupWithout(ctx, st, n), err)
	}
	if err != nil {
		return nil, err
	}
	return &RemovalPlan{r, n}, nil
}

// checkMajority refuses to remove the Raft voter n if the other live voters are not a majority. Raft could then no
// longer change its set of voters.
func checkMajority(ctx context.Context, r *Runner, st view.Status, n fsm.Node) error {
	return r.CheckWithRetries(ctx, st, func(st view.Status) error {
		if st.Raft.Suffrage[n.ID] != fsm.Voter {
			return nil
		}
		var nodes []fsm.Node
		for _, id := range st.Raft.Voters() {
			voter := st.State.Nodes[id]
			voter.ID = id // A removed node remains a voter for a moment.
			nodes = append(nodes, voter)
		}
		voters := queryNodes(nodes, func(voter fsm.Node) decide.RaftPeer {
			peer := decide.RaftPeer{ID: voter.ID, Voter: true}
			if _, isSilent := st.Silence(voter.ID); isSilent || voter.ID != n.ID && !hasRaftLeader(ctx, r, voter) {
				peer.SinceContact = math.MaxInt64
			}
			return peer
		})
		var absent []string
		for _, v := range voters {
			if v.ID != n.ID && v.SinceContact > 0 {
				absent = append(absent, st.State.Name(v.ID))
			}
		}
		// The removed node is disconnected while it still counts as a voter, so the majority is that of all voters.
		// If no voter is absent, the removal is also safe, because Run can first move the vote to another node.
		if runningOthers := len(voters) - 1 - len(absent); len(absent) == 0 || runningOthers > len(voters)/2 {
			return nil
		}
		slices.Sort(absent)
		return Refusef("removing node %s would leave no running majority of the %d Raft voters, so primaries would "+
			"stop:"+
			"\nHINT: first start %s, or remove it with 'matriarch remove'",
			n.Name, len(voters), strings.Join(absent, ", "))
	})
}

// isEssentialVoter reports whether id is a Raft voter without which the running voters are not a majority. Such a node
// must hand over its vote before it is removed, because a removal disconnects the node before it changes the Raft
// configuration.
func isEssentialVoter(st view.Status, id fsm.NodeID) bool {
	voters, runningOthers := st.Raft.Voters(), 0
	for _, voter := range voters {
		_, isMember := st.State.Nodes[voter]
		if _, isSilent := st.Silence(voter); voter != id && isMember && !isSilent {
			runningOthers++
		}
	}
	return st.Raft.Suffrage[id] == fsm.Voter && runningOthers <= len(voters)/2
}

// checkSuccessorVoter refuses to remove the node n if Raft needs its vote for a majority, and no running database node
// can become a voter in its place.
func checkSuccessorVoter(st view.Status, n fsm.Node) error {
	if !isEssentialVoter(st, n.ID) {
		return nil
	}
	for id, other := range st.State.Nodes {
		_, isSilent := st.Silence(id)
		if id != n.ID && !isSilent && !other.IsArbiter() && !st.State.EffectiveTags(other).NeverVoter {
			return nil
		}
	}
	return Refusef("%s is needed as a Raft voter, and no other node can take over its vote:"+
		"\nHINT: first start another database node, which must not belong to a standby site", n.Name)
}

// hasRaftLeader asks a voter whether it is in contact with a Raft leader. The voter is asked directly, because the
// leader notices a dead node only after some seconds, and has no such information just after an election.
func hasRaftLeader(ctx context.Context, r *Runner, voter fsm.Node) bool {
	if voter.Peer == "" {
		return false
	}
	st, err := admin.Status.Send(ctx, r.Client, voter, rpc.None{})
	return err == nil && st.Raft.Leader != ""
}

// checkGroupWithout returns an error if the group of the database node n cannot do without n. For example, n may be the
// primary, have the only copy of the data, or be needed as a synchronous standby.
func (r *Runner) checkGroupWithout(ctx context.Context, st view.Status, n fsm.Node) error {
	s := st.State
	g, group := s.Groups[n.Group], s.Label(n.Group)
	switch isLast := len(s.Members(g.ID)) == 1; {
	case g.Lost: // The state machine keeps the last member until the group has left the Citus metadata.
		return nil
	case isLast && g.Retired:
		if err := r.checkSlotsRead(ctx, s, n); err != nil {
			return err
		}
	case isLast && g.SystemID != "":
		remedy := ""
		if g.ID != 0 && s.Cluster.Settings.Citus {
			remedy = fmt.Sprintf(": first run 'matriarch citus drain %d' and 'matriarch citus remove-group %[1]d'",
				g.ID)
			remedy += fmt.Sprintf(", or if the group is lost permanently, 'matriarch citus remove-group %d "+
				"--accept-data-loss'", g.ID)
		}
		return Refusef("node %s is the only database node%s, whose data would be lost%s", n.Name, group.Of(), remedy)
	case g.Lease.Holder == n.ID:
		return Refusef("node %s is the primary%s:\nHINT: first run 'matriarch switchover%s'",
			n.Name, group.Of(), group.Flag())
	}
	candidates := slices.DeleteFunc(s.SyncCandidates(g.ID, g.Lease.Holder), func(id fsm.NodeID) bool {
		_, isSilent := st.Silence(id)
		return isSilent && id != n.ID
	})
	switch left := len(candidates) - 1; {
	case g.Maintenance != nil && g.Sync.Has(n.ID):
		return Refusef("node %s is a synchronous standby, and cannot be removed in maintenance mode:"+
			"\nHINT: first run 'matriarch maintenance end%s'", n.Name, group.Flag())
	case g.IsStrict() && slices.Contains(candidates, n.ID) && left < g.RequiredStandbys():
		return Refusef("%s is in strict mode with synchronous_node_count %d:"+
			"\nDETAIL: removing node %s would leave %d reachable, so commits would wait;"+
			"\nHINT: first add a standby, lower synchronous_node_count, or run 'matriarch config set%s strict=false'",
			group, g.RequiredStandbys(), n.Name, left, group.Flag())
	case s.NeedsStandby(g) && g.Sync.Has(n.ID) && len(Subtract(candidates, []fsm.NodeID{n.ID})) == 0 &&
		s.CountPossibleSyncStandbys(g.ID, g.Lease.Holder, n.ID) >= 2:
		return refuseLastStandby(s, n)
	}
	return nil
}

// Run removes the node from the cluster. It first sets tags on the node, and waits until they take effect. The tag
// nosync removes the node from the synchronous set. The tag never_voter moves the node's Raft vote to another node, if
// the majority depends on that vote. After an error Run clears the tags that it has set, even if ctx is cancelled.
func (p *RemovalPlan) Run(ctx context.Context) (err error) {
	r, n := p.r, p.node
	st, err := p.recheckMajority(ctx) // A voter may have failed while the operator was reading the question.
	if err != nil {
		return err
	}
	// Without a primary, the synchronous standby set cannot change. The state machine then refuses the removal, and
	// gives the reason.
	g := st.State.Groups[n.Group]
	mustLeaveSyncSet, mustGiveUpVote := g.Sync.Has(n.ID) && g.HasHolder(), isEssentialVoter(st, n.ID)
	tag, untag := fsm.NodeTagsSet{Node: n.ID}, fsm.NodeTagsSet{Node: n.ID}
	tags := st.State.Nodes[n.ID].Tags
	if mustLeaveSyncSet && !tags.NoSync {
		tag.NoSync, untag.NoSync = new(true), new(false)
	}
	if mustGiveUpVote && !tags.NeverVoter {
		tag.NeverVoter, untag.NeverVoter = new(true), new(false)
	}
	if tag.NoSync != nil || tag.NeverVoter != nil {
		if err := r.Submit(ctx, tag); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, r.Submit(context.WithoutCancel(ctx), untag))
			}
		}()
	}
	hasLeft := func(st view.Status) bool { return !st.State.Groups[g.ID].Sync.Has(n.ID) }
	if mustLeaveSyncSet && r.awaitCluster(ctx, drainTimeout, hasLeft) != nil {
		return message.Errorf("node %s is still a synchronous standby after %s:\nHINT: see 'matriarch explain%s'",
			n.Name,
			fsm.FormatDuration(drainTimeout), st.State.Label(g.ID).Flag())
	}
	hasGivenUpVote := func(st view.Status) bool { return st.Raft.Leader != "" && !isEssentialVoter(st, n.ID) }
	if mustGiveUpVote && r.awaitCluster(ctx, voteTimeout, hasGivenUpVote) != nil {
		return message.Errorf("node %s is still needed as a Raft voter after %s, because no other node has taken "+
			"over its vote:"+
			"\nHINT: see 'matriarch status'", n.Name, fsm.FormatDuration(voteTimeout))
	}
	st, err = p.recheckMajority(ctx)
	if err != nil {
		return err
	}
	if isEssentialVoter(st, n.ID) {
		return Refusef("the Raft voters have changed, and %s is now needed as one:\nHINT: repeat the command", n.Name)
	}
	remove := fsm.NodeRemove{Node: n.ID, ExpectedRemovedCount: new(len(st.State.Removed))}
	if err := AsError(st.State.Simulate(st.At, remove)); err != nil { // The drain cannot be undone.
		return err
	}
	isDrained := p.drainClients(ctx, st)
	r.recordRequest(ctx, fsm.RecordRequest{What: fsm.AuditNodeRemoval, Subject: n.Name})
	err = r.Submit(ctx, remove)
	if err != nil && isDrained {
		r.Notifyf("%s serves no clients any more: to keep it, run 'systemctl restart matriarch' there", n.Name)
	}
	return err
}

// DescribeSessionsToEnd returns a line for each session that the removal would end now. Every line begins with a
// newline.
func (p *RemovalPlan) DescribeSessionsToEnd(ctx context.Context, st view.Status) string {
	if _, isSilent := st.Silence(p.node.ID); isSilent || !p.node.Proxy.MovesSessions {
		return ""
	}
	all, err := proxy.ListSessions.Send(ctx, p.r.Client, p.node, rpc.None{})
	if err != nil || len(all.Sessions) == 0 { // A proxy that does not answer has no sessions that work.
		return ""
	}
	var reports []ProxyReport
	for _, g := range st.State.GroupIDs() {
		if p.node.Proxy.RoutesTo(g) {
			reports = append(reports, p.r.fetchProxyReport(ctx, p.node, proxy.SessionQuery{Group: g}))
		}
	}
	return fmt.Sprintf("\nWould end: those of the %d sessions through %s that use no gateway with --ca",
		len(all.Sessions)+all.Unlisted, p.node.Name) + DescribeUnmovableSessions("Would end", reports)
}

// drainClients moves the sessions away from a running node, and reports whether it has tried that. The removal does not
// depend on the result, because the node may have failed.
func (p *RemovalPlan) drainClients(ctx context.Context, st view.Status) bool {
	movesSessions := func(n fsm.Node) bool { return n.Proxy.MovesSessions }
	_, isSilent := st.Silence(p.node.ID)
	if isSilent || p.node.IsArbiter() || !slices.ContainsFunc(st.State.Servers(), movesSessions) {
		return false
	}
	_, _ = admin.DrainClients.Send(ctx, p.r.Client, p.node, rpc.None{})
	return true
}

// recheckMajority reads the cluster's status again, and returns an error if the live Raft voters would not be a
// majority without the node that is being removed.
func (p *RemovalPlan) recheckMajority(ctx context.Context) (view.Status, error) {
	st, err := ReadCluster(ctx, p.r)
	if err != nil {
		return st, err
	}
	return st, checkMajority(ctx, p.r, st, p.node)
}
