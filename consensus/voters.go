package consensus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

const (
	changeTimeout  = 5 * time.Second
	maxCaughtUpLag = 250 // entries by which a node may be behind and still count as caught up

	// maxCommitTimeForTransfer is the longest recent commit with which a leader moves away from a primary's host.
	maxCommitTimeForTransfer = time.Second

	// An idle leader contacts a non-voter once in idleBeats heartbeat timeouts. The non-voter considers the leader lost
	// after idleMisses heartbeat timeouts.
	idleBeats  = 2
	idleMisses = 10 * idleBeats
)

// maintainElectionTimeouts tracks the set of voters until ctx ends. It adjusts this node's election timeouts according
// to whether this node is a voter.
func (n *Node) maintainElectionTimeouts(ctx context.Context, rf *raft.Raft) {
	for {
		// A new leader must not throttle a voter that was added since the last pass, or it would lose its leadership.
		refilled, elected := n.refilled.Next(), n.elected.Next()
		if n.leader() != "" {
			n.lastLeaderTerm.Store(rf.CurrentTerm())
		}
		n.net.votersMu.Lock()
		if f := rf.GetConfiguration(); f.Error() == nil && !n.net.isAddingVoter {
			votes := map[raft.ServerID]struct{}{}
			for _, s := range f.Configuration().Servers {
				if s.Suffrage == raft.Voter {
					votes[s.ID] = struct{}{}
				}
			}
			if was := n.net.voters.Swap(&votes); was == nil || !maps.Equal(*was, votes) {
				n.net.wakeAll.Notify()
			}
			n.setElectionTimeouts(rf, n.net.hasVote(raft.ServerID(n.cfg.ID)))
		}
		n.net.votersMu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-refilled:
		case <-elected:
		case <-time.After(poll.UntilMultiple(membershipInterval)):
		}
	}
}

func (n *Node) setElectionTimeouts(rf *raft.Raft, isVoter bool) {
	c, t := rf.ReloadableConfig(), n.cfg.Timing
	heartbeat, election := t.Heartbeat, n.electionTimeout()
	switch {
	case n.logCheck.currentLoss() != "":
		heartbeat, election = noElectionTimeout, noElectionTimeout
	case !isVoter:
		heartbeat, election = idleMisses*t.Heartbeat, max(idleMisses*t.Heartbeat, t.Election)
	}
	if c.HeartbeatTimeout == heartbeat && c.ElectionTimeout == election {
		return
	}
	c.HeartbeatTimeout, c.ElectionTimeout = heartbeat, election
	if err := rf.ReloadConfig(c); err != nil {
		n.cfg.Log.Warn("could not change the Raft election timeouts", "error", err)
	}
}

const (
	// writesPerElection is the number of writes for which an election must leave time. The candidate and then a voter
	// each write the term and the vote, and the voter may first have to finish another write.
	writesPerElection  = 5
	maxElectionTimeout = 15 * time.Second
)

// electionTimeout returns how long this node waits for votes. It allows for the speed of the node's own disk. The
// voters' disks may be slower, so the timeout also doubles when several elections in a row have no winner.
func (n *Node) electionTimeout() time.Duration {
	const ordinaryFailures, maxDoublings = 1, 5 // A single failure is usually a split vote.
	timeout := n.cfg.Timing.Election
	if rf := n.raft.Load(); rf != nil && n.leader() == "" {
		failures := int(rf.CurrentTerm() - n.lastLeaderTerm.Load())
		timeout <<= min(max(failures-ordinaryFailures, 0), maxDoublings)
	}
	return min(max(timeout, writesPerElection*n.store.writes.getLastDuration()), maxElectionTimeout)
}

// manageMembership runs on the leader until ctx ends. It keeps the Raft configuration equal to the cluster's member
// list, promotes and demotes voters, and moves leadership away from arbiters and lease holders.
func (n *Node) manageMembership(ctx context.Context, t *term) {
	leases, changed := listLeases(n.State()), t.ready
	for {
		s := n.State()
		if now := listLeases(s); !slices.Equal(now, leases) {
			leases, changed = now, time.Now()
		}
		switch {
		case s.Nodes[n.cfg.ID].IsArbiter():
			n.transferFromArbiter(t, s)
		case !n.reconcileServers(t, s) && time.Since(changed) >= leaseSettle:
			n.transferFromLeaseHolder(t, s)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(poll.UntilMultiple(membershipInterval)):
		}
	}
}

// transferFromArbiter transfers Raft leadership from this arbiter to a database node, because only a database node runs
// the elections of PostgreSQL primaries. An arbiter can become Raft leader if it has the newest log. It hands over
// after the other voters have caught up.
func (n *Node) transferFromArbiter(t *term, s *fsm.State) {
	if to, ok := decide.ChooseNextLeader(n.describePeers(t, s, t.servers())); ok {
		n.cfg.Log.Info("transferring Raft leadership",
			"to", to.Name, "reason", "this node is an arbiter")
		n.tryTransfer(t.transferTo(to.ID))
	}
}

