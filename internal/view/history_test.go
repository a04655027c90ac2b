package view_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestEventText(t *testing.T) {
	s, node, at := viewtest.Healthy().State, viewtest.Work1, time.Date(2026, 3, 2, 2, 0, 0, 0, time.UTC)
	quorum := fsm.Replication{Mode: fsm.Quorum, SyncCount: 1}
	ended := func(cause fsm.Cause) fsm.Event {
		end := fsm.Ending{
			Outcome: fsm.Failed, Cause: cause, Primary: "db1", InPhase: fsm.Check, Reason: fsm.Quote("why"),
		}
		return fsm.Event{Kind: fsm.EventOperationEnded, Operation: fsm.Switchover, Ending: end}
	}
	for want, e := range map[string]fsm.Event{
		"replication is on, synchronous_node_count 2, strict, maximum_lag_on_syncnode 9; " +
			"it was quorum, synchronous_node_count 1": {
			Kind: fsm.EventReplication, Before: quorum,
			After: fsm.Replication{Mode: fsm.On, SyncCount: 2, Strict: true, SyncLag: 9},
		},
		"replication is asynchronous; it was quorum, synchronous_node_count 1, requested by ann": {
			Kind: fsm.EventReplication, Before: quorum, After: fsm.Replication{Mode: fsm.Off},
			By: fsm.UserAuthor("ann"),
		},
		"automatic failover was turned off, requested by ann": {Kind: fsm.EventFailoverOff, By: fsm.UserAuthor("ann")},
		"automatic failover was turned on, requested by eve":  {Kind: fsm.EventFailoverOn, By: fsm.UserAuthor("eve")},
		"removal of an unknown node":                          {Kind: fsm.EventRequest, Audit: fsm.AuditNodeRemoval},
		"removal of a {node} in a value, requested by ann": {
			Kind: fsm.EventRequest, Audit: fsm.AuditNodeRemoval, Subject: "a {node} in a value",
			By: fsm.UserAuthor("ann"),
		},
		"failover to work1-1 requested by ann, who accepted data loss": {
			Kind: fsm.EventOperationBegun, Operation: fsm.Failover, Node: node, By: fsm.UserAuthor("ann"),
			Cause: fsm.CauseLossAccepted,
		},
		"restart of work1-1": {Kind: fsm.EventRequest, Audit: fsm.AuditRestart, Node: node},
		"switchover to work1-1 planned for 2026-03-02T02:00:00Z by ann": {
			Kind: fsm.EventOperationPlanned, Operation: fsm.Switchover, Node: node, Time: at, By: fsm.UserAuthor("ann"),
		},
		"restart requested by ann": {
			Kind: fsm.EventOperationBegun, Operation: fsm.Restart, Node: node, By: fsm.UserAuthor("ann"),
		},
		"switchover aborted: db1 became primary instead":                ended(fsm.CauseOtherPrimary),
		"switchover aborted: db1 lost the lease during the checks: why": ended(fsm.CauseLeaseReleased),
		"switchover aborted: the lease was revoked: why":                ended(fsm.CauseLeaseRevoked),
		"user ben has the role viewer until 2026-03-02T02:00:00Z": {
			Kind: fsm.EventUserSet, Subject: "ben", Role: fsm.Viewer, Time: at,
		},
		"slot x (physical) is permanent": {
			Kind: fsm.EventSlotAdded, Slot: &fsm.Slot{Name: "x", Type: fsm.Physical},
		},
		"backup done, requested by ann": {
			Kind: fsm.EventBackupEnded, By: fsm.UserAuthor("ann"), Ending: fsm.EndingOf(fsm.Reason{}),
		},
		"backup failed: why": {Kind: fsm.EventBackupEnded, Ending: fsm.EndingOf(fsm.Quote("why"))},
		"restored to 2026-03-02 02:00:00 UTC": {
			Kind: fsm.EventRestoreEnded, Time: at, Ending: fsm.EndingOf(fsm.Reason{}),
		},
		"restored to 2026-03-02 02:00:00.25 UTC": {
			Kind: fsm.EventRestoreEnded, Time: at.Add(250 * time.Millisecond), Ending: fsm.EndingOf(fsm.Reason{}),
		},
		"why: the restore was aborted, and the data is unchanged": {
			Kind: fsm.EventRestoreEnded, Ending: fsm.EndingOf(fsm.Quote("why")), Cause: fsm.CauseDataUnchanged,
		},
	} {
		if got := view.EventText(s, 1, e, nil); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestGrantNamesTheElectedNodeOnce(t *testing.T) {
	why := fsm.ReasonElected.With("work1-1", 0x3000000, 2, fsm.ReasonBestRecruit.With(), 2, 1, 1)
	e := fsm.Event{Kind: fsm.EventGranted, Node: viewtest.Work1, Reason: why}
	if got := view.EventText(viewtest.State(), 1, e, time.UTC); strings.Count(got, "work1-1 was elected") != 1 {
		t.Error(got)
	}
}

func TestRestoreIsNoRequestedFailover(t *testing.T) {
	s := viewtest.State()
	begun := fsm.Event{
		Kind: fsm.EventOperationBegun, Operation: fsm.Failover, Node: viewtest.Work1, By: fsm.UserAuthor("ann"),
	}
	past := []fsm.HistoryEntry{
		{Index: 5, Kind: fsm.EventRestoreEnded}, {Index: 5, Event: begun}, {Index: 6, Event: begun},
	}
	s.History = map[fsm.GroupID][]fsm.HistoryEntry{1: past}
	require.Equal(t, "work1-1 is to become primary with the restored data", view.EntryText(s, 1, past[1], nil))
	require.Equal(t, "failover to work1-1 requested by ann", view.EntryText(s, 1, past[2], nil))
}
