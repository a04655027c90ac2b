package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/ops/admin"
	"matriarch/internal/proxy"
	"matriarch/internal/view"
	"matriarch/test/harness/rpctest"
	"matriarch/test/harness/viewtest"
	"matriarch/transport/rpc"
)

// votersClient is a cluster in which one node does not answer.
type votersClient struct {
	status    view.Status
	dead      fsm.NodeID
	cutOff    fsm.NodeID // This node answers, but knows no Raft leader.
	submitted []fsm.Command
	isDrained bool
}

func (c *votersClient) Cluster(context.Context) (view.Status, error) { return c.status, nil }

func (c *votersClient) Submit(_ context.Context, command fsm.Command) (fsm.Result, error) {
	c.submitted = append(c.submitted, command)
	return fsm.Result{OK: true}, nil
}

func (c *votersClient) Send(_ context.Context, to fsm.Node, m *rpc.Method, req, resp any) error {
	if proposal, ok := req.(consensus.ProposeRequest); ok {
		command, err := fsm.Decode(proposal.Data)
		c.submitted = append(c.submitted, command)
		return rpctest.Answer(resp, fsm.Result{OK: true}, err)
	}
	switch m.Name {
	case admin.CheckDataDir.Name, admin.CheckPermission.Name, admin.CheckCommand.Name, agent.Reinit.Name:
		return nil
	case admin.DrainClients.Name:
		c.isDrained = true
		return nil
	case proxy.ListSessions.Name:
		return rpctest.Answer(resp, proxy.SessionList{Sessions: make([]proxy.SessionInfo, 2)}, nil)
	case proxy.ListUnmovable.Name:
		return rpctest.Answer(resp, proxy.HoldResult{Unmovable: make([]proxy.UnmovableSession, 1)}, nil)
	}
	switch to.ID {
	case c.dead:
		return errors.New("connection refused")
	case c.cutOff:
		return rpctest.Answer(resp, view.Status{}, nil)
	}
	return rpctest.Answer(resp, c.status, nil)
}

func TestRemovalKeepsMajority(t *testing.T) {
	const removed, other = viewtest.Coord2, viewtest.Coord3
	unchanged := func(*view.Status) {}
	newLeader := func(st *view.Status) { clear(st.SinceKeepalive) }
	follower := func(st *view.Status) { st.Raft.Leads, st.SinceKeepalive = false, nil }
	noKeepalives := func(st *view.Status) { delete(st.SinceKeepalive, other) }
	for name, tc := range map[string]struct {
		change       func(*view.Status)
		dead, cutOff fsm.NodeID
		isAllowed    bool
	}{
		"all voters are alive":                   {unchanged, "", "", true},
		"all are alive, under a follower":        {follower, "", "", true},
		"the removed voter is dead":              {newLeader, removed, "", true},
		"another voter has just died":            {unchanged, other, "", false},
		"another died before an election":        {newLeader, other, "", false},
		"another sends no keepalives":            {noKeepalives, "", "", false},
		"another was cut off before an election": {newLeader, "", other, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := viewtest.Status(viewtest.Coord1)
			st.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{viewtest.Coord1: "voter", removed: "voter", other: "voter"}
			coordinator := st.State.Groups[0]
			coordinator.Sync.Sets = nil
			st.State.Groups[0] = coordinator
			tc.change(&st)
			client := &votersClient{status: st, dead: tc.dead, cutOff: tc.cutOff}
			err := (&RemovalPlan{&Runner{Client: client}, st.State.Nodes[removed]}).Run(t.Context())
			if (err == nil) != tc.isAllowed || (len(client.submitted) > 0) != tc.isAllowed {
				t.Errorf("%s: submitted %v, error %v", name, client.submitted, err)
			}
		})
	}
}

