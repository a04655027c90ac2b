package decide

import (
	"cmp"
	"math"
	"slices"
	"time"

	"matriarch/fsm"
)

// RaftPeer is a node as the Raft leader sees it.
type RaftPeer struct {
	ID           fsm.NodeID
	Name         string
	Group        fsm.GroupID
	Zone         string
	NeverVoter   bool
	Leader       bool          // The node is the leader.
	Voter        bool          // The node is a voter at present.
	SinceContact time.Duration // SinceContact is the time since the node last answered. It is 0 for the leader.
	CaughtUp     bool          // The node has nearly the whole Raft log.
}

// aliveWithin is how recently a peer must have answered to count as healthy.
const aliveWithin = 2 * time.Second

func (p RaftPeer) isHealthy() bool { return p.Leader || p.SinceContact <= aliveWithin }

func (p RaftPeer) isArbiter() bool { return p.Group == fsm.NoGroup }

// VoterOp says whether a node is added to the Raft voters or demoted to a non-voter.
type VoterOp int

// These are the operations.
const (
	KeepVoters VoterOp = iota
	AddVoter
	DemoteVoter
)

// VoterChange is one change of the Raft configuration.
type VoterChange struct {
	Op     VoterOp
	Node   fsm.NodeID
	Reason fsm.Reason
}

// NextVoterChange returns the next single-server change of the Raft configuration, or the zero VoterChange. It aims at
// 1, 3 or 5 voters.
//
// A voter that has been silent for deadAfter (0 means never) is replaced if a caught-up node is available. No group and
// no zone gets a majority of the votes if that can be avoided. An arbiter, which is a node without PostgreSQL, votes if
// there is one. Arbiters stay in the minority, because an arbiter that becomes leader must transfer the leadership to a
// database node.
//
// A replacement is added before the old voter is demoted, and a voter is demoted only if the other voters have a
// healthy majority. Voters are changed for no other reason.
func NextVoterChange(peers []RaftPeer, deadAfter time.Duration) VoterChange {
	planner := newVoterPlanner(peers, deadAfter)
	switch {
	case len(planner.voters) > planner.wanted:
		return planner.demoteVoter()
	case len(planner.voters) < planner.wanted:
		return planner.addVoter()
	}
	return planner.replaceVoter()
}

// voterPlanner holds the current Raft voters, the nodes that could become voters, and the wanted number of voters.
type voterPlanner struct {
	deadAfter  time.Duration
	voters     []RaftPeer
	candidates []RaftPeer
	wanted     int
	groups     int // groups and zones count the distinct values among the eligible nodes.
	zones      int
	hasArbiter bool // An arbiter is a voter or a candidate.
}

func newVoterPlanner(peers []RaftPeer, deadAfter time.Duration) voterPlanner {
	if deadAfter <= 0 {
		deadAfter = math.MaxInt64
	}
	e := voterPlanner{deadAfter: deadAfter}
	groups, zones := map[fsm.GroupID]bool{}, map[string]bool{}
	peers = slices.Clone(peers)
	slices.SortFunc(peers, func(a, b RaftPeer) int { return cmp.Compare(a.ID, b.ID) })
	var eligible []RaftPeer
	for _, p := range peers {
		if !p.NeverVoter {
			eligible = append(eligible, p)
			groups[p.Group], zones[p.Zone] = true, true
		}
		switch {
		case p.Voter:
			e.voters = append(e.voters, p)
		case !p.NeverVoter && p.CaughtUp && p.isHealthy():
			e.candidates = append(e.candidates, p)
		}
	}
	e.groups, e.zones = len(groups), len(zones)
	e.hasArbiter = slices.ContainsFunc(slices.Concat(e.voters, e.candidates), RaftPeer.isArbiter)
	switch n := maxVoters(eligible); {
	case n >= 5:
		e.wanted = 5
	case n >= 3:
		e.wanted = 3
	default:
		e.wanted = 1
	}
	return e
}

// maxVoters returns how many of the peers can vote together while the arbiters stay in the minority.
func maxVoters(peers []RaftPeer) int {
	servers := len(slices.DeleteFunc(slices.Clone(peers), RaftPeer.isArbiter))
	return min(len(peers), max(2*servers-1, 0))
}

