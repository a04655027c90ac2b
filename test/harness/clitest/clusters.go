package clitest

import (
	"errors"
	"time"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/test/harness/viewtest"
)

// WithProblems returns a cluster with many problems that the list command shows.
func WithProblems() *Fake {
	f := NewFake()
	f.EditGroup(0, func(g *fsm.Group) {
		g.Op = &fsm.Operation{
			ID: "op", Kind: "failover", To: viewtest.Coord2,
			By: fsm.Author{Kind: fsm.AuthorAccount, Name: "root", Host: "h1"},
			At: viewtest.Now.Add(-3 * time.Second),
		}
		g.Sync.Sets = []fsm.SyncSet{
			fsm.NewSyncSet(1, viewtest.Coord2),
			fsm.NewSyncSet(1, viewtest.Coord2, viewtest.Coord3),
		}
	})
	f.EditGroup(1, func(g *fsm.Group) {
		g.AutoFailoverOff = true
		g.Sync.Sets = []fsm.SyncSet{{}}
	})
	f.EditNode(viewtest.Work2, func(n *fsm.Node) {
		n.Report.Conditions, n.Report.PendingRestart = fsm.Conditions{{Code: fsm.WeakFence}}, true
	})
	f.EditNode(viewtest.Work1, func(n *fsm.Node) { n.Report = fsm.Report{State: "creating replica"} })
	f.Leader.SinceKeepalive[viewtest.Coord3] = 12 * time.Second
	f.Leader.Metadata.Synced, f.Leader.Metadata.Error = false, "group 1: connection refused"
	return f
}

// Eventful returns a cluster that has many problems, a running clone, a history with a failover and a scheduled
// switchover, and wrong Citus metadata.
func Eventful() *Fake {
	f, at := WithProblems(), viewtest.Now.Add(-time.Hour)
	f.EditNode(viewtest.Work1, func(n *fsm.Node) {
		n.Report.Copied, n.Report.ToCopy, n.Report.Rate, n.Report.TimeLeft = 37<<30, 100<<30, 215<<20, 5*time.Minute
	})
	f.Leader.State.History[1] = append(f.Leader.State.History[1],
		fsm.HistoryEntry{
			Index: 12, At: at, Epoch: viewtest.Epoch,
			Kind: fsm.EventOpened, Node: viewtest.Work2, Timeline: 2, Cause: fsm.CauseFirstCommit,
			Timing: &fsm.Timing{Steps: []fsm.TimedEvent{
				{Kind: fsm.EventLastKeepalive},
				{Kind: fsm.EventGranted, MS: 1065},
				{Kind: fsm.EventOpened, MS: 1840},
			}},
		},
		fsm.HistoryEntry{
			Index: 13, At: at,
			Kind: fsm.EventOperationPlanned, Operation: fsm.Switchover, By: fsm.UserAuthor("anna"),
			Time: time.Date(2026, 3, 2, 2, 0, 0, 0, time.UTC),
		})
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		row := citus.NodeRow{NodeID: 2, Group: 1, Role: "primary", Addr: "10.0.0.4:5432", Active: true}
		return []citusops.Answer{{Status: &citus.DatabaseStatus{
			Database: "app", Wanted: []citus.WantedRow{{Group: 1, Role: "primary", Addr: "10.0.0.5:5432"}},
			Nodes: []citus.NodeStatus{
				{Rows: []citus.NodeRow{row}},
				{Group: 1, Addr: "10.0.0.5:5432", Error: plan.ReadFailed.With(errors.New("connection refused"))},
			},
			Differences: []plan.Finding{plan.AddressWrong.With(2, 1, plan.Addr{Host: "10.0.0.4", Port: 5432},
				coded.AsExpected(plan.Addr{Host: "10.0.0.5", Port: 5432}))},
		}}}, nil
	}
	return f
}

// BackedUp returns a cluster with a backup tool. Group 0 has backups, and group 1 has none yet.
func BackedUp() *Fake {
	f := NewFake()
	f.Leader.State.Cluster.Settings.Backups.Tool = fsm.PgBackRest
	at := viewtest.Now.Add(-34 * time.Hour)
	f.EditGroup(0, func(g *fsm.Group) {
		g.Archived = fsm.Archived{Timeline: 2, LSN: 0x3000000, To: viewtest.Now.Add(-time.Minute)}
		g.Backups.Catalog = []fsm.Backup{
			{
				Label: "20260228-020000F", Full: true, Began: at, Ended: at.Add(10 * time.Minute), Size: 3 << 30,
				StoredSize: 900 << 20,
			},
			{
				Label: "20260228-020000F_20260301-020000I", Began: at.AddDate(0, 0, 1),
				Ended: at.AddDate(0, 0, 1).Add(time.Minute), Size: 3 << 30, StoredSize: 1234567,
			},
			{Label: "20260301-030000F", Full: true, Began: at, Ended: at.Add(25 * time.Hour), Failed: "a page is torn"},
		}
	})
	f.EditGroup(1, func(g *fsm.Group) {
		g.Backups.Last = &fsm.BackupResult{
			Ended: viewtest.Now.Add(-time.Hour), Ending: fsm.EndingOf(fsm.Quote("no space left on device")),
		}
		g.Backups.Run = &fsm.BackupRun{
			ID: "k", Node: viewtest.Work2, By: fsm.Author{Kind: fsm.AuthorMatriarch},
			At: viewtest.Now.Add(-time.Minute),
		}
	})
	return f
}

// CDCSlot is a permanent logical slot.
var CDCSlot = fsm.Slot{Name: "cdc", Type: fsm.Logical, Database: "app", Plugin: "pgoutput", Created: true}

// FakeWithSlot returns a cluster whose group 1 has a permanent slot, and whose primary reports the given slots.
func FakeWithSlot(slot fsm.Slot, reported ...decide.ObservedSlot) *Fake {
	f := NewFake()
	f.EditGroup(1, func(g *fsm.Group) { g.Slots = []fsm.Slot{slot} })
	f.Nodes[f.Leader.State.Groups[1].Lease.Holder].Self.Slots = reported
	f.OnCitus = func(fsm.NodeID, string, citusops.Request) ([]citusops.Answer, error) {
		return []citusops.Answer{{Database: "app"}}, nil
	}
	return f
}