func TestOnlyVoterIsNotRemovedWithItsVote(t *testing.T) {
	const voter = viewtest.Coord2
	for name, tc := range map[string]struct {
		othersMayVote bool
		wantTags      []bool // never_voter, for each submitted command
	}{
		"no node may take over":  {false, nil},
		"the vote does not move": {true, []bool{true, false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			st := viewtest.Status(viewtest.Coord1)
			st.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{voter: "voter"}
			coordinator := st.State.Groups[0]
			coordinator.Sync.Sets = nil
			st.State.Groups[0] = coordinator
			for id, n := range st.State.Nodes {
				n.Tags.NeverVoter = id != voter && !tc.othersMayVote
				st.State.Nodes[id] = n
			}
			client := &votersClient{status: st}
			plan, err := (&Runner{Client: client}).PlanRemoval(t.Context(), st, st.State.Nodes[voter])
			if err == nil {
				err = plan.Run(t.Context())
			}
			var tags []bool
			for _, command := range client.submitted {
				set, isTagChange := command.(fsm.NodeTagsSet)
				require.True(t, isTagChange, "%s: %#v", name, command)
				require.NotNil(t, set.NeverVoter, "%s: %#v", name, command)
				require.Nil(t, set.NoSync, "%s: %#v", name, command)
				tags = append(tags, *set.NeverVoter)
			}
			require.Error(t, err, name)
			require.True(t, slices.Equal(tags, tc.wantTags), "%s: %+v", name, tags)
		})
	}
}

func TestIsEssentialVoter(t *testing.T) {
	for _, tc := range []struct {
		running, dead, removed int // the other voters
		want                   bool
	}{
		{0, 0, 0, true},
		{1, 0, 0, true},
		{2, 0, 0, false},
		{2, 1, 0, true},
		{2, 0, 1, true},
		{3, 0, 0, false},
		{3, 1, 0, false},
	} {
		st := view.Status{State: fsm.NewState(), SinceKeepalive: map[fsm.NodeID]time.Duration{"n": 0}}
		st.Raft.Leads, st.Raft.Suffrage = true, map[fsm.NodeID]fsm.Suffrage{"n": "voter"}
		st.State.Nodes = map[fsm.NodeID]fsm.Node{"n": {}}
		for i := range tc.running + tc.dead + tc.removed {
			id := fsm.NodeID(fmt.Sprint(i))
			st.Raft.Suffrage[id], st.SinceKeepalive[id] = "voter", 0
			if i < tc.running+tc.dead {
				st.State.Nodes[id] = fsm.Node{}
			}
			if i >= tc.running && i < tc.running+tc.dead {
				st.SinceKeepalive[id] = time.Hour
			}
		}
		if got := isEssentialVoter(st, "n"); got != tc.want {
			t.Errorf("%+v: got %t", tc, got)
		}
	}
}

// TestRemovalFromFourVotersWithOneJustDead covers a dead voter that the leader has not noticed yet. Without the removed
// node, only two of four voters would be connected.
func TestRemovalFromFourVotersWithOneJustDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := viewtest.Status(viewtest.Coord1)
		st.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{
			viewtest.Coord1: "voter", viewtest.Coord2: "voter", viewtest.Coord3: "voter",
			st.State.Members(1)[0].ID: "voter",
		}
		for dead, isAllowed := range map[fsm.NodeID]bool{"": true, viewtest.Coord3: false} {
			r := &Runner{Client: &votersClient{status: st, dead: dead}}
			if err := checkMajority(t.Context(), r, st, st.State.Nodes[viewtest.Coord2]); (err == nil) != isAllowed {
				t.Errorf("dead voter %q: got error %v", dead, err)
			}
		}
	})
}

// newRemovalWithProxy returns the removal of a synchronous standby that is no Raft voter, and whose proxy has sessions.
func newRemovalWithProxy() (*RemovalPlan, *votersClient) {
	st := viewtest.Status(viewtest.Coord1)
	st.Raft.Suffrage = map[fsm.NodeID]fsm.Suffrage{viewtest.Coord1: fsm.Voter}
	n := st.State.Nodes[viewtest.Coord2]
	n.Proxy = fsm.Proxy{RoutesToCoordinator: true, MovesSessions: true}
	st.State.Nodes[n.ID] = n
	client := &votersClient{status: st}
	return &RemovalPlan{&Runner{Client: client}, n}, client
}

func TestRefusedRemovalDrainsNoClients(t *testing.T) {
	plan, client := newRemovalWithProxy()
	g := client.status.State.Groups[0]
	g.Lease = fsm.Lease{}
	client.status.State.Groups[0] = g
	require.ErrorContains(t, plan.Run(t.Context()), "is a synchronous standby")
	require.False(t, client.isDrained)
}

func TestRemovalListsSessions(t *testing.T) {
	plan, client := newRemovalWithProxy()
	text := plan.DescribeSessionsToEnd(t.Context(), client.status)
	require.Contains(t, text, "\nWould end: those of the 2 sessions through ")
	require.Contains(t, text, "\nWould end: process 0 ")
}