// addVoter returns the change that makes the best candidate a voter. It returns no change unless enough candidates
// exist to reach an odd number of voters, because two voters tolerate no more failures than one.
func (e voterPlanner) addVoter() VoterChange {
	within := min(e.wanted, maxVoters(slices.Concat(e.voters, e.candidates)))
	within -= 1 - within%2
	if len(e.voters) >= within || !e.mayAddVoter() {
		return VoterChange{}
	}
	best := slices.MinFunc(e.candidates, func(a, b RaftPeer) int {
		return compareFlaws(e.rateVoters(withPeer(e.voters, a)), e.rateVoters(withPeer(e.voters, b)))
	})
	return VoterChange{
		AddVoter, best.ID,
		becausef("the cluster should have %s but has %d: %s becomes a voter", fsm.FormatCount(e.wanted, "Raft voter"),
			len(e.voters), best.Name),
	}
}

// replaceVoter returns the change that adds a replacement for a voter, if a replacement corrects a serious flaw such as
// a dead voter. The next change then demotes the surplus voter.
func (e voterPlanner) replaceVoter() VoterChange {
	if !e.mayAddVoter() {
		return VoterChange{}
	}
	now := e.rateVoters(e.voters)
	var change VoterChange
	var best flaws
	for _, in := range e.candidates {
		for _, out := range e.voters {
			f := e.rateVoters(withPeer(withoutPeer(e.voters, out), in))
			if f.compareSerious(now) >= 0 || (change.Op != KeepVoters && compareFlaws(f, best) >= 0) {
				continue
			}
			best = f
			change = VoterChange{
				AddVoter, in.ID,
				becausef("%s replaces %s as a Raft voter: %s", in.Name, out.Name, e.replacementReason(in, out)),
			}
		}
	}
	return change
}

func (e voterPlanner) replacementReason(in, out RaftPeer) fsm.Reason {
	switch {
	case out.NeverVoter:
		return becausef("it is tagged never_voter")
	case out.SinceContact >= e.deadAfter && !out.Leader:
		return becausef("it has not responded for %s", fsm.FormatDuration(out.SinceContact.Truncate(time.Second)))
	case in.isArbiter():
		return becausef("an arbiter is preferred as a voter")
	}
	return becausef("the voters should be spread, so that one failure cannot take their majority")
}

// demoteVoter returns the change that demotes one surplus voter. It returns no change if the remaining voters would
// have no healthy majority.
func (e voterPlanner) demoteVoter() VoterChange {
	var rest []RaftPeer
	var out RaftPeer
	for _, p := range e.voters {
		r := withoutPeer(e.voters, p)
		if !hasHealthyMajority(r) {
			continue
		}
		if rest == nil || cmp.Or(compareFlaws(e.rateVoters(r), e.rateVoters(rest)), compareForDemotion(p, out)) < 0 {
			rest, out = r, p
		}
	}
	if rest == nil {
		return VoterChange{}
	}
	return VoterChange{
		DemoteVoter, out.ID,
		becausef("the cluster should have %s but has %d: %s stops being a voter", fsm.FormatCount(e.wanted,
			"Raft voter"), len(e.voters), out.Name),
	}
}

// compareForDemotion orders voters by which to demote first: the voter that has been silent longest comes first, and
// the leader comes last.
func compareForDemotion(a, b RaftPeer) int {
	return cmp.Or(compareBool(!a.Leader, !b.Leader), cmp.Compare(b.SinceContact, a.SinceContact))
}

// mayAddVoter reports whether a node can be added to the Raft voters. There must be a candidate, and the enlarged set
// of voters must have a healthy majority to commit the change. All candidates are healthy, so it does not matter which
// candidate is added.
func (e voterPlanner) mayAddVoter() bool {
	return len(e.candidates) > 0 && hasHealthyMajority(withPeer(e.voters, e.candidates[0]))
}

