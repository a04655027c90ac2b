package decide

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
)

// subsets lists all sets of the first n nodes.
func subsets(n int) [][]fsm.NodeID {
	var out [][]fsm.NodeID
	for bits := range 1 << n {
		var s []fsm.NodeID
		for i := range n {
			if bits&(1<<i) != 0 {
				s = append(s, fsm.NodeID(rune('a'+i)))
			}
		}
		out = append(out, s)
	}
	return out
}

func intersect(a, b []fsm.NodeID) bool {
	for _, x := range a {
		if slices.Contains(b, x) {
			return true
		}
	}
	return false
}

// TestElectionQuorumHasEveryAcknowledgedCommit checks that nodes form an election quorum exactly if every acknowledged
// commit is on one of them. It tries every synchronous set of up to six nodes, and every two sets of up to four nodes.
func TestElectionQuorumHasEveryAcknowledgedCommit(t *testing.T) {
	const holder = "h"
	check := func(n int, sets []fsm.SyncSet) {
		g := fsm.Group{LastHolder: holder, Sync: fsm.SyncState{Sets: sets}}
		for _, r := range subsets(n) {
			got, why := CheckElectionQuorum(new(fsm.State), g, nil, r, false)
			want := true
			for _, p := range sets {
				for _, acked := range subsets(n) {
					in := 0
					for _, x := range acked {
						if p.Has(x) {
							in++
						}
					}
					if len(acked) == p.K && in == p.K && !intersect(acked, r) {
						want = false
					}
				}
			}
			if got != want || got == (!why.IsZero()) {
				t.Fatalf("synchronous sets %v, recruited %v: quorum is %v (%q), want %v", sets, r, got, why, want)
			}
			if ok, _ := CheckElectionQuorum(new(fsm.State), g, nil, append(r, holder), false); !ok {
				t.Fatalf("synchronous sets %v: the last lease holder is not a quorum", sets)
			}
		}
	}
	var small []fsm.SyncSet
	for n := range 7 {
		for _, s := range subsets(n) {
			for k := range len(s) + 1 {
				if k == 0 && len(s) > 0 {
					continue
				}
				p := fsm.NewSyncSet(k, s...)
				check(n, []fsm.SyncSet{p})
				if n == 4 {
					small = append(small, p)
				}
			}
		}
	}
	for _, a := range small {
		for _, b := range small {
			check(4, []fsm.SyncSet{a, b})
		}
	}
	if ok, _ := CheckElectionQuorum(new(fsm.State), fsm.Group{}, nil, nil, false); ok {
		t.Error("a group without a synchronous set has a quorum")
	}
	unknown := fsm.Group{LastHolder: holder, Sync: fsm.SyncState{Unknown: true, Sets: []fsm.SyncSet{{}}}}
	members := []fsm.NodeID{"a", holder}
	if ok, _ := CheckElectionQuorum(new(fsm.State), unknown, members, []fsm.NodeID{holder}, false); ok {
		t.Error("the last lease holder alone is a quorum although the synchronous set is unknown")
	}
	if ok, _ := CheckElectionQuorum(new(fsm.State), unknown, members, []fsm.NodeID{holder, "a"}, false); !ok {
		t.Error("all members together are not a quorum when the synchronous set is unknown")
	}
}

// TestLastPromotedNodeIsAQuorum checks that the last promoted node is a quorum by itself. Node b got the lease after
// node a, but was never promoted.
func TestLastPromotedNodeIsAQuorum(t *testing.T) {
	g := fsm.Group{
		LastHolder: "b",
		Sync:       fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c"), fsm.NewSyncSet(1, "c")}},
		Grants:     []fsm.Grant{{Epoch: ep(1), Holder: "a", Timeline: 2}, {Epoch: ep(2), Holder: "b"}},
	}
	if ok, _ := CheckElectionQuorum(new(fsm.State), g, nil, []fsm.NodeID{"a"}, false); !ok {
		t.Error("the last promoted node is not a quorum")
	}
	alone, newer := g, g
	alone.Sync.Sets = append(slices.Clone(g.Sync.Sets), fsm.SyncSet{})
	newer.Grants = []fsm.Grant{g.Grants[0], {Epoch: ep(2), Holder: "b", Timeline: 3}}
	for name, g := range map[string]fsm.Group{"b's commits needed no standby": alone, "b was promoted": newer} {
		if ok, _ := CheckElectionQuorum(new(fsm.State), g, nil, []fsm.NodeID{"a"}, false); ok {
			t.Errorf("%s, but a alone is a quorum", name)
		}
	}
}

