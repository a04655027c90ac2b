package decide

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"matriarch/fsm"
)

const deadAfter = time.Minute

// parsePeers parses a list of peers such as "a0 b0* c1! d_". Each peer has a name and a group, or _ for an arbiter.
// Flags follow: * is a voter, L is the leader, ! is dead, ? is silent for 5 s, - is not caught up, and t is tagged
// never_voter. A suffix such as /z gives the zone.
func parsePeers(spec string) []RaftPeer {
	var out []RaftPeer
	for f := range strings.FieldsSeq(spec) {
		f, zone, _ := strings.Cut(f, "/")
		e := RaftPeer{ID: fsm.NodeID(f[:1]), Name: f[:1], Group: fsm.GroupID(f[1] - '0'), Zone: zone, CaughtUp: true}
		if f[1] == '_' {
			e.Group = fsm.NoGroup
		}
		for _, c := range f[2:] {
			switch c {
			case '*':
				e.Voter = true
			case 'L':
				e.Voter, e.Leader = true, true
			case '!':
				e.SinceContact = 2 * deadAfter
			case '?':
				e.SinceContact = 5 * time.Second
			case '-':
				e.CaughtUp = false
			case 't':
				e.NeverVoter = true
			}
		}
		out = append(out, e)
	}
	return out
}

func TestVoters(t *testing.T) {
	tests := []struct {
		name, peers, want string
	}{
		{"one node", "a0L", ""},
		{"two nodes have one voter", "a0L b0", ""},
		{"three nodes want three: first addition", "a0L b0 c0", "add b"},
		{"three nodes want three: second addition", "a0L b0* c0", "add c"},
		{"no second voter without a third", "a0L b0 c0!", ""},
		{"four nodes have three voters", "a0L b0* c0* d0", ""},
		{"five nodes have five voters", "a0L b0* c0* d0 e0", "add d"},
		{"no fourth voter without a fifth", "a0L b0* c0* d0 e0-", ""},
		{"other groups first", "a0L b0 c0 d1 f2", "add d"},
		{"other zones first", "a0L/x b0/x c0/y", "add c"},
		{"dead voter: replacement is added first", "a0L b0* c0*! d0", "add d"},
		{"dead voter: demoted after", "a0L b0* c0*! d0*", "demote c"},
		{"dead voter without replacement stays", "a0L b0* c0*!", ""},
		{"dead voter: replacement not caught up", "a0L b0* c0*! d0-", ""},
		{"silent is not dead", "a0L b0* c0*? d0", ""},
		{"addition could not be committed", "a0L b0*? c0*! d0", ""},
		{"rest would have no healthy majority", "a0L b0*? c0*! d0*?", ""},
		{"tagged voter is replaced", "a0L b0*t c0* d0 e0", "add d"},
		{"tagged node is no candidate", "a0L b0t c0t d0t", ""},
		{"surplus voter is demoted, but not the leader", "a0L b0*", "demote b"},
		{"group with a majority is broken up", "a0L b0* c1* d2 e2", "add d"},
		{"group with a majority of five", "a0L b0* c0* d1* e1* f2", "add f"},
		{"then a voter of that group is demoted", "a0L b0* c0* d1* e1* f2*", "demote b"},
		{"two groups: majority allowed", "a0L b0* c0* d1*", "demote b"},
		{"a new group gets a voter", "a0L b1* c2* d0 e1 f2 g3", "add g"},
		{"one server and an arbiter: the server alone", "a0L z_", ""},
		{"one server and two arbiters: the server alone", "a0L y_ z_", ""},
		{"two servers and an arbiter: all three", "a0L b0* z_", "add z"},
		{"two servers and two arbiters: one arbiter votes", "a0L b0* y_* z_", ""},
		{"no second arbiter while a server is down", "a0L b0! y_ z_", ""},
		{"three servers: the arbiter is the third voter", "a0L b0* c0* z_", "add z"},
		{"then one of the servers is demoted", "a0L b0* c0* z_*", "demote b"},
		{"dead arbiter: a server takes its place", "a0L b0* c0 z_*!", "add c"},
		{"dead server: no second arbiter takes its place", "a0L b0*! y_* z_", ""},
		{"a server is gone: the arbiter loses its vote", "a0L z_*", "demote z"},
		{"a server is gone, the arbiter leads: it loses its vote", "a0* z_L", "demote z"},
		{"four servers and an arbiter: all five", "a0L b0* c0* d0 z_", "add z"},
		{"five voters stay although zones could be more balanced", "a0L/x b0*/x c1*/y d1*/y e2*/z f2/w", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := NextVoterChange(parsePeers(tt.peers), deadAfter)
			got := map[VoterOp]string{KeepVoters: "", AddVoter: "add ", DemoteVoter: "demote "}[c.Op] + string(c.Node)
			if got != tt.want {
				t.Errorf("NextVoterChange(%s) = %s (%s), want %q", tt.peers, got, c.Reason.String(), tt.want)
			}
		})
	}
}

