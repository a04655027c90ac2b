package leader

import (
	"context"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// silentPrimaries is a cluster in which only the standbys send keepalives. The primary of group g has been silent for g
// seconds. No probe is answered.
type silentPrimaries struct {
	fakeCluster
	probed chan fsm.GroupID
}

func (*silentPrimaries) HolderInstance(fsm.Group) string { return "" }

func (*silentPrimaries) HasAgentDied(fsm.NodeID) bool { return false }

func (*silentPrimaries) ReadLeaseLeft(fsm.Group) (time.Duration, bool) { return 0, false }

func (*silentPrimaries) LeaseSilence(fsm.GroupID) time.Duration { return 0 }

func (*silentPrimaries) FormerLeaderContact() time.Time { return time.Time{} }

func (l *silentPrimaries) SinceKeepalive(n fsm.NodeID) (time.Duration, bool) {
	g, _ := strconv.Atoi(string(n))
	return time.Duration(g) * time.Second, true
}

func (l *silentPrimaries) Probe(ctx context.Context, standby, _ fsm.Node) (decide.Probe, error) {
	l.probed <- standby.Group
	<-ctx.Done()
	return decide.Probe{}, ctx.Err()
}

func TestLongestSilenceIsProbedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups = 200
		s := fsm.NewState()
		s.Cluster.Settings = fsm.DefaultSettings()
		for g := range fsm.GroupID(groups) {
			primary := fsm.NodeID(strconv.Itoa(int(g)))
			for _, id := range []fsm.NodeID{primary, primary + "b"} {
				s.Nodes[id] = fsm.Node{ID: id, Group: g, Postgres: "host:1"}
			}
			s.Groups[g] = fsm.Group{
				ID: g, Mode: fsm.Quorum, SystemID: "sys", Epoch: epoch(1),
				Lease: fsm.Lease{Holder: primary, Epoch: epoch(1)},
				Sync:  fsm.SyncState{Confirmed: epoch(1), Sets: []fsm.SyncSet{fsm.NewSyncSet(1, primary+"b")}},
			}
		}
		l := &silentPrimaries{fakeCluster{state: s}, make(chan fsm.GroupID, groups)}
		ctx, cancel := context.WithTimeout(t.Context(), probeTimeout/2)
		defer cancel()
		New(Config{Recruiter: l, Log: slog.New(slog.DiscardHandler)}).Run(ctx, l)
		close(l.probed)
		if len(l.probed) != maxProbedGroups {
			t.Fatalf("%d concurrent probes", len(l.probed))
		}
		for g := range l.probed {
			if g < groups-maxProbedGroups {
				t.Errorf("group %d was probed before a group with a longer silence", g)
			}
		}
	})
}