func drawEpoch(t *rapid.T) fsm.Epoch { return ep(rapid.Uint64Range(0, 3).Draw(t, "epoch")) }

func drawState(t *rapid.T) *fsm.State {
	s := newState()
	g := s.Groups[0]
	g.Epoch = drawEpoch(t)
	if rapid.Bool().Draw(t, "held") {
		g.Lease = fsm.Lease{
			Holder:   rapid.SampledFrom([]fsm.NodeID{"a", "b", "c"}).Draw(t, "holder"),
			Instance: rapid.SampledFrom([]string{"h-ia", "h-ib", "o-ia"}).Draw(t, "instance"),
			Epoch:    g.Epoch,
			TTL:      time.Second,
			Revoked:  rapid.Bool().Draw(t, "revoked"),
		}
	} else {
		g.Lease = fsm.Lease{}
	}
	tl := fsm.Timeline(rapid.IntRange(0, 4).Draw(t, "tl"))
	g.Grants = append(g.Grants, fsm.Grant{Epoch: g.Epoch, Holder: g.Lease.Holder, Timeline: tl, Parent: 2, Fork: 150})
	g.Sync.Confirmed = drawEpoch(t)
	if g.Sync.Confirmed == g.Epoch && g.Grants[len(g.Grants)-1].Timeline == 0 {
		g.Sync.Confirmed = fsm.Epoch{} // Only a recorded promotion can be confirmed.
		if g.Epoch.IsZero() {
			g.Grants[len(g.Grants)-1].Timeline = 2
		}
	}
	if rapid.Bool().Draw(t, "uninitialised") {
		g.SystemID = ""
	}
	if rapid.IntRange(0, 9).Draw(t, "removed") == 0 {
		delete(s.Nodes, "c")
		s.Removed["c"] = "n-c"
	}
	s.Groups[0] = g
	return s
}

func drawView(t *rapid.T, s *fsm.State, self fsm.NodeID) View {
	b := func(name string) bool { return rapid.Bool().Draw(t, name) }
	v := View{
		Self: self, State: s, Instance: rapid.SampledFrom([]string{"h-ia", "h-ib", "o-ia"}).Draw(t, "my instance"),
		LeaseLeft: time.Duration(rapid.IntRange(-1, 2).Draw(t, "left")) * time.Second,
		Sentinel: Sentinel{
			Connected:   b("connected"),
			SinceAnswer: time.Duration(rapid.IntRange(0, 1).Draw(t, "silent")) * time.Second,
			Postmaster:  rapid.IntRange(0, 1).Draw(t, "pid"), Primary: b("primary"), Epoch: drawEpoch(t),
		},
		PG: Postgres{
			Reachable: b("reachable"), InRecovery: b("recovery"),
			Timeline:       fsm.Timeline(rapid.IntRange(1, 4).Draw(t, "my tl")),
			LSN:            fsm.LSN(rapid.IntRange(90, 210).Draw(t, "lsn")),
			ReplayComplete: b("replay complete"), Streaming: b("streaming"), WALRemoved: b("removed wal"),
			SlotsOutdated: b("slots"), HasArchive: b("archive"), ArchiveMissesWAL: b("archive misses wal"),
		},
		Local: Local{
			HasData: b("data"), Promise: drawEpoch(t),
			SystemID:  rapid.SampledFrom([]string{"sys", "other", ""}).Draw(t, "sys"),
			Unmanaged: b("unmanaged"),
			Lineage:   map[fsm.Timeline]fsm.Epoch{1: {}, 2: drawEpoch(t), 3: drawEpoch(t)},
		},
		Conf: Conf{
			Phase: Open, Epoch: drawEpoch(t),
			Upstream:         rapid.SampledFrom([]fsm.NodeID{"", "a", "b"}).Draw(t, "upstream"),
			FetchFromArchive: b("fetch"),
		},
	}
	v.StateIsFresh = b("fresh")
	v.IsReplayingLog = b("catching up")
	v.WALMismatchEpoch = drawEpoch(t)
	if b("job") {
		v.Job = "work"
	}
	if b("unfinished") {
		v.Local.Unfinished = "unfinished clone"
	} else {
		v.Local.CloneInterrupted = v.Local.HasData && b("reclone")
	}
	return v
}

