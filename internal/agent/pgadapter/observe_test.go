package pgadapter

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

const (
	self  fsm.NodeID = "aaaaaaaa-0000-4000-8000-000000000001"
	other fsm.NodeID = "bbbbbbbb-0000-4000-8000-000000000002"
	third fsm.NodeID = "cccccccc-0000-4000-8000-000000000003"
)

func epoch(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

func testTopology() agent.Topology {
	return agent.Topology{
		Self: self, Group: fsm.Group{Epoch: epoch(2), Grants: []fsm.Grant{{}, {Epoch: epoch(1)}, {Epoch: epoch(2)}}},
		Members: []fsm.Node{
			{ID: self, Name: "db1", Postgres: "10.0.0.1:5432"},
			{ID: other, Name: "db2", Postgres: "10.0.0.2:5432"},
			{ID: third, Name: "db3", Postgres: "10.0.0.3:5432"},
		},
	}
}

func member(id fsm.NodeID) fsm.Node { return testTopology().ResolveNode(id) }

func sender(id fsm.NodeID, e fsm.Epoch) pgmanager.Sender {
	return pgmanager.Sender{
		AppName: pgformat.AppName(member(id), e), SlotName: pgformat.SlotName(member(id)),
		State: "streaming", FlushLSN: 90,
	}
}

// TestMemberSenders checks that a member counts as streaming only if it uses its application name for this epoch, and
// its own slot.
func TestMemberSenders(t *testing.T) {
	wrongSlot := sender(third, epoch(2))
	wrongSlot.SlotName = pgformat.SlotName(member(other))
	catching := sender(third, epoch(2))
	catching.State = "catchup"
	for name, tc := range map[string]struct {
		senders []pgmanager.Sender
		want    []bool // whether the members other and third stream
	}{
		"both":          {[]pgmanager.Sender{sender(other, epoch(2)), sender(third, epoch(2))}, []bool{true, true}},
		"older epoch":   {[]pgmanager.Sender{sender(other, epoch(1)), sender(third, epoch(2))}, []bool{false, true}},
		"foreign slot":  {[]pgmanager.Sender{sender(other, epoch(2)), wrongSlot}, []bool{true, false}},
		"catching up":   {[]pgmanager.Sender{catching}, []bool{false, false}},
		"no walsenders": {nil, []bool{false, false}},
	} {
		got := memberSenders(testTopology(), pgmanager.Observation{Senders: tc.senders, CurrentLSN: 100})
		require.Len(t, got, 2, name)
		require.Equal(t, tc.want[0], got[0].Streaming, "%s: %+v", name, tc.want)
		require.Equal(t, tc.want[1], got[1].Streaming, name)
		if got[1].Streaming && got[1].Lag != 10 {
			t.Errorf("%s: lag %d, want 10", name, got[1].Lag)
		}
	}
}

func TestRestoredPreparedTransactionsAreReportedUntilFinished(t *testing.T) {
	ended := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	before, after := ended.Add(-time.Minute), ended.Add(time.Minute)
	restored := []fsm.PastRestore{{From: ended, Fork: &fsm.Fork{Prepared: 20}}}
	for name, tc := range map[string]struct {
		restores []fsm.PastRestore
		oldest   *time.Time
		want     fsm.Condition
	}{
		"still prepared":         {restored, &before, fsm.PreparedRestored.With(20)},
		"all finished":           {restored, nil, fsm.Condition{}},
		"prepared after restore": {restored, &after, fsm.Condition{}},
		"none restored":          {[]fsm.PastRestore{{From: ended, Fork: &fsm.Fork{}}}, &before, fsm.Condition{}},
		"no restore":             {nil, &before, fsm.Condition{}},
	} {
		o := pgmanager.Observation{OldestPrepared: tc.oldest}
		if got := checkRestoredPrepared(fsm.Group{PastRestores: tc.restores}, o); got != tc.want {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestListSenderPIDs(t *testing.T) {
	catchingUp := sender(other, epoch(2))
	catchingUp.PID, catchingUp.State = 1, "catchup"
	o := pgmanager.Observation{Senders: []pgmanager.Sender{
		catchingUp, {PID: 2, SlotName: "cdc"}, {PID: 3, AppName: pgformat.AppName(member(third), epoch(2))},
	}}
	members, consumers := listSenderPIDs(testTopology(), o)
	require.Equal(t, map[fsm.NodeID]int{other: 1}, members)
	require.Equal(t, []int{2, 3}, consumers)
}

// TestLocalReportsAFailedRewind checks the fact on which the setting rewind_failure=stop depends.
func TestLocalReportsAFailedRewind(t *testing.T) {
	for kind, want := range map[string]bool{"rewind": true, "clone": false} {
		n := pgtest.NewFakeNode(t)
		n.Must(n.State.MarkUnfinished(kind))
		observer := Observer{pg: n.Instance}
		local, err := observer.Local()
		require.NoError(t, err, "after an unfinished %s", kind)
		require.Equal(t, want, local.RewindFailed, "after an unfinished %s: %+v", kind, local)
	}
}

func TestArchiveIsUsedUntilTheUpstreamSendsAMessage(t *testing.T) {
	for _, hasMessage := range []bool{false, true} {
		o := pgmanager.Observation{Receiver: &pgmanager.Receiver{Status: "streaming", HasMessage: hasMessage}}
		if got := isStillFetching(o, decide.Conf{FetchFromArchive: true}); got == hasMessage {
			t.Errorf("with a message %t: got %t", hasMessage, got)
		}
		if isStillFetching(o, decide.Conf{}) {
			t.Error("a standby that does not use the archive needs no message")
		}
		o.Receiver.LastMsgAge = time.Minute
		if isStillFetching(o, decide.Conf{FetchFromArchive: true}) {
			t.Error("the standby of an idle primary must count as streaming without a message")
		}
	}
}

// TestMissingVolumeCountsAsDamage checks that the node waits for an operator, and does not resume a clone either.
func TestMissingVolumeCountsAsDamage(t *testing.T) {
	h := pgtest.NewFakeNode(t)
	h.Must(h.Data.RecordVolume())
	h.Must(h.State.MarkUnfinished("clone"))
	h.Must(os.Rename(h.Path("big"), h.Path("unmounted")))
	observer := Observer{pg: h.Instance}
	local, err := observer.Local()
	require.NoError(t, err)
	require.Contains(t, local.Damage, "volume may not be mounted")
	require.True(t, local.HasData)
	require.Empty(t, local.Unfinished)
}
