package pgadapter

import (
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

// TestBarrierTerminatesSilentSender suspends the walreceiver of a standby that only an older synchronous set names.
func TestBarrierTerminatesSilentSender(t *testing.T) {
	p, e := pgtest.Primary(t), pgtest.Epoch(1)
	needed, silent := pgtest.Clone(t, p, e), pgtest.Clone(t, p, e)
	conf := decide.Conf{Epoch: e, Sync: fsm.NewSyncSet(1, needed.ID)}
	topology := agent.Topology{
		Members: []fsm.Node{needed.Member(), silent.Member()},
		Group:   fsm.Group{Epoch: e, Sync: fsm.SyncState{Sets: []fsm.SyncSet{fsm.NewSyncSet(1, silent.ID), conf.Sync}}},
	}
	p.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, SyncNames: syncNames(topology, conf)})
	neededSender, isConnected := findSender(needed.Member(), e, p.Observe())
	require.True(t, isConnected)
	receivers, err := silent.Host.Postmaster.FindChildren("walreceiver")
	p.Must(err)
	p.Must(syscall.Kill(receivers[0], syscall.SIGSTOP))
	defer syscall.Kill(receivers[0], syscall.SIGCONT)

	promoter := Promoter{pg: p.Instance}
	p.Must(promoter.PassSyncBarrier(p.Ctx(), topology, conf))
	require.True(t, slices.ContainsFunc(p.Observe().Senders,
		func(s pgmanager.Sender) bool { return s.PID == neededSender.PID }), "the needed walsender was terminated")
	serverLog, err := os.ReadFile(p.Host.ServerLogFile)
	p.Must(err)
	require.Contains(t, string(serverLog), "due to administrator command", "the walsender ran into its timeout")
}

// TestListSilentSenders checks which walsenders the barrier may terminate.
func TestListSilentSenders(t *testing.T) {
	for name, tc := range map[string]struct {
		standby fsm.NodeID
		state   string
		replies int
		want    []int
	}{
		"an unneeded standby without a reply": {third, "streaming", 0, []int{1}},
		"an unneeded standby with one reply":  {third, "streaming", 1, []int{1}},
		"an unneeded standby that replies":    {third, "streaming", 2, nil},
		"a needed standby":                    {other, "streaming", 0, nil},
		"a needed standby that never streams": {other, "startup", 0, []int{1}},
	} {
		s := sender(tc.standby, epoch(2))
		s.PID, s.State = 1, tc.state
		o := pgmanager.Observation{Senders: []pgmanager.Sender{s, {PID: 2, AppName: "pg_receivewal"}}}
		got := listSilentSenders(testTopology(), []fsm.NodeID{other}, o,
			map[int]time.Time{1: {}}, map[int]int{1: tc.replies})
		require.Equal(t, tc.want, got, name)
	}
}

// TestHaveSendersReloaded checks that a walsender counts as reloaded only after two new replies. A walsender that
// started after the reload already has the new setting.
func TestHaveSendersReloaded(t *testing.T) {
	at := func(s int) time.Time { return time.Unix(int64(s), 0) }
	old, replies := map[int]time.Time{1: at(0), 2: at(0)}, map[int]int{}
	for i, step := range []struct {
		now  []pgmanager.Sender
		want bool
	}{
		{[]pgmanager.Sender{{PID: 1, ReplyTime: at(0)}, {PID: 2, ReplyTime: at(0)}}, false},
		{[]pgmanager.Sender{{PID: 1, ReplyTime: at(1)}, {PID: 2, ReplyTime: at(1)}}, false},
		{[]pgmanager.Sender{{PID: 1, ReplyTime: at(2)}, {PID: 2, ReplyTime: at(1)}}, false},
		{[]pgmanager.Sender{{PID: 1, ReplyTime: at(2)}, {PID: 3, ReplyTime: at(1)}}, true}, // 2 exited, 3 is new
		{[]pgmanager.Sender{{PID: 1, ReplyTime: at(2)}, {PID: 2, ReplyTime: at(3)}}, true},
	} {
		if got := haveSendersReloaded(step.now, old, replies); got != step.want {
			t.Errorf("step %d: %v", i, got)
		}
	}
}

// TestMayReleaseCommits checks which walsenders the barrier waits for: those of the members in a current synchronous
// set, and those that PostgreSQL itself counts as synchronous.
func TestMayReleaseCommits(t *testing.T) {
	g := testTopology().Group
	g.Sync.Sets = []fsm.SyncSet{fsm.NewSyncSet(1, other), fsm.NewSyncSet(1, third)}
	async := func(s pgmanager.Sender) pgmanager.Sender { s.SyncState = "async"; return s }
	catching := async(sender(other, epoch(2)))
	catching.State, catching.SlotName = "catchup", ""
	for name, tc := range map[string]struct {
		s    pgmanager.Sender
		want bool
	}{
		"a member of the old set":              {async(sender(other, epoch(2))), true},
		"a member of the new set":              {async(sender(third, epoch(2))), true},
		"a member in catchup, without a slot":  {catching, true},
		"a member under an older epoch's name": {async(sender(other, epoch(1))), false},
		"a member in no set":                   {async(sender(self, epoch(2))), false},
		"a backup": {
			pgmanager.Sender{AppName: "pg_basebackup", State: "backup", SyncState: "async"}, false,
		},
		"pg_receivewal": {
			pgmanager.Sender{AppName: "pg_receivewal", State: "streaming", SyncState: "async"}, false,
		},
		"a subscriber": {
			pgmanager.Sender{AppName: "sub", State: "streaming", SyncState: "async"}, false,
		},
		"a standby of an adopted server": {
			pgmanager.Sender{AppName: "walreceiver", State: "streaming", SyncState: "sync"}, true,
		},
	} {
		topology := testTopology()
		topology.Group = g
		if got := mayReleaseCommits(topology, tc.s); got != tc.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
