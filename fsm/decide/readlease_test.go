package decide

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

func TestReadLease(t *testing.T) {
	var (
		serve   = ReadLeaseAction{}
		suspend = ReadLeaseAction{AskStandbys: true, Suspend: true}
		stop    = ReadLeaseAction{Suspend: true, Stop: true}
		revoked = fsm.Lease{Epoch: ep(1), Revoked: true, Early: true}
	)
	matched := map[string]bool{}
	for name, x := range map[string]struct {
		change func(*ReadLeaseView)
		want   ReadLeaseAction
	}{
		"ended":             {func(*ReadLeaseView) {}, suspend},
		"renewed":           {func(v *ReadLeaseView) { v.Left, v.IsSuspended = 2*time.Second, true }, serve},
		"one answer missed": {func(v *ReadLeaseView) { v.Left = time.Second }, ReadLeaseAction{AskStandbys: true}},
		"a standby":         {func(v *ReadLeaseView) { v.Sentinel.Primary = false }, serve},
		"maintenance":       {func(v *ReadLeaseView) { v.Sentinel.InMaintenance = true }, serve},
		"no standby":        {func(v *ReadLeaseView) { v.Group.Sync.Sets = nil }, serve},
		"no early failover": {func(v *ReadLeaseView) { v.Group.EarlyFailoverOff = true }, serve},
		"paused":            {func(v *ReadLeaseView) { v.Group.AutoFailoverOff = true }, suspend},
		"older standbys":    {func(v *ReadLeaseView) { v.State.Cluster.ActiveProtocol = 3 }, serve},
		"a new agent":       {func(v *ReadLeaseView) { v.Group = fsm.Group{} }, serve},
		"a new agent finds it suspended": {
			func(v *ReadLeaseView) { v.Group, v.IsSuspended = fsm.Group{}, true }, ReadLeaseAction{Suspend: true},
		},
		"the standbys have just stopped": {func(v *ReadLeaseView) { v.StandbysStoppedFor = time.Second }, suspend},
		"the standbys stay stopped": {
			func(v *ReadLeaseView) { v.StandbysStoppedFor = time.Minute },
			ReadLeaseAction{Suspend: true, ShutDown: true},
		},
		"revoked in the state":  {func(v *ReadLeaseView) { v.Group.Lease, v.Left = revoked, time.Minute }, stop},
		"revoked in the answer": {func(v *ReadLeaseView) { v.LeaderLease, v.Left = revoked, time.Minute }, stop},
		"an old leader answers": {func(v *ReadLeaseView) { v.StoppedEpoch, v.Left = ep(1), time.Minute }, stop},
		"the successor has no standby": {
			func(v *ReadLeaseView) { v.Group.Lease.Epoch, v.Group.Sync.Sets = ep(2), nil }, stop,
		},
	} {
		s := newState()
		s.Cluster.ActiveProtocol = fsm.Protocol
		v := ReadLeaseView{
			State: s, Group: s.Groups[0], Sentinel: Sentinel{Primary: true, Epoch: ep(1)},
		}
		v.Group.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, "b", "c")}
		x.change(&v)
		got := ReadLease(v)
		matched[got.Rule] = true
		require.Equal(t, x.want, got.Action, "%s: rule %s", name, got.Rule)
	}
	require.Len(t, matched, len(ReadLeaseRules), "a rule has no example")
}

func TestReadLeaseLimitsMatchTheSetting(t *testing.T) {
	for _, ttl := range []time.Duration{MinReadLeaseTTL, MaxReadLeaseTTL} {
		var s fsm.Settings
		require.NoError(t, fsm.ClusterSettings(&s).Set("tolerated_silence", (ttl-silenceMargin).String()))
	}
	for _, ttl := range []time.Duration{MinReadLeaseTTL - time.Millisecond, MaxReadLeaseTTL + time.Millisecond} {
		var s fsm.Settings
		require.Error(t, fsm.ClusterSettings(&s).Set("tolerated_silence", (ttl-silenceMargin).String()))
	}
}