// listLeases returns the lease of every group, ordered by group, so that two results can be compared.
func listLeases(s *fsm.State) []fsm.Lease {
	var out []fsm.Lease
	for _, id := range s.GroupIDs() {
		out = append(out, s.Groups[id].Lease)
	}
	return out
}

// reconcileServers adds all new nodes to Raft, or makes at most one other membership change. It reports whether it
// attempted a change.
func (n *Node) reconcileServers(t *term, s *fsm.State) bool {
	f := t.rf.GetConfiguration()
	if f.Error() != nil || s.Cluster.ID == "" {
		return false
	}
	servers := f.Configuration().Servers
	joined, has := false, map[raft.ServerID]bool{}
	for _, v := range servers {
		has[v.ID] = true
	}
	for _, id := range s.NodeIDs() {
		if has[raft.ServerID(id)] {
			continue
		}
		added := t.rf.AddNonvoter(raft.ServerID(id), raft.ServerAddress(id), 0, changeTimeout)
		if !n.awaitMembershipChange(t, "add node to Raft", id, "", added) {
			return true
		}
		joined = true
	}
	if joined {
		return true
	}
	electors := n.describePeers(t, s, servers)
	for _, v := range servers {
		if _, member := s.Nodes[fsm.NodeID(v.ID)]; member {
			continue
		}
		if fsm.NodeID(v.ID) == n.cfg.ID {
			return n.transferToBest(t, electors, "this node was removed from the cluster")
		}
		if v.Suffrage != raft.Voter || decide.KeepsMajorityWithout(electors, fsm.NodeID(v.ID)) {
			removed := t.rf.RemoveServer(v.ID, f.Index(), changeTimeout)
			n.awaitMembershipChange(t, "remove node from Raft", fsm.NodeID(v.ID), "", removed)
			return true
		}
	}
	c := decide.NextVoterChange(electors, s.Cluster.Settings.DeadVoterAfter)
	switch id := raft.ServerID(c.Node); {
	case c.Op == decide.AddVoter:
		n.net.setAddingVoter(true)
		defer n.net.setAddingVoter(false)
		added := t.rf.AddVoter(id, raft.ServerAddress(c.Node), f.Index(), changeTimeout)
		n.awaitMembershipChange(t, "make node a Raft voter", c.Node, c.Reason.String(), added)
		return true
	case c.Op == decide.DemoteVoter && c.Node == n.cfg.ID:
		return !t.isLeaseExpiring(s) && n.transferToBest(t, electors, c.Reason.String())
	case c.Op == decide.DemoteVoter:
		demoted := t.rf.DemoteVoter(id, f.Index(), changeTimeout)
		n.awaitMembershipChange(t, "make node a non-voter", c.Node, c.Reason.String(), demoted)
		return true
	}
	return false
}

// awaitMembershipChange waits for a Raft membership change, and reports whether it succeeded. It first appends a
// barrier entry, to work around a race in hashicorp/raft: if a new voter receives the change before the leader starts
// to count that voter, its acknowledgement counts only when the next entry is replicated. An idle cluster might never
// append another entry.
func (n *Node) awaitMembershipChange(t *term, what string, id fsm.NodeID, reason string, f raft.IndexFuture) bool {
	if err := errors.Join(t.rf.Barrier(changeTimeout).Error(), f.Error()); err != nil {
		n.cfg.Log.Debug("could not change the Raft membership", "change", what, "node", id, "error", err)
		return false // The caller must read the configuration again.
	}
	n.cfg.Log.Info("Raft membership changed", "change", what, "node", n.State().Name(id), "reason", reason)
	return true
}

// describePeers returns the suffrage, location and replication progress of each Raft server, as input for choosing
// voters and leaders. A server that is no longer a cluster member is marked as ineligible to vote.
func (n *Node) describePeers(t *term, s *fsm.State, servers []raft.Server) []decide.RaftPeer {
	last := t.rf.LastIndex()
	var out []decide.RaftPeer
	for _, v := range servers {
		id := fsm.NodeID(v.ID)
		node, member := s.Nodes[id]
		e := decide.RaftPeer{
			ID: id, Name: s.Name(id), Group: node.Group, Zone: node.Zone,
			NeverVoter: s.EffectiveTags(node).NeverVoter || !member,
			Voter:      v.Suffrage == raft.Voter, Leader: id == n.cfg.ID, CaughtUp: id == n.cfg.ID,
		}
		if !e.Leader {
			answeredAt, match := n.net.contacts.lastAnswer(id, t.number)
			if answeredAt.Before(t.ready) {
				answeredAt = t.ready // It may have answered an earlier leader.
			}
			e.SinceContact, e.CaughtUp = time.Since(answeredAt), match > 0 && match+maxCaughtUpLag >= last
		}
		out = append(out, e)
	}
	return out
}

