package routing

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/env"
	"matriarch/internal/proxy"
	"matriarch/pgmanager"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func TestCanCommit(t *testing.T) {
	type facts struct {
		fsm.Group
		pgmanager.Observation
		fault fsm.ConditionCode
	}
	for name, tc := range map[string]struct {
		change func(*facts)
		want   bool
	}{
		"healthy":           {func(*facts) {}, true},
		"needs no standby":  {func(f *facts) { f.Senders, f.Sync.Sets = nil, []fsm.SyncSet{{}} }, true},
		"disk almost full":  {func(f *facts) { f.fault = fsm.FaultDiskFull.Code() }, true},
		"disk hangs":        {func(f *facts) { f.fault = fsm.FaultDiskHangs.Code() }, false},
		"only a subscriber": {func(f *facts) { f.Senders[0].SyncState = "async" }, false},
		"revoked":           {func(f *facts) { f.Lease.Revoked = true }, false},
		"another epoch":     {func(f *facts) { f.Lease.Epoch.N++ }, false},
		"demoted":           {func(f *facts) { f.InRecovery = true }, false},
		"busy":              {func(f *facts) { f.Reachable, f.HasStarted = false, true }, true},
		"stopped":           {func(f *facts) { f.Reachable = false }, false},
	} {
		f := facts{Group: newCitusState().Groups[0]}
		f.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "c2", "c3")}
		f.Observation = pgmanager.Observation{Reachable: true, Senders: []pgmanager.Sender{{SyncState: "quorum"}}}
		tc.change(&f)
		if got := canCommit(f.Group, currentEpoch, f.fault, f.Observation); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestSuspendedPrimaryIsNotConfirmed(t *testing.T) {
	e := &env.Env{Router: rpc.NewRouter("c1", transport.NewRPCServer(nil), nil)}
	HandleCalls(e, &pgmanager.Instance{}, nil, nil, func() bool { return true }, nil)
	isConfirmed, err := proxy.CanCommit.Send(t.Context(), e.Router, fsm.Node{ID: "c1"}, currentEpoch)
	require.NoError(t, err)
	require.False(t, isConfirmed)
}
