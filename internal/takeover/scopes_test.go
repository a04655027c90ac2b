package takeover

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
)

type values = map[string]string

// share returns a state with the scopes for hosts whose first member in each group is its primary.
func share(hosts Surveys) *fsm.State {
	s := fsm.NewState()
	all := scopes{}
	var groups []fsm.GroupID
	for _, host := range hosts {
		s.Nodes[host.Node.ID] = host.Node
		if !slices.Contains(groups, host.Node.Group) {
			groups = append(groups, host.Node.Group)
			shareInGroup(all, hosts.InGroup(host.Node.Group), host)
		}
	}
	shareBetweenGroups(all, groups, true)
	s.Cluster.Parameters = fsm.ClusterParameters{Revision: 1, Scopes: all}
	return s
}

func newHost(name string, group int, p fsm.Parameters) Survey {
	return Survey{Node: fsm.Node{ID: fsm.NodeID(name), Group: fsm.GroupID(group)}, Parameters: p}
}

func TestSharedParametersAreStoredOnce(t *testing.T) {
	hba, ident := []string{"host all all all md5"}, []string{"staff alice postgres"}
	host := func(name string, group int, v values) Survey {
		v["same"], v["archive_command"] = "1", fmt.Sprint("push ", group)
		return newHost(name, group, fsm.Parameters{Values: v, HBA: hba, Ident: ident})
	}
	s := share(Surveys{
		host("a", 0, values{"cron": "1", "memory": "1"}), host("b", 0, values{"cron": "1", "memory": "2"}),
		host("c", 1, values{"worker": "1", "memory": "3"}), host("d", 2, values{"worker": "1", "memory": "3"}),
	})
	if diff := cmp.Diff(scopes{
		"cluster": {Values: values{"same": "1", "memory": "1"}, HBA: hba, Ident: ident},
		"workers": {Values: values{"worker": "1", "memory": "3"}},
		"group/0": {Values: values{"cron": "1", "archive_command": "push 0"}},
		"group/1": {Values: values{"archive_command": "push 1"}},
		"group/2": {Values: values{"archive_command": "push 2"}},
		"node/b":  {Values: values{"memory": "2"}},
	}, s.Cluster.Parameters.Scopes); diff != "" {
		t.Error(diff)
	}
}

func TestSharingKeepsEffectiveParameters(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	pickLines := func(choices int) []string { return []string{"a b c", "d e f"}[:random.IntN(choices)] }
	for range 2000 {
		var hosts Surveys
		for group := range 1 + random.IntN(3) {
			hba := append([]string{"local all all peer"}, pickLines(2)...)
			for member := range 1 + random.IntN(2) {
				p := fsm.Parameters{Values: values{}, HBA: hba, Ident: pickLines(3)}
				for _, name := range []string{"x", "y", "archive_command"} {
					if value := random.IntN(4); value > 0 {
						p.Values[name] = []string{"", "1", "1"}[value-1]
					}
				}
				hosts = append(hosts, newHost(fmt.Sprint(group, member), group, p))
			}
		}
		s := share(hosts)
		for _, host := range hosts {
			if got := s.ParametersOf(host.Node.ID, 1); !got.Equal(host.Parameters) {
				t.Fatalf("%s has %+v, want %+v", host.Node.ID, got, host.Parameters)
			}
		}
		s.Nodes["new"] = fsm.Node{ID: "new", Group: 9}
		got := s.ParametersOf("new", 1)
		if len(got.HBA) == 0 || slices.Contains(slices.Collect(maps.Keys(got.Values)), "archive_command") {
			t.Fatalf("a new group gets %+v", got)
		}
	}
}