// transferFromLeaseHolder transfers leadership from a node that holds a lease to a voter that holds none. The loss of a
// primary's host then does not also require a Raft election.
func (n *Node) transferFromLeaseHolder(t *term, s *fsm.State) {
	if !s.Cluster.Settings.LeaderAvoid || !holdsLease(s, n.cfg.ID) ||
		time.Since(n.lastTransfer) < minTransferInterval || !t.isSafeToTransfer(s) {
		return
	}
	free := slices.DeleteFunc(n.describePeers(t, s, t.servers()),
		func(e decide.RaftPeer) bool { return holdsLease(s, e.ID) })
	n.transferToBest(t, free, "this host runs a primary, and the new Raft leader's host does not")
}

// isSafeToTransfer reports whether a change of the Raft leader is harmless now. A change is harmful during a
// switchover, because it would end the pause of the clients, and while a lease is expiring. On slow disks, an election
// could outlast a lease.
func (t *term) isSafeToTransfer(s *fsm.State) bool {
	if t.areCommitsSlow(maxCommitTimeForTransfer) || t.isLeaseExpiring(s) {
		return false
	}
	for _, g := range s.Groups {
		if g.Op.BlocksClients() {
			return false
		}
	}
	return true
}

// isLeaseExpiring reports whether a lease is revoked, or its holder is unreachable or has rebooted. A new leader would
// give that lease a full TTL again, which delays the failover.
func (t *term) isLeaseExpiring(s *fsm.State) bool {
	for id, g := range s.Groups {
		silence := Leadership{Term: t.number, t: t}.LeaseSilence(id)
		if g.HasHolder() && g.Maintenance == nil && (g.Lease.Revoked || silence > decide.RevokeAfter) {
			return true
		}
	}
	return false
}

// TransferLeader transfers Raft leadership to the voter targetID, and returns the new leader. If targetID is empty, it
// chooses the best voter, preferably one without a lease. It returns an error and changes nothing if this node does not
// lead or no voter is eligible. A failed transfer causes at most an election.
func (n *Node) TransferLeader(targetID fsm.NodeID) (fsm.NodeID, error) {
	t, err := n.currentLeaderTerm()
	if err != nil {
		return "", err
	}
	s, f := n.State(), t.rf.GetConfiguration()
	if err := f.Error(); err != nil {
		return "", fmt.Errorf("could not transfer Raft leadership: %w", err)
	}
	all := n.describePeers(t, s, f.Configuration().Servers)
	best, ok := decide.ChooseNextLeader(slices.DeleteFunc(slices.Clone(all), func(e decide.RaftPeer) bool {
		return targetID != "" && e.ID != targetID || targetID == "" && holdsLease(s, e.ID)
	}))
	switch {
	case !ok && s.Nodes[targetID].IsArbiter():
		return "", message.Errorf("cannot transfer Raft leadership: %s is an arbiter, which only votes;"+
			"\nHINT: specify another voter, or omit the name", s.Name(targetID))
	case !ok && targetID != "":
		return "", message.Errorf("cannot transfer Raft leadership to %s:"+
			"\nDETAIL: the target must be another Raft voter that is reachable and has nearly all of the Raft log;"+
			"\nHINT: 'matriarch list' shows the voters", s.Name(targetID))
	case !ok:
		best, ok = decide.ChooseNextLeader(all)
		if !ok {
			return "", message.Errorf("cannot transfer Raft leadership:" +
				"\nDETAIL: no other voter is reachable and has nearly all of the Raft log;" +
				"\nHINT: 'matriarch list' shows the voters")
		}
	}
	n.cfg.Log.Info("transferring Raft leadership",
		"to", best.ID, "name", best.Name, "reason", "requested by an operator")
	if err := n.transferAndWait(t.transferTo(best.ID)); err != nil {
		return "", fmt.Errorf("could not transfer Raft leadership to %s: %w", best.Name, err)
	}
	return best.ID, nil
}

// transferTo returns a function that starts a transfer of leadership to a voter.
func (t *term) transferTo(id fsm.NodeID) func() raft.Future {
	t.n.net.transferTerms.Store(raft.ServerID(id), t.number)
	return func() raft.Future { return t.rf.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(id)) }
}

func holdsLease(s *fsm.State, id fsm.NodeID) bool {
	return slices.ContainsFunc(listLeases(s), func(l fsm.Lease) bool { return l.Holder == id })
}

// transferToBest transfers leadership to the best healthy voter, at most once in minTransferInterval, and not while
// the leadership is pinned. It reports whether it tried.
func (n *Node) transferToBest(t *term, electors []decide.RaftPeer, reason string) bool {
	to, ok := decide.ChooseNextLeader(electors)
	if !ok || time.Since(n.lastTransfer) < minTransferInterval || !n.transferMu.TryLock() {
		return false
	}
	defer n.transferMu.Unlock()
	n.lastTransfer = time.Now()
	n.cfg.Log.Info("transferring Raft leadership", "to", to.Name, "reason", reason)
	n.tryTransfer(t.transferTo(to.ID))
	return true
}

// servers returns the servers of the current Raft configuration, or nil if it cannot be read.
func (t *term) servers() []raft.Server {
	if f := t.rf.GetConfiguration(); f.Error() == nil {
		return f.Configuration().Servers
	}
	return nil
}