// TestNodeIsSafe checks that the node rules choose no unsafe action for a random view.
func TestNodeIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawState(t)
		promoted := 0
		for _, self := range []fsm.NodeID{"a", "b", "c"} {
			v := drawView(t, s, self)
			p := Node(v)
			f := nodeFacts(v)
			switch a := p.Action.(type) {
			case Promote:
				promoted++
				require.True(t, f.HoldsValidLease, "%s promotes without a valid lease or a running standby", p.Rule)
				require.Positive(t, v.LeaseLeft, "%s: %+v", p.Rule, v)
				require.Equal(t, s.Groups[0].Lease.Epoch, a.Epoch, p.Rule)
				require.False(t, f.Primary, p.Rule)
				require.True(t, f.Running, p.Rule)
				if a.Conf.Phase != Closed && s.Groups[0].Grants[len(s.Groups[0].Grants)-1].Timeline == 0 {
					t.Fatalf("%s admits connections before the promotion is recorded: %+v", p.Rule, a)
				}
			case StartPG, Clone, Rewind, InitDB:
				if f.Primary {
					t.Fatalf("%s: %T over a primary", p.Rule, a)
				}
			case Configure:
				if a.Conf.Upstream != "" &&
					(f.Primary || a.Conf.Epoch.Less(v.Local.Promise) || a.Conf.Upstream == self) {
					t.Fatalf("%s follows an old epoch, follows itself, or follows while primary: %+v", p.Rule, v)
				}
				if a.Conf.Phase == Open && f.Primary && !s.Groups[0].IsOpen() {
					t.Fatalf("%s admits clients too early", p.Rule)
				}
				if a.Conf.FetchFromArchive && a.Conf.Upstream == "" {
					t.Fatalf("%s reads the archive without following: %+v", p.Rule, v)
				}
			case Release:
				if f.Running || f.Local.Unmanaged {
					t.Fatalf("%s releases the lease while PostgreSQL is running", p.Rule)
				}
				if l := s.Groups[0].Lease.Instance; l != v.Instance && (l[0] != 'h' || v.Instance[0] != 'h') {
					t.Fatalf("%s: sentinel %s releases the lease of %s", p.Rule, v.Instance, l)
				}
			}
			if f.Primary && v.LeaseLeft <= 0 {
				switch p.Action.(type) {
				case Fence, KillAll:
				default:
					t.Fatalf("%s does not fence a primary without a lease: %+v", p.Rule, v)
				}
			}
			if again := Node(v); again.Rule != p.Rule {
				t.Fatalf("the same view matched %s and then %s", p.Rule, again.Rule)
			}
		}
		if promoted > 1 {
			t.Fatal("two nodes promote in the same state")
		}
	})
}

// drawElection returns a group whose election has run for a minute, with answers from random members.
func drawElection(t *rapid.T) GroupView {
	s := newState(freeLease)
	g := s.Groups[0]
	g.LastHolder = rapid.SampledFrom(s.NodeIDs()).Draw(t, "last")
	g.Sync.Sets = nil
	for range rapid.IntRange(1, 3).Draw(t, "sets") {
		m := rapid.SampledFrom(subsets(3)).Draw(t, "S")
		p := fsm.SyncSet{}
		if len(m) > 0 {
			p = fsm.NewSyncSet(rapid.IntRange(1, len(m)).Draw(t, "k"), m...)
		}
		g.Sync.Sets = append(g.Sync.Sets, p)
	}
	v := GroupView{
		State: s, Group: g, SinceKeepalive: map[fsm.NodeID]time.Duration{},
		RecruitingFor: time.Minute, QuorumFor: time.Minute, Refusals: map[fsm.NodeID]string{},
	}
	for _, id := range s.NodeIDs() {
		n := s.Nodes[id]
		n.Tags.NoFailover = rapid.IntRange(0, 3).Draw(t, "nofailover") == 0
		s.Nodes[id] = n
		if rapid.Bool().Draw(t, "recruited") {
			r := rec(id, fsm.LSN(rapid.IntRange(100, 103).Draw(t, "lsn")))
			if rapid.IntRange(0, 4).Draw(t, "foreign") == 0 {
				r.Lineage = ep(0)
			}
			r.IsOlderCopy = rapid.IntRange(0, 4).Draw(t, "older") == 0
			v.Recruits = append(v.Recruits, r)
		}
	}
	return v
}