func hasHealthyMajority(voters []RaftPeer) bool {
	healthy := 0
	for _, p := range voters {
		if p.isHealthy() {
			healthy++
		}
	}
	return healthy > len(voters)/2
}

// flaws counts the weaknesses of a set of Raft voters, such as dead voters. The fields are ordered by severity, and
// lower values are better. The first five fields are serious and justify a change of voters. The other fields only
// break ties.
type flaws struct {
	arbiters     int // arbiters is the number of arbiters' votes beyond a minority.
	ineligible   int // ineligible counts the voters that are dead or tagged never_voter.
	groupExcess  int // groupExcess and zoneExcess are the votes of the largest group and zone beyond a minority.
	zoneExcess   int
	noArbiter    int // noArbiter is 1 if an arbiter is available, but none votes.
	zoneSquares  int // zoneSquares and groupSquares are lowest for an even distribution.
	groupSquares int
}

func (e voterPlanner) rateVoters(voters []RaftPeer) flaws {
	var f flaws
	groups, zones := map[fsm.GroupID]int{}, map[string]int{}
	if e.hasArbiter && !slices.ContainsFunc(voters, RaftPeer.isArbiter) {
		f.noArbiter = 1
	}
	for _, p := range voters {
		if p.NeverVoter || (!p.Leader && p.SinceContact >= e.deadAfter) {
			f.ineligible++
		}
		groups[p.Group]++
		zones[p.Zone]++
	}
	f.arbiters = max(0, groups[fsm.NoGroup]-len(voters)/2)
	for _, n := range groups {
		if e.groups >= 3 {
			f.groupExcess = max(f.groupExcess, n-len(voters)/2)
		}
		f.groupSquares += n * n
	}
	for _, n := range zones {
		if e.zones >= 3 {
			f.zoneExcess = max(f.zoneExcess, n-len(voters)/2)
		}
		f.zoneSquares += n * n
	}
	return f
}

// compareSerious compares two ratings by only the flaws that justify a change of voters. The result is negative if f is
// better.
func (f flaws) compareSerious(o flaws) int {
	return cmp.Or(cmp.Compare(f.arbiters, o.arbiters), cmp.Compare(f.ineligible, o.ineligible),
		cmp.Compare(f.groupExcess, o.groupExcess), cmp.Compare(f.zoneExcess, o.zoneExcess),
		cmp.Compare(f.noArbiter, o.noArbiter))
}

func compareFlaws(a, b flaws) int {
	return cmp.Or(a.compareSerious(b), cmp.Compare(a.zoneSquares, b.zoneSquares),
		cmp.Compare(a.groupSquares, b.groupSquares))
}

func withPeer(voters []RaftPeer, p RaftPeer) []RaftPeer { return append(slices.Clone(voters), p) }

func withoutPeer(voters []RaftPeer, p RaftPeer) []RaftPeer {
	return slices.DeleteFunc(slices.Clone(voters), func(v RaftPeer) bool { return v.ID == p.ID })
}

// KeepsMajorityWithout reports whether the other voters have a healthy majority without the given node.
func KeepsMajorityWithout(peers []RaftPeer, id fsm.NodeID) bool {
	return hasHealthyMajority(slices.DeleteFunc(slices.Clone(peers),
		func(p RaftPeer) bool { return !p.Voter || p.ID == id }))
}

// ChooseNextLeader returns the target of a Raft leadership transfer: the healthy, caught-up voter that answered most
// recently. It excludes arbiters and nodes tagged never_voter. The boolean is false if no voter qualifies.
func ChooseNextLeader(peers []RaftPeer) (RaftPeer, bool) {
	fit := slices.DeleteFunc(slices.Clone(peers), func(p RaftPeer) bool {
		return !p.Voter || p.Leader || p.NeverVoter || p.isArbiter() || !p.CaughtUp || !p.isHealthy()
	})
	if len(fit) == 0 {
		return RaftPeer{}, false
	}
	return slices.MinFunc(fit,
		func(a, b RaftPeer) int {
			return cmp.Or(cmp.Compare(a.SinceContact, b.SinceContact), cmp.Compare(a.ID, b.ID))
		}), true
}
