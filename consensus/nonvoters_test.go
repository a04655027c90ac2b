package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"matriarch/fsm"
)

func TestAffectedNonVotersGetChangesImmediately(t *testing.T) {
	for _, c := range []struct {
		name              string
		nodes             int
		cmd               fsm.Command
		member, otherNode time.Duration
	}{
		{"a small cluster", 49, fsm.Release{Group: 1}, 0, 0},
		{"a worker of a large cluster", 50, fsm.Release{Group: 1}, 0, time.Second},
		{"the coordinator of a large cluster", 50, fsm.Release{}, 0, 0},
		{"the settings of a large cluster", 50, fsm.SettingsPut{}, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &fsm.State{Index: 11, Nodes: map[fsm.NodeID]fsm.Node{}}
			for i := range c.nodes {
				id := fsm.NodeID(fmt.Sprint(i))
				s.Nodes[id] = fsm.Node{ID: id, Group: fsm.GroupID(i)}
			}
			n := &network{contacts: newContacts(), ctx: t.Context(), idleInterval: time.Second}
			n.voters.Store(&map[raft.ServerID]struct{}{})
			send := func(id raft.ServerID, prev uint64) {
				req := &raft.AppendEntriesRequest{
					Term: 1, PrevLogEntry: prev, LeaderCommitIndex: prev,
					Entries: []*raft.Log{{}},
				}
				n.throttle(id, req)
				n.contacts.recordAnswer(id, req, &raft.AppendEntriesResponse{Term: 1, Success: true})
			}
			began := time.Now()
			for id, want := range map[raft.ServerID]time.Duration{"1": c.member, "2": c.otherNode} {
				go func() {
					send(id, 9)
					send(id, 10) // carries the entry
					send(id, 11) // carries the entry's commit index
					if took := time.Since(began); took != want {
						t.Errorf("%s: node %s knows after %s, want %s", c.name, id, took, want)
					}
				}()
			}
			synctest.Wait()
			n.announce(s, []fsm.GroupID{groupOfCommand(encode(c.cmd))})
			time.Sleep(time.Minute)
		})
	}
}