// TestStuckElectionSuggestsWorkingCommand checks that a stuck election with at least one answer suggests a command, and
// that the command results in a primary.
func TestStuckElectionSuggestsWorkingCommand(t *testing.T) {
	command := regexp.MustCompile(
		`'matriarch failover(?: --group 0)? --candidate (\S+) (--accept-data-loss|--trust)'`)
	rapid.Check(t, func(t *rapid.T) {
		v := drawElection(t)
		v.Group.Sync.Unknown = rapid.IntRange(0, 4).Draw(t, "unknown") == 0
		p := Cluster(v)
		if _, ok := p.Action.(GrantLease); ok || len(v.Recruits) == 0 {
			return
		}
		m := command.FindStringSubmatch(p.Reason.String())
		if m == nil {
			t.Fatalf("%s suggests no command: %s", p.Rule, p.Reason.String())
		}
		if strings.Contains(p.Reason.String(), "'matriarch recover'") {
			v.Group.Sync.Unknown = true
		} else if trusts := m[2] == "--trust"; trusts != v.Group.Sync.Unknown {
			t.Fatalf("the suggested command would be refused: %s", p.Reason.String())
		}
		i := slices.IndexFunc(v.State.NodeIDs(), func(id fsm.NodeID) bool { return v.State.Name(id) == m[1] })
		to := v.State.NodeIDs()[i]
		v.Group.Op = &fsm.Operation{
			ID: "o", Kind: fsm.Failover, To: to, AcceptLoss: m[2] == "--accept-data-loss", Trust: m[2] == "--trust",
		}
		if grant, ok := Cluster(v).Action.(GrantLease); !ok || grant.To.Node != to {
			t.Fatalf("%s, and then %+v", p.Reason.String(), Cluster(v))
		}
	})
}

// TestGrantIsSafe checks that the winner of an election has every commit that may have been acknowledged, and that its
// synchronous standbys can follow it.
func TestGrantIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := drawElection(t)
		s, g, all := v.State, v.Group, v.State.NodeIDs()
		grant, ok := Cluster(v).Action.(GrantLease)
		if !ok {
			return
		}
		wasPrimary := grant.To.Node == g.LastHolder || grant.To.Node == g.LastPromotion().Holder
		if s.Nodes[grant.To.Node].Tags.NoFailover && !wasPrimary || grant.To.Lineage != ep(1) {
			t.Fatalf("%s may not win", grant.To.Node)
		}
		// The winner has all WAL of the members in behind. The members in proven have also lost no WAL.
		var behind, proven []fsm.NodeID
		for _, r := range v.Recruits {
			if r.Lineage == ep(1) && r.LSN <= grant.To.LSN {
				behind = append(behind, r.Node)
				if !r.IsOlderCopy {
					proven = append(proven, r.Node)
				}
			}
		}
		if grant.To.IsOlderCopy {
			t.Fatalf("%s wins with an older copy of its data", grant.To.Node)
		}
		if ok, why := CheckElectionQuorum(new(fsm.State), g, all, proven, hasShutdownRecord(g, grant.To)); !ok {
			t.Fatalf("%s wins at %v without a quorum: %s; recruits %+v, synchronous sets %v, last holder %s",
				grant.To.Node, grant.To.LSN, why, v.Recruits, g.Sync.Sets, g.LastHolder)
		}
		for _, id := range grant.SyncSet.S {
			if id == grant.To.Node || !intersect([]fsm.NodeID{id}, behind) {
				t.Fatalf("%s cannot follow %s without a rewind", id, grant.To.Node)
			}
		}
	})
}
