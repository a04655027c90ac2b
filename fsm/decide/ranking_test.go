package decide

import (
	"testing"

	"matriarch/fsm"
)

func rank(s *fsm.State, g fsm.Group, recruits []Recruit) []Recruit {
	return groupFacts(GroupView{State: s, Group: g, Recruits: recruits}).Ranked
}

func TestRankCandidates(t *testing.T) {
	s := newState(freeLease)
	for id, f := range map[fsm.NodeID]func(*fsm.Tags){"b": func(t *fsm.Tags) { t.FailoverPriority = 5 }} {
		n := s.Nodes[id]
		f(&n.Tags)
		s.Nodes[id] = n
	}
	s.Nodes["d"] = fsm.Node{ID: "d", Name: "n-d"}
	g := s.Groups[0]
	g.Grants = append(g.Grants,
		fsm.Grant{Epoch: ep(2), Holder: "b", Timeline: 7, Parent: 2, Fork: 150},
		fsm.Grant{Epoch: ep(3), Holder: "c", Timeline: 3, Parent: 2, Fork: 150})
	at := func(id fsm.NodeID, tl fsm.Timeline, e uint64, lsn fsm.LSN) Recruit {
		return Recruit{Node: id, Timeline: tl, Lineage: ep(e), LSN: lsn}
	}
	for _, tc := range []struct {
		name string
		in   []Recruit
		want string
	}{
		{"greatest LSN", []Recruit{at("a", 2, 1, 10), at("c", 2, 1, 30), at("b", 2, 1, 20)}, "cba"},
		{"newest epoch, not the highest number", []Recruit{at("a", 7, 2, 900), at("c", 3, 3, 160)}, "ca"},
		{"newest epoch before LSN", []Recruit{at("a", 2, 1, 900), at("c", 3, 3, 160)}, "ca"},
		{"priority at equal LSN", []Recruit{at("a", 2, 1, 10), at("b", 2, 1, 10)}, "ba"},
		{"synchronous at equal priority", []Recruit{at("a", 2, 1, 10), at("c", 2, 1, 10)}, "ca"},
		{"name breaks a tie", []Recruit{at("d", 2, 1, 10), at("a", 2, 1, 10)}, "ad"},
		{"a timeline of another epoch is excluded", []Recruit{at("a", 3, 2, 900), at("c", 2, 1, 10)}, "c"},
		{"an unrecorded timeline is excluded", []Recruit{at("a", 9, 2, 900), at("c", 2, 1, 10)}, "c"},
		{"a non-member is excluded", []Recruit{at("x", 2, 1, 900), at("c", 2, 1, 10)}, "c"},
	} {
		for _, in := range [][]Recruit{tc.in, {tc.in[len(tc.in)-1], tc.in[0]}} {
			if len(in) != len(tc.in) {
				continue
			}
			got := ""
			for _, r := range rank(s, g, in) {
				got += string(r.Node)
			}
			if got != tc.want {
				t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
			}
		}
	}
}

func TestMemberThatCannotRestartIsLastAmongEquals(t *testing.T) {
	s := newState(freeLease)
	damaged := s.Nodes["b"]
	damaged.Tags.FailoverPriority = 5
	damaged.Report.Conditions.Add(fsm.DataDamaged.With("PG_VERSION is empty"))
	s.Nodes["b"] = damaged
	for lsn, want := range map[fsm.LSN]fsm.NodeID{300: "c", 301: "b"} {
		got := rank(s, s.Groups[0], []Recruit{rec("b", lsn), rec("c", 300)})
		if len(got) != 2 || got[0].Node != want {
			t.Errorf("with b at %s: %+v, want %s first", lsn, got, want)
		}
	}
}