// TestVotersConverge checks that the voter changes converge, and that the voters can commit each change.
func TestVotersConverge(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 12).Draw(t, "nodes")
		silences := []time.Duration{0, 0, 0, 5 * time.Second, 2 * deadAfter}
		peers := make([]RaftPeer, n)
		for i := range peers {
			peers[i] = RaftPeer{
				ID: fsm.NodeID(fmt.Sprintf("n%02d", i)), Group: fsm.GroupID(rapid.IntRange(-1, 4).Draw(t, "group")),
				Zone:       rapid.SampledFrom([]string{"x", "y", "z"}).Draw(t, "zone"),
				NeverVoter: rapid.IntRange(0, 9).Draw(t, "tag") == 0,
				CaughtUp:   rapid.IntRange(0, 9).Draw(t, "caught up") > 0, Voter: rapid.Bool().Draw(t, "voter"),
				SinceContact: rapid.SampledFrom(silences).Draw(t, "since contact"),
			}
		}
		peers[0].Leader, peers[0].Voter = true, true
		for step := 0; ; step++ {
			if step > 3*n+5 {
				t.Fatalf("no convergence after %d changes", step)
			}
			c := NextVoterChange(peers, deadAfter)
			if c.Op == KeepVoters {
				break
			}
			i := slices.IndexFunc(peers, func(p RaftPeer) bool { return p.ID == c.Node })
			p := &peers[i]
			if p.Voter == (c.Op == AddVoter) {
				t.Fatalf("change without effect: %+v", c)
			}
			if c.Op == AddVoter && (p.NeverVoter || !p.CaughtUp || !p.isHealthy()) {
				t.Fatalf("an ineligible node becomes a voter: %+v", *p)
			}
			p.Voter = c.Op == AddVoter
			var voters []RaftPeer
			for _, p := range peers {
				if p.Voter {
					voters = append(voters, p)
				}
			}
			if !hasHealthyMajority(voters) {
				t.Fatalf("%+v leaves voters without a healthy majority", c)
			}
		}
	})
}

// TestVotersHealthyOutcome checks that a healthy cluster ends with an odd number of voters. With three or more groups,
// no group has a majority if that can be avoided.
func TestVotersHealthyOutcome(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 12).Draw(t, "nodes")
		peers := make([]RaftPeer, n)
		groups := map[fsm.GroupID]int{}
		for i := range peers {
			group := fsm.GroupID(rapid.IntRange(0, 4).Draw(t, "group"))
			peers[i] = RaftPeer{ID: fsm.NodeID(fmt.Sprintf("n%02d", i)), Group: group, CaughtUp: true}
			groups[peers[i].Group]++
		}
		peers[0].Leader, peers[0].Voter = true, true
		for range 40 {
			c := NextVoterChange(peers, deadAfter)
			for i := range peers {
				if peers[i].ID == c.Node {
					peers[i].Voter = c.Op == AddVoter
				}
			}
		}
		got := map[fsm.GroupID]int{}
		total := 0
		for _, p := range peers {
			if p.Voter {
				got[p.Group]++
				total++
			}
		}
		want := 1
		if n >= 3 {
			want = 3
		}
		if n >= 5 {
			want = 5
		}
		if total != want {
			t.Fatalf("%d voters of %d nodes, want %d", total, n, want)
		}
		others := 0 // others counts the nodes outside the group with the majority.
		for g, size := range groups {
			if got[g] > want/2 && len(groups) >= 3 {
				for og, k := range groups {
					if og != g {
						others += k
					}
				}
				if others > want/2 {
					t.Fatalf("group %d of %d nodes has %d of %d votes, although other groups have %d nodes", g, size,
						got[g], want, others)
				}
			}
		}
	})
}

// TestArbitersVote checks that an arbiter votes if possible, and that arbiters never outnumber the voting servers. A
// server can therefore always take over the Raft leadership.
func TestArbitersVote(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		servers, arbiters := rapid.IntRange(1, 6).Draw(t, "servers"), rapid.IntRange(1, 3).Draw(t, "arbiters")
		peers := make([]RaftPeer, servers+arbiters)
		for i := range peers {
			zone := rapid.SampledFrom([]string{"", "x", "y"}).Draw(t, "zone")
			peers[i] = RaftPeer{ID: fsm.NodeID(fmt.Sprintf("n%02d", i)), CaughtUp: true, Zone: zone}
			if i >= servers {
				peers[i].Group = fsm.NoGroup
			}
		}
		peers[0].Leader, peers[0].Voter = true, true
		votes := map[bool]int{}
		for range 40 {
			c := NextVoterChange(peers, deadAfter)
			votes = map[bool]int{}
			for i := range peers {
				if peers[i].ID == c.Node {
					peers[i].Voter = c.Op == AddVoter
				}
				if peers[i].Voter {
					votes[peers[i].isArbiter()]++
				}
			}
			if votes[true] > votes[false] {
				t.Fatalf("%d arbiters and %d servers vote", votes[true], votes[false])
			}
		}
		if want := min(servers-1, 1); votes[true] < want || votes[false] <= votes[true] {
			t.Errorf("%d of %d arbiters and %d of %d servers vote", votes[true], arbiters, votes[false], servers)
		}
	})
}

func TestNextLeaderIsNotAnArbiter(t *testing.T) {
	for spec, want := range map[string]fsm.NodeID{"a0L z_*": "", "a0L b0* z_*": "b", "a0* z_L": "a", "a0*! z_L": ""} {
		if got, _ := ChooseNextLeader(parsePeers(spec)); got.ID != want {
			t.Errorf("%s: %q, want %q", spec, got.ID, want)
		}
	}
}
