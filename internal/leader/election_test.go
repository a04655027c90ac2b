package leader

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// fakeCluster is a group with a free lease and two members.
type fakeCluster struct {
	mu         sync.Mutex
	state      *fsm.State
	eligibleAt time.Time // eligibleAt is when the only candidate becomes eligible.
	asked      int
	grantedAt  time.Time
}

func (b *fakeCluster) Term() uint64 { return 1 }

func (b *fakeCluster) State() *fsm.State { return b.state }

func (*fakeCluster) HolderInstance(fsm.Group) string { return "" }

func (*fakeCluster) HasAgentDied(fsm.NodeID) bool { return false }

func (*fakeCluster) ReadLeaseLeft(fsm.Group) (time.Duration, bool) { return 0, false }

func (*fakeCluster) LeaseSilence(fsm.GroupID) time.Duration { return 0 }

func (*fakeCluster) FormerLeaderContact() time.Time { return time.Time{} }

func (b *fakeCluster) SinceKeepalive(fsm.NodeID) (time.Duration, bool) { return 0, true }

func (b *fakeCluster) Submit(_ context.Context, c fsm.Command) (fsm.Result, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if g, ok := c.(fsm.GrantLease); ok && g.Holder == "a" && b.grantedAt.IsZero() {
		b.grantedAt = time.Now()
	}
	return fsm.Result{Reason: "refused by the fake cluster"}, nil
}

func (b *fakeCluster) Probe(context.Context, fsm.Node, fsm.Node) (decide.Probe, error) {
	return decide.Probe{}, nil
}

func (b *fakeCluster) Recruit(_ context.Context, n fsm.Node, e fsm.Epoch) (decide.Recruit, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := decide.Recruit{Node: n.ID, Instance: "i", Promise: e, Timeline: 1, LSN: 10}
	if n.ID == "a" {
		b.asked++
		r.LSN = 20
		if time.Now().Before(b.eligibleAt) {
			r.PromotionObstacle = fsm.CannotPromote.With("its watchdog is missing", false, false)
		}
	}
	return r, nil
}

// TestIneligibleCandidateIsAskedAgain checks that an election asks an ineligible member again. That member is the only
// one with all commits, and becomes eligible later.
func TestIneligibleCandidateIsAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fsm.NewState()
		s.Cluster.Settings = fsm.DefaultSettings()
		for _, id := range []fsm.NodeID{"a", "b"} {
			s.Nodes[id] = fsm.Node{
				ID: id, Name: string(id), Postgres: string(id) + ":1", Tags: fsm.Tags{NoFailover: id == "b"},
			}
		}
		s.Groups[0] = fsm.Group{
			Mode: fsm.Quorum, SystemID: "sys", LastHolder: "a", Sync: fsm.SyncState{Sets: []fsm.SyncSet{{}}},
			Grants: []fsm.Grant{{Holder: "a", Timeline: 1}},
		}
		b := &fakeCluster{state: s, eligibleAt: time.Now().Add(10 * time.Second)}
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		began := time.Now()
		New(Config{Recruiter: b, Log: slog.New(slog.DiscardHandler)}).Run(ctx, b)
		took := b.grantedAt.Sub(began)
		require.False(t, b.grantedAt.IsZero())
		require.GreaterOrEqual(t, took, 10*time.Second)
		require.LessOrEqual(t, took, 12*time.Second)
		if b.asked > 15 {
			t.Errorf("asked %d times in 10 s", b.asked)
		}
	})
}
