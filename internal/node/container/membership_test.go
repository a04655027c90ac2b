package container

import (
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/node/container/discovery"
	"matriarch/internal/view"
)

// newStatus returns the Raft leader's status of the voters a to e and the non-voter f. Node e is down.
func newStatus() view.Status {
	status := view.Status{State: fsm.NewState(), SinceKeepalive: map[fsm.NodeID]time.Duration{}}
	status.Raft.Leads, status.Raft.Suffrage = true, map[fsm.NodeID]fsm.Suffrage{}
	for _, id := range []fsm.NodeID{"a", "b", "c", "d", "e", "f"} {
		status.State.Nodes[id] = fsm.Node{
			ID: id, Name: string(id), Peer: string(id) + ":7400", Postgres: string(id) + ":5432",
			Report: fsm.Report{State: fsm.StateStreaming},
		}
		status.Raft.Suffrage[id], status.SinceKeepalive[id] = "voter", 0
	}
	status.Raft.Suffrage["f"], status.SinceKeepalive["e"] = "nonvoter", time.Minute
	return status
}

func TestFindFormerNodeID(t *testing.T) {
	status := newStatus()
	status.State.Cluster.Settings.TTL, status.State.Cluster.Settings.Databases = 20*time.Second, []string{"app"}
	status.SinceKeepalive["b"] = 10 * time.Second
	delete(status.SinceKeepalive, "c") // The Raft leader is new, and has no keepalive from c yet.
	for member, want := range map[discovery.Member]string{
		{Name: "new", Host: "new"}:       "",
		{Name: "e", Host: "e"}:           "e",
		{Name: "a", Host: "a"}:           "wait",
		{Name: "b", Host: "b"}:           "wait",
		{Name: "c", Host: "c"}:           "wait",
		{Name: "e", Host: "e.other"}:     "refused",
		{Name: "e", Host: "e", Group: 1}: "refused",
	} {
		got, err := findFormerNodeID(status, discovery.InvitationRequest{Member: member, Database: "app"})
		if isRefusal(err) {
			got = "refused"
		} else if err != nil {
			got = "wait"
		}
		if string(got) != want {
			t.Errorf("%+v: got %q (%v), want %q", member, got, err, want)
		}
	}
}

func TestOnlyTheFirstContainerOfAGroupRestores(t *testing.T) {
	env := Environment{Hosts: []string{"a", "b", "c"}, Host: "b", Group: 1}
	sameGroup := discovery.Answer{Group: 1}
	for _, tc := range []struct {
		earlier discovery.Answer
		want    bool
	}{{discovery.Answer{}, true}, {sameGroup, false}, {discovery.Answer{Err: errNoLeader}, false}} {
		if got := newInvitationRequest(env, []discovery.Answer{tc.earlier, sameGroup}).IsFirstOfGroup; got != tc.want {
			t.Errorf("after %+v: got %t", tc.earlier, got)
		}
	}
}
