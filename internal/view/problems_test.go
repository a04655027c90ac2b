package view_test

import (
	"errors"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/docs/runbooks"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/leader"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

type edit = func(*view.Status)

func editGroup1(f func(*fsm.Group)) edit {
	return func(st *view.Status) { viewtest.ChangeGroup(st, 1, f) }
}

func editReport(id fsm.NodeID, f func(*fsm.Report)) edit {
	return func(st *view.Status) { viewtest.ChangeNode(st, id, func(n *fsm.Node) { f(&n.Report) }) }
}

func editStandby(f func(*fsm.Report)) edit { return editReport(viewtest.Work1, f) }
func editPrimary(f func(*fsm.Report)) edit { return editReport(viewtest.Work2, f) }
func startFrom(f func() view.Status) edit  { return func(st *view.Status) { *st = f() } }
func silenceNode(id fsm.NodeID) edit {
	return func(st *view.Status) { st.SinceKeepalive[id] = 4 * time.Second }
}
func ago(d time.Duration) time.Time { return viewtest.Now.Add(-d) }

func backedUp(age time.Duration) edit {
	return func(st *view.Status) {
		st.State.Cluster.Settings.Backups.Tool = fsm.PgBackRest
		for id := range st.State.Groups {
			viewtest.ChangeGroup(st, id, func(g *fsm.Group) { g.Backups.Catalog = []fsm.Backup{{Ended: ago(age)}} })
		}
	}
}

func addArchiveGap(g *fsm.Group) { g.Backups.Gaps = []fsm.WALGap{{First: "07", Segments: 1, End: 8}} }

func failRestorePoint(st *view.Status) { st.RestorePointError = "timeout" }

func lastRestorePoint(age time.Duration) edit {
	return func(st *view.Status) {
		st.State.ScheduledPoints = []fsm.RestorePointRun{{From: ago(time.Hour), To: ago(age), Every: time.Minute}}
	}
}

func changedPrimary(times int, isRequested bool) edit {
	return func(st *view.Status) {
		for i := range times {
			age := time.Duration(times-i) * time.Minute
			if isRequested {
				viewtest.AppendEvent(st, 1, age, fsm.Event{
					Kind: fsm.EventOperationBegun, Operation: fsm.Switchover, By: fsm.UserAuthor("anna"),
				})
			}
			viewtest.AppendEvent(st, 1, age, fsm.Event{
				Kind: fsm.EventReleased, Node: viewtest.Work1, Reason: fsm.Quote("released"),
			})
			viewtest.AppendEvent(st, 1, age, fsm.Event{Kind: fsm.EventOpened, Node: viewtest.Work2})
		}
	}
}

func inZone(zone string, ids ...fsm.NodeID) edit {
	return func(st *view.Status) {
		for _, id := range ids {
			viewtest.ChangeNode(st, id, func(n *fsm.Node) { n.Zone = zone })
		}
	}
}

func arbiterLeads(st *view.Status) {
	viewtest.ChangeNode(st, viewtest.Coord1, func(n *fsm.Node) { n.Group, n.Postgres = fsm.NoGroup, "" })
}

func statusWith(edits ...edit) view.Status {
	st := viewtest.Healthy()
	for _, e := range edits {
		e(&st)
	}
	return st
}

// problemCases has at least one case for every problem code. An age of 0 means that the problem's start time is
// unknown.
var problemCases = []struct {
	code, text string
	age        time.Duration
	st         view.Status
}{
	{
		"no-leader",
		"coord-2 cannot reach a Raft leader: a majority of the voters (coord-1, coord-2, work1-2) must be up " +
			"and connected",
		4 * time.Second, viewtest.NoLeader(),
	},
	{
		"no-leader", "coord-1 does not vote, because its Raft log is missing", 0,
		statusWith(startFrom(viewtest.NoLeader), func(st *view.Status) {
			st.LogLoss = map[string]string{"coord-1": "missing"}
		}),
	},
	{
		"site-unreachable", "coord-2 cannot reach the active site b", 4 * time.Second,
		statusWith(startFrom(viewtest.NoLeader), func(st *view.Status) { st.State.Cluster.Sites.Active = "b" }),
	},
	{
		"site-not-ready", "the standby site b is not ready: group 1 has no member at site b that can be promoted; " +
			"a standby site needs a WAL archive: matriarch config set backup=pgbackrest", 0,
		statusWith(func(st *view.Status) {
			n := st.State.Nodes[viewtest.Coord2]
			n.Site = "b"
			st.State.Nodes[n.ID] = n
		}),
	},
	{
		"superseded", "coord-1 belongs to a cluster that 'matriarch recover' has replaced", 0,
		statusWith(func(st *view.Status) {
			st.Superseded = &fsm.Superseded{Incarnation: 2, Node: "n", Address: "n:7400"}
		}),
	},
	{
		"zone-loss", "the loss of zone b would leave group 1 without a primary: " +
			"no member in another zone may be promoted", 0,
		statusWith(inZone("a", viewtest.Coord1), inZone("c", viewtest.Coord2),
			inZone("b", viewtest.Work1, viewtest.Work2)),
	},
	{
		"two-primaries",
		"work1-1 was promoted manually, in addition to the primary of group 1", 0,
		statusWith(startFrom(viewtest.Maintenance), editStandby(func(r *fsm.Report) { r.Role = "primary" })),
	},
	{
		"not-initialised",
		"group 1 is not initialised", 0, statusWith(editGroup1(func(g *fsm.Group) { g.SystemID = "" })),
	},
	{
		"not-managing", "Patroni manages the servers, and the takeover is prepared", 0,
		statusWith(enterStage(fsm.TakeoverPrepared)),
	},
	{
		"takeover-incomplete", "the takeover from Patroni is incomplete: failover is off", 0,
		statusWith(enterStage(fsm.TakeoverAdopting)),
	},
	{"takeover-unfinished", "the takeover from Patroni is not finished", 0, statusWith(enterStage(fsm.TakeoverBegun))},
	{"no-primary", "group 1 has no primary", 12 * time.Second, viewtest.NoPrimary()},
	{
		"no-primary", "group 1 has no primary: work1-2 is being replaced, because its lease was revoked", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Lease.Revoked = true })),
	},
	{
		"no-primary", "group 1 has no primary", 7 * time.Second,
		statusWith(startFrom(viewtest.NoPrimary), func(st *view.Status) {
			// A promotion has failed since the primary was lost.
			st.SinceKeepalive[viewtest.Work2] = time.Second
			viewtest.AppendEvent(st, 1, 2*time.Second, fsm.Event{Kind: fsm.EventGranted, Node: viewtest.Work2})
			viewtest.AppendEvent(st, 1, time.Second, fsm.Event{Kind: fsm.EventReleased, Node: viewtest.Work2})
		}),
	},
	{
		"primary-silent",
		"primary work1-2 of group 1 is not responding", 4 * time.Second, statusWith(silenceNode(viewtest.Work2)),
	},
	{
		"clients-fail", "a test client fails on work1-2: could not log in to database app: some error (XX000)", 0,
		statusWith(failProbe(viewtest.Work2, fsm.ProbeLogin, "some error (XX000)")),
	},
	{
		"clients-fail",
		"a test client fails on work1-2: could not commit a transaction in database app: the server does not answer", 0,
		statusWith(failProbe(viewtest.Work2, fsm.ProbeWrite, "")),
	},
	{
		"clients-fail", `work1-2: the line "host all all all reject" of pg_hba.conf rejects every TCP client that a ` +
			"later line would admit", 0,
		statusWith(editPrimary(func(r *fsm.Report) {
			r.Conditions.Add(fsm.ClientsLockedOut.With("host all all all reject", ""))
		})),
	},
	{
		"slow-disk", "work1-2 has a slow disk: flushing WAL takes more than half a second", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.DiskSlow.With()) })),
	},
	{
		"slow-standby", "work1-1 slows down work1-2: commits wait more than a second for standby work1-1", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.StandbySlow.With("work1-1")) })),
	},
	{
		"database-fails", "database shop fails on work1-2: could not log in", 0,
		statusWith(editPrimary(func(r *fsm.Report) {
			r.Conditions.Add(fsm.DatabaseFails.With("shop", "could not log in"))
		})),
	},
	{
		"logins-blocked", "work1-2: the session with process ID 7 (guest app) blocks logins with its locks", 0,
		statusWith(editPrimary(func(r *fsm.Report) {
			r.Conditions.Add(fsm.LoginsBlocked.With(7, "guest app", false))
		})),
	},
	{
		"commits-hang",
		"commits on work1-2 hang: commits have been waiting for a synchronous standby for more than 10s", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.CommitsHang.With(false)) })),
	},
	{
		"lock-queue", "on work1-2, the session with process ID 7 (guest app) keeps many sessions waiting for locks", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.LockQueue.With(7, "guest app")) })),
	},
	{
		"connections-low",
		"work1-2: most of the 197 connections that max_connections leaves to applications are in use",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.ConnectionsLow.With(197)) })),
	},
	{
		"health-unknown", "work1-2 has no recent result of a test client", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Clients = fsm.ClientProbe{} })),
	},
	{
		"foreign-data",
		"work1-2, the primary of group 1: the data directory belongs to a different database cluster (system " +
			"identifier 1 instead of 2)", 0,
		statusWith(startFrom(viewtest.Maintenance),
			editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.ForeignData.With("1", coded.AsExpected("2"))) })),
	},
	{
		"primary-stopped",
		"PostgreSQL runs as a standby on work1-2, the primary of group 1", 0,
		statusWith(startFrom(viewtest.Maintenance), editPrimary(func(r *fsm.Report) { r.Role = fsm.RoleStandby })),
	},
	{
		"primary-stopped",
		"PostgreSQL is stopped on work1-2, the primary of group 1", 0,
		statusWith(startFrom(viewtest.Maintenance), editPrimary(func(r *fsm.Report) { r.State = "stopped" })),
	},
	{
		"commits-wait",
		"group 1 does not commit on one host, and is waiting for a standby: commits on work1-2 need any 1 of (work1-1)",
		0,
		statusWith(func(st *view.Status) {
			st.State.Cluster.ActiveProtocol = fsm.Protocol
			for id, n := range st.State.Nodes {
				n.Protocol, n.Report.Flushed.LSN = fsm.Protocol, 1
				n.Tags.NoSync = false
				switch id {
				case viewtest.Work2:
					n.Report.Conditions.Add(fsm.StandbysAbsent.With())
				case viewtest.Coord3:
					n.Group = 1
				}
				st.State.Nodes[id] = n
			}
		}),
	},
	{
		"commits-wait",
		"group 1 is in strict mode and waiting for a standby: commits on work1-2 need any 1 of (work1-1)", 0,
		statusWith(silenceNode(viewtest.Work1), editGroup1(func(g *fsm.Group) { g.Strict = true })),
	},
	{
		"commits-wait",
		"group 1 is in strict mode and waiting for a standby: work1-2 accepts clients once 2 standbys have " +
			"acknowledged its first commit",
		0,
		statusWith(editGroup1(func(g *fsm.Group) {
			g.Strict, g.SyncCount, g.Sync.Sets[0].K, g.Sync.Confirmed = true, 2, 2, fsm.Epoch{}
		})),
	},
	{
		"primary-opening",
		"group 1: writes are unavailable while work1-2 becomes primary", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Sync.Confirmed = fsm.Epoch{} })),
	},
	{
		"primary-opening",
		"group 1: commits on work1-2 wait for its first standby", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Shutdown = &fsm.CleanShutdown{} })),
	},
	{
		"primary-unhealthy",
		"work1-2 is unhealthy: PostgreSQL refuses connections; see its log for the reason; it stays primary: why",
		time.Minute,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.FaultRefuses.With()) }),
			func(st *view.Status) {
				st.LeaderDecisions[1] = leader.Decision{
					Rule: "C138", Class: decide.ClassUnhealthyStays,
					Reason: "work1-2 is unhealthy: PostgreSQL refuses connections; see its log for the " +
						"reason; it stays primary: why",
				}
				viewtest.AppendEvent(st, 1, time.Minute, fsm.Event{Kind: fsm.EventUnhealthy, Node: viewtest.Work2})
				viewtest.AppendEvent(st, 1, time.Second, fsm.Event{Kind: fsm.EventUnhealthy, Node: viewtest.Work1})
			}),
	},
	{
		"read-only",
		"work1-2: clients cannot write: default_transaction_read_only is on (set in /data/postgresql.auto.conf line 3)",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(alterSystem) }),
			failProbe(viewtest.Work2, fsm.ProbeWrite, "read-only")),
	},
	{
		"stale-state",
		"the Raft leader coord-1 did not respond, and coord-2 may not know of every problem", 0,
		viewtest.Status(viewtest.Coord2),
	},
	{"arbiter-leads", "the arbiter coord-1 is the Raft leader and cannot elect primaries", 0, statusWith(arbiterLeads)},
	{
		"unfenced",
		"former primary work1-1 is not responding, and may still accept writes that will be lost", 4 * time.Second,
		statusWith(silenceNode(viewtest.Work1), editStandby(func(r *fsm.Report) {
			r.Role, r.Conditions = "primary", fsm.Conditions{{Code: fsm.WeakFence}}
		})),
	},
	{
		"sync-unknown",
		"group 1: the synchronous standbys are unknown after 'matriarch recover'", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Sync.Unknown = true })),
	},
	{
		"degraded",
		"group 1: commits are not replicated: work1-2 has no synchronous standby", 10 * time.Second,
		viewtest.Degraded(),
	},
	{"degraded", "group 0: commits wait for 1 standby instead of 2", 0, statusWith(func(st *view.Status) {
		viewtest.ChangeNode(st, viewtest.Coord3, func(n *fsm.Node) { n.Tags.NoSync = false })
		viewtest.ChangeGroup(st, 0, func(g *fsm.Group) { g.SyncCount = 2 })
	})},
	{"node-silent", "node work1-1 is not responding", 12 * time.Second, viewtest.Degraded()},
	{
		"node-silent",
		"node work1-1 is not responding", 0,
		statusWith(func(st *view.Status) { delete(st.SinceKeepalive, viewtest.Work1) }),
	},
	{
		"node-unhealthy",
		"work1-1 is unhealthy: PostgreSQL refuses connections; see its log for the reason", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.FaultRefuses.With()) })),
	},
	{
		"not-streaming", "node work1-1 is not streaming: stopped: no pg_cron", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.State, r.Conditions = "stopped", fsm.Conditions{fsm.ActionFailed.With("no pg_cron")}
		})),
	},
	{
		"citus-metadata",
		"Citus metadata has not been checked yet", 0, statusWith(func(st *view.Status) { st.Metadata = nil }),
	},
	{
		"citus-metadata",
		"Citus metadata is not in sync", 0, statusWith(func(st *view.Status) { st.Metadata.Synced = false }),
	},
	{
		"citus-job-fails", "a task of Citus job 7 in database app has failed 3 times: ERROR: no luck", 0,
		statusWith(func(st *view.Status) {
			jobs := []citus.FailingJob{{ID: 7, Failures: 3, Error: "ERROR:\n no luck"}}
			st.Metadata.Rows = []citus.Report{{Database: "app", FailingJobs: jobs}}
		}),
	},
	{"citus-metadata", "Citus metadata is not in sync: a; b", 0, statusWith(func(st *view.Status) {
		st.Metadata = &leader.MetadataReport{
			Differences: []plan.Finding{{Code: "a"}}, Waits: []plan.Finding{{Code: "b"}},
		}
	})},
	{
		"archive-failing",
		"work1-2 cannot archive WAL: no space", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.ArchiveFailing.With("no space")) })),
	},
	{
		"archive-gap",
		"group 1: WAL segment 07 is missing from the archive: recovery cannot continue past this gap", 0,
		statusWith(backedUp(time.Hour), editGroup1(addArchiveGap)),
	},
	{
		"old-archive-gap",
		"group 1: WAL segment 07 is missing from the archive: only older backups are affected, and a newer " +
			"backup is usable",
		0,
		statusWith(backedUp(time.Hour), editGroup1(addArchiveGap),
			editGroup1(func(g *fsm.Group) { g.Backups.Catalog[0].Start = 8 })),
	},
	{
		"foreign-timeline",
		"group 1: a server outside this cluster has written timeline 9 to the WAL archive", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Backups.Foreign = []fsm.Timeline{9} })),
	},
	{
		"slot-unsafe",
		"slot cdc of group 1 is unsafe: its consumer has skipped changes if it had read beyond 0/10 " +
			"before the primary changed", 0,
		statusWith(editGroup1(func(g *fsm.Group) {
			g.Slots = []fsm.Slot{{Name: "cdc", Type: fsm.Logical, Created: true, Unsafe: &fsm.SlotFork{LSN: 16}}}
		})),
	},
	{
		"lease-late",
		"primary coord-1 is late in renewing its lease: 2.0 of 5 s are left", 0,
		statusWith(func(st *view.Status) { st.Self.LeaseLeft = 2 * time.Second }),
	},
	{
		"sync-overridden",
		"group 1: synchronous_standby_names on work1-2 was changed outside Matriarch, " +
			"so its standbys may be missing commits",
		0, statusWith(editGroup1(func(g *fsm.Group) { g.Sync.Overridden = true })),
	},
	{
		"false-standby",
		"group 1: commits on work1-2 may not wait for its standbys: " +
			`role "cdc" from 10.0.0.9 has acted as a synchronous standby`,
		0, statusWith(editGroup1(func(g *fsm.Group) {
			g.LastHolder, g.FalseStandby = g.Lease.Holder, &fsm.FalseStandby{Role: "cdc", Address: "10.0.0.9"}
		})),
	},
	{
		"sync-changing",
		"group 1: the synchronous standbys are changing from no standby to the first 1 of (work1-1)", 0,
		statusWith(editGroup1(func(g *fsm.Group) {
			g.Mode, g.Sync.Sets = fsm.On, append([]fsm.SyncSet{{}}, g.Sync.Sets...)
		})),
	},
	{
		"not-synchronous",
		"standby work1-1 is streaming but is not synchronous yet", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })),
	},
	{
		"slow-raft",
		"a Raft commit took 2.0 s within the last minute", 0,
		statusWith(func(st *view.Status) { st.Raft.SlowestTick = 2 * time.Second }),
	},
	{
		"primary-flaps",
		"group 1 lost its primary 5 times in the last hour", 5 * time.Minute, statusWith(changedPrimary(5, false)),
	},
	{
		"maintenance-overdue",
		"group 1 is in maintenance mode (started by anna), which should have ended 5 min ago", 5 * time.Minute,
		statusWith(startFrom(viewtest.Maintenance),
			editGroup1(func(g *fsm.Group) { g.Maintenance.Until = ago(5 * time.Minute) })),
	},
	{
		"maintenance",
		"group 1 is in maintenance mode (started by anna), planned for another 60 min", 20 * time.Minute,
		viewtest.Maintenance(),
	},
	{"paused", "group 1: automatic_failover is off", 20 * time.Minute, viewtest.Paused()},
	{
		"restoring", "group 1: a restore to 2026-03-01 11:00:00 UTC is in progress, requested by anna", time.Minute,
		statusWith(editGroup1(func(g *fsm.Group) {
			g.Restore = &fsm.Restore{By: fsm.UserAuthor("anna"), To: ago(time.Hour), At: ago(time.Minute)}
		})),
	},
	{
		"primary-changed",
		"group 1 has recovered from the loss of its primary", time.Minute, statusWith(changedPrimary(4, false)),
	},
	{
		"own-backups-fail", "your own pgBackRest jobs cannot take backups under Matriarch", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.OwnPgBackRest.With("pg-citus2")) })),
	},
	{"no-backup", "group 0: the newest backup is 40 h old", 4 * time.Hour, statusWith(backedUp(40 * time.Hour))},
	{
		"no-backup",
		"group 1 has no backup that can be restored", 0,
		statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) { g.Archived.Gap = 1 })),
	},
	{
		"backup-failed", "group 1: the last backup failed: why", time.Minute,
		statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) {
			g.Backups.Last = &fsm.BackupResult{Ending: fsm.EndingOf(fsm.Quote("why")), Ended: ago(time.Minute)}
		})),
	},
	{
		"repository-unusable", "group 1: repo2 cannot be read: why", 0,
		withRepositories(fsm.Repository{}, fsm.Repository{ID: 2, Unavailable: "why"}),
	},
	{
		"no-backup", "group 1 has no usable backup in repo2", 0,
		withRepositories(fsm.Repository{}, fsm.Repository{ID: 2}),
	},
	{
		"backup-damaged", "group 1: files of backup F are damaged", 0,
		statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) {
			g.Backups.Catalog = []fsm.Backup{{Label: "F"}}
			g.Backups.Repositories = []fsm.Repository{{Damaged: []string{"F"}}}
		})),
	},
	{
		"backup-window-short", "a restore can go back only 60 min, although backup_window is 7d", 0,
		statusWith(backedUp(time.Hour), lastRestorePoint(time.Minute), func(st *view.Status) {
			for id := range st.State.Groups {
				viewtest.ChangeGroup(st, id, func(g *fsm.Group) {
					g.Backups.Catalog = []fsm.Backup{{Ended: ago(2 * time.Hour)}}
					g.Backups.FirstEnded = ago(200 * time.Hour)
				})
			}
		}),
	},
	{
		"checksum-errors", "group 1: the last backup failed: why", time.Minute,
		statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) {
			g.Backups.Last = &fsm.BackupResult{
				Ending: fsm.EndingOf(fsm.Quote("why")), ChecksumErrors: true, Ended: ago(time.Minute),
			}
			g.Backups.Last.Node = viewtest.Work2
		})),
	},
	{
		"restore-test-failed", "group 1: the last restore test failed: why", time.Minute,
		statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) {
			g.Backups.LastTest = &fsm.RestoreTest{Ending: fsm.EndingOf(fsm.Quote("why")), Ended: ago(time.Minute)}
		})),
	},
	{
		"no-restore-point",
		"no restore point for 4 min, so newer commits cannot be restored: timeout", 4 * time.Minute,
		statusWith(backedUp(time.Hour), failRestorePoint, lastRestorePoint(4*time.Minute)),
	},
	{
		"no-restore-point",
		"no restore point for 60 min, so the cluster cannot be restored: timeout", time.Hour,
		statusWith(backedUp(time.Hour), failRestorePoint),
	},
	{
		"certificate-expires",
		"work1-1 has certificates that expire soon: node", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.CertificatesExpire.With("node")) })),
	},
	{
		"standby-lags",
		"work1-1 is 300 MB behind its primary", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Replay += 300 << 20 })),
	},
	{
		"slow-failover",
		"group 1: a failover would wait for work1-1 to return", 0, statusWith(silenceNode(viewtest.Work1)),
	},
	{
		"slow-failover",
		"group 1: a failover would wait until the primary's lease expires (5 s): early_failover is off", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.EarlyFailoverOff = true })),
	},
	{"slow-failover", "group 1 cannot fail over while it has no synchronous standby", 0, viewtest.Degraded()},
	{
		"upstream-unused", "work1-1 streams from the primary, not from relay: relay is not responding", 0,
		statusWith(func(st *view.Status) {
			viewtest.ChangeNode(st, viewtest.Work1, func(n *fsm.Node) {
				n.Tags.ReplicateFrom, n.Report.Conditions = "relay", fsm.Conditions{fsm.RelaySilent.With("relay")}
			})
		}),
	},
	{
		"cannot-promote",
		"work1-1 cannot become primary: why", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.CannotPromote.With("why", false, false)) })),
	},
	{
		"watchdog-failed",
		"work1-1 cannot use its watchdog: automatic, failed", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.WatchdogFailed.With("automatic", "failed", "", false))
		})),
	},
	{
		"action-fails",
		"work1-2: why", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.ActionFailed.With("why")) })),
	},
	{
		"slots",
		"work1-2: slot x is not in use and retains WAL", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.UnmanagedSlotIdle.With("x")) })),
	},
	{
		"slot-retains-wal",
		"work1-1: slot x is not in use on this server, and retains at least half as much WAL as there is free disk " +
			"space",
		0, statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.SlotFillsDisk.With("x", false)) })),
	},
	{
		"old-transaction-ids",
		"work1-2 is falling behind in freezing old rows: database app has the oldest multixact IDs and needs a VACUUM",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.IDsOld.With("app", true, "", "")) })),
	},
	{
		"wraparound-near",
		"work1-2 is approaching a wraparound, at which PostgreSQL refuses writes: database app has the oldest " +
			`transaction IDs and needs a VACUUM, which is held back by prepared transaction "x"`,
		0, statusWith(editPrimary(func(r *fsm.Report) {
			r.Conditions.Add(fsm.IDsNearLimit.With("app", false, "prepared", "x"))
		})),
	},
	{
		"wraparound",
		"work1-2 refuses writes to prevent a wraparound: database app has the oldest transaction IDs and needs a " +
			"VACUUM, which is held back by replication slot x",
		0, statusWith(editPrimary(func(r *fsm.Report) {
			r.Conditions.Add(fsm.IDsExhausted.With("app", false, "slot", "x"))
		})),
	},
	{
		"hook-failed", "work1-1: the hook patroni.on_start failed at its last run", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.HookFailed.With("patroni.on_start")) })),
	},
	{
		"log-discarded", "work1-1: /log grows so fast that lines of the last day were deleted", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.LogDiscarded.With("/log")) })),
	},
	{
		"log-not-rotated", "work1-1: could not rotate /log: permission denied", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.LogNotRotated.With("/log", fs.ErrPermission))
		})),
	},
	{
		"damaged-data", "work1-1 would not be able to restart PostgreSQL: PG_VERSION is empty",
		0, statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.DataDamaged.With("PG_VERSION is empty"))
		})),
	},
	{
		"raft-log",
		"work1-1 cannot keep its Raft log up to date: could not write to /raft: no space", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.RaftLogUnwritable.With("/raft", errors.New("no space")))
		})),
	},
	{
		"job-fails",
		"work1-1: updating the certificates keeps failing: why", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.JobFails.With("certificates", errors.New("why")))
		})),
	},
	{
		"login",
		"work1-2: the Unix socket /s was removed: local programs cannot connect through it until PostgreSQL " +
			"is restarted",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.SocketRemoved.With("/s")) })),
	},
	{
		"prepared-restored",
		"work1-2: at least one of the prepared transactions that the last restore brought back (20 in all) still " +
			"holds its locks",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.PreparedRestored.With(20)) })),
	},
	{
		"prepared-transaction",
		plan.DescribePrepared(plan.Prepared{Seconds: 200}), 201 * time.Second,
		statusWith(func(st *view.Status) { st.Metadata.Prepared = []plan.Prepared{{Seconds: 200}} }),
	},
	{
		"citus-work", "in database app, " + plan.ActivationRuns.With(2).String(), 0,
		statusWith(func(st *view.Status) {
			st.Metadata.Rows = []citus.Report{{Database: "app", UnderWay: plan.ActivationRuns.With(2)}}
		}),
	},
	{
		"database-differs",
		"database app differs between the coordinator and a worker: group 1 has another encoding or locale", 0,
		statusWith(func(st *view.Status) {
			found := []plan.Finding{plan.LocaleDiffers.With(1)}
			st.Metadata.Rows = []citus.Report{{Database: "app", Inequalities: found}}
		}),
	},
	{
		"worker-awaits-standby",
		"group 2 takes no shards until it has as many synchronous standbys as the other workers (0 of 1)", 0,
		statusWith(func(st *view.Status) {
			awaiting := []plan.Finding{{Code: "standbys_awaited", Args: []string{"2", "0", "1"}}}
			st.Metadata.Rows = []citus.Report{{AwaitingStandbys: awaiting}, {AwaitingStandbys: awaiting}}
		}),
	},
	{
		"no-place-for-shards", "no group takes shards, so tables cannot be distributed in app", 0,
		statusWith(func(st *view.Status) {
			st.Metadata.Rows = []citus.Report{{Database: "app", HasNoPlaceForShards: true}, {Database: "web"}}
		}),
	},
	{
		"database-unlisted",
		"database old is no longer listed in the setting \"databases\"", 0,
		statusWith(func(st *view.Status) { st.Metadata.UnlistedDatabases = []string{"old"} }),
	},
	{
		"proxy-bypasses-rule",
		"work1-1: the line \"x\" of pg_hba.conf selects clients by address, but every client of the proxy on p has " +
			"that node's address", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.ProxyBypassesRule.With("x", "p")) })),
	},
	{
		"proxy-exposes-trust",
		"work1-1: the line \"x\" of pg_hba.conf lets the proxy on p log in without a password, so that proxy " +
			"cannot serve clients that need one", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.ProxyExposesTrust.With("x", "p")) })),
	},
	{
		"access-rule-invalid",
		"work1-1: 2 more lines are invalid", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.MoreAccessRulesFail.With(2)) })),
	},
	{
		"index-order",
		"group 1: indexes on text may be corrupt: those in app were not all built with the primary's version new of " +
			"C.UTF-8; after REINDEX, set matriarch.sort_order = 'new@1'", 0,
		statusWith(editGroup1(func(g *fsm.Group) {
			g.Host.Needs = []fsm.HostNeed{
				{Kind: fsm.NeedIndexOrder, Version: "new@1", Users: "app"},
				{Kind: fsm.NeedIndexOrder, Version: "new", Users: "rebuilt"},
				{Kind: fsm.NeedSortOrder, Version: "new"},
			}
		})),
	},
	{
		"collation-differs",
		"work1-1 may sort text differently: indexes on text columns may be corrupt on this host: the collation in " +
			"app has version 2.36, but this host provides version 2.41", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.CollationMismatch.With("app", coded.AsFormer("2.36"), "2.41"))
		})),
	},
	{
		"bad-setting",
		"work1-1: why", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.Conditions.Add(fsm.ConfigOutdated.With(errors.New("why"))) })),
	},
	{
		"certificates-differ",
		"work1-1 has no certificate of your own, unlike work1-2: clients that verify the server will reject it", 0,
		statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.OperatorCertificate.With(false)) })),
	},
	{
		"settings-differ", "a failover from work1-2 to work1-1 would change these settings: jit", 0,
		statusWith(func(st *view.Status) {
			for id := range st.State.Nodes {
				viewtest.ChangeNode(st, id, func(n *fsm.Node) {
					n.Settings = map[string]string{"jit": strings.Repeat(n.Name, int(n.Group))}
				})
			}
		}),
	},
	{
		"durability-differs", "a failover from work1-2 to work1-1 would change these settings: archive_command", 0,
		statusWith(func(st *view.Status) {
			for _, id := range []fsm.NodeID{viewtest.Work1, viewtest.Work2} {
				viewtest.ChangeNode(st, id, func(n *fsm.Node) {
					n.Settings = map[string]string{"archive_command": n.Name}
				})
			}
		}),
	},
	{
		"too-few-standbys",
		"group 1 has no standby, so it cannot fail over", 0,
		statusWith(func(st *view.Status) { delete(st.State.Nodes, viewtest.Work1) }),
	},
	{
		"restart-pending",
		"work1-1 needs a restart of PostgreSQL: port 1 -> 2", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Conditions.Add(fsm.RestartPending.With("port", "1", "2", true))
		})),
	},
	{
		"weak-fence",
		"work1-2 may not be able to stop PostgreSQL in time during a failover (weak fencing): PostgreSQL was " +
			"not started by Matriarch",
		0, statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.WeakFence.With()) })),
	},
	{
		"set-aside",
		"work1-1 has set aside 2 copies of its former data or WAL", 0,
		statusWith(editStandby(func(r *fsm.Report) { r.SetAsideCount = 2 })),
	},
	{"trial", "work1-1 is testing new values of jit for another 5 min", 0, statusWith(func(st *view.Status) {
		trial := fsm.Parameters{Values: map[string]string{"jit": "on"}, Until: ago(-5 * time.Minute)}
		st.State.Cluster.Parameters.Scopes = map[fsm.Scope]fsm.Parameters{fsm.TrialScope(viewtest.Work1): trial}
	})},
	{
		"retired",
		"group 1 is retired: Citus no longer uses it", 0,
		statusWith(editGroup1(func(g *fsm.Group) { g.Retired = true })),
	},
	{
		"arbiter-idle", "the arbiter coord-1 has no vote while only one host has a database", 0,
		statusWith(arbiterLeads, func(st *view.Status) {
			for _, id := range []fsm.NodeID{viewtest.Coord2, viewtest.Coord3, viewtest.Work1} {
				delete(st.State.Nodes, id)
			}
		}),
	},
	{
		"citus-version",
		"distributed queries fail on work1-2: Citus library 13.2.2 is loaded, but database app has version 12.1-1 of " +
			"extension citus", 0,
		statusWith(editPrimary(func(r *fsm.Report) {
			r.Citus = fsm.CitusVersions{Library: "13.2.2", Package: "13.2-1"}.WithExtensions(
				fsm.CitusExtension{Database: "app", Name: "citus", Version: "12.1-1", Available: "13.2-1"})
		})),
	},
	{
		"citus-upgrade",
		"an upgrade of Citus is not finished: on work1-1, Citus package 13.2-1 is installed, but PostgreSQL still " +
			"runs library 12.1.9", 0,
		statusWith(editStandby(func(r *fsm.Report) {
			r.Citus = fsm.CitusVersions{Library: "12.1.9", Package: "13.2-1"}
		})),
	},
	{
		"postgres-upgrade", "the upgrade to PostgreSQL 17 is creating the new data directories", 0,
		statusWith(func(st *view.Status) {
			st.State.Cluster.Upgrade.To, st.State.Cluster.Upgrade.Phase = 17, fsm.UpgradePreparing
		}),
	},
	{
		"upgrade-open",
		"the upgrade is not finished: every node supports protocol version 3, but the cluster still uses 2", 0,
		statusWith(func(st *view.Status) {
			for id, n := range st.State.Nodes {
				n.Protocol = 3
				st.State.Nodes[id] = n
			}
		}),
	},
}

func problemOf(st view.Status, code string) view.Problem {
	for _, t := range view.NewCluster(st).Problems {
		if string(t.Code) == code {
			return t
		}
	}
	return view.Problem{}
}

func withRepositories(repos ...fsm.Repository) view.Status {
	return statusWith(backedUp(time.Hour), editGroup1(func(g *fsm.Group) { g.Backups.Repositories = repos }))
}

func TestProblems(t *testing.T) {
	forbidden := regexp.MustCompile(`[{}]|%!|  |\d\d:\d\d:\d\d($|[^ ]| [^A-Z])|\b(sick|formation|mended)\b`)
	for _, c := range problemCases {
		got, since := problemOf(c.st, c.code), time.Time{}
		if c.age > 0 {
			since = ago(c.age)
		}
		if got.Text != c.text || !got.Since.Equal(since) {
			t.Errorf("%s: %q since %s, want %q since %s", c.code, got.Text, got.Since, c.text, since)
		}
		f := view.NewCluster(c.st)
		texts := []string{got.Reaction, got.Next, f.Summary.Headline, strings.Join(strings.Fields(got.Text), " ")}
		for _, text := range texts {
			if text == "" || forbidden.MatchString(text) {
				t.Errorf("%s: %q is empty, or has a placeholder, a time without a zone or a word to avoid", c.code,
					text)
			}
		}
		if got.Grade == view.Down && (f.Healthy || f.Summary.Sign != "X") ||
			got.Grade == view.Risk && f.Summary.Sign == "" {
			t.Errorf("%s: healthy %v, %+v", c.code, f.Healthy, f.Summary)
		}
	}
}

func TestEveryCodeHasAGradeARunbookAndAWording(t *testing.T) {
	worded := map[string]bool{}
	for _, c := range problemCases {
		worded[c.code] = true
	}
	grades := []view.Grade{view.Down, view.Risk, view.Note}
	for _, k := range view.ProblemKinds {
		if _, ok := runbooks.Text(k.Runbook); !ok {
			t.Errorf("%s: there is no runbook %q", k.Code, k.Runbook)
		}
		if !worded[string(k.Code)] {
			t.Errorf("%s is listed twice in ProblemKinds, or has no test case", k.Code)
		}
		delete(worded, string(k.Code))
		i := slices.Index(grades, k.Grade)
		if i < 0 {
			t.Fatalf("%s: grade %q is unknown or out of order", k.Code, k.Grade)
		}
		grades = grades[i:]
	}
}

func TestNormalStatesHaveNoProblems(t *testing.T) {
	for name, st := range map[string]view.Status{
		"healthy": viewtest.Healthy(),
		"an archive-only standby": statusWith(editReport(viewtest.Coord3,
			func(r *fsm.Report) { r.State = fsm.StateArchiveRecovery })),
		"a cascading standby": statusWith(func(st *view.Status) {
			viewtest.ChangeNode(st, viewtest.Coord3, func(n *fsm.Node) {
				n.Tags.NoSync, n.Report.Cascades = false, true
			})
		}),
		"switchovers": statusWith(changedPrimary(6, true)),
		"two restore points skipped": statusWith(backedUp(time.Hour), failRestorePoint,
			lastRestorePoint(2*time.Minute)),
		"just after a restore": statusWith(backedUp(time.Hour), failRestorePoint, lastRestorePoint(30*time.Minute),
			editGroup1(func(g *fsm.Group) {
				g.LastRestore = &fsm.RestoreResult{Ended: ago(time.Second), Outcome: fsm.Succeeded}
			})),
		"the schedule just began":     statusWith(backedUp(time.Hour), lastRestorePoint(time.Hour)),
		"first restore point skipped": statusWith(backedUp(time.Minute), failRestorePoint),
	} {
		if f := view.NewCluster(st); len(f.Problems) > 0 || !f.Healthy {
			t.Errorf("%s: %+v", name, f.Problems)
		}
	}
	if f := view.NewCluster(statusWith(changedPrimary(6, false))); !f.Healthy {
		t.Errorf("earlier failovers make the cluster unhealthy: %q", f.HealthProblems)
	}
}

func TestHeadlines(t *testing.T) {
	states := viewtest.States()
	states["two down"] = statusWith(startFrom(viewtest.NoPrimary), silenceNode(viewtest.Coord1))
	states["a voter alone"] = statusWith(startFrom(viewtest.NoLeader),
		func(st *view.Status) { st.Raft.LastContact = time.Minute })
	states["a new leader"] = statusWith(startFrom(viewtest.NoPrimary),
		func(st *view.Status) { delete(st.SinceKeepalive, viewtest.Work2) })
	states["a majority has just returned"] = statusWith(startFrom(viewtest.NoPrimary), func(st *view.Status) {
		st.SinceKeepalive[viewtest.Work2], st.Raft.LeadingFor = 0, 8*time.Second
	})
	states["commits hang"] = statusWith(
		editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.CommitsHang.With(true)) }))
	states["a note"] = statusWith(editStandby(func(r *fsm.Report) { r.SetAsideCount = 1 }))
	states["a stuck row"] = statusWith(startFrom(viewtest.Degraded), func(st *view.Status) {
		st.Metadata = &leader.MetadataReport{Error: "lock timeout", Rows: []citus.Report{{Misroutes: true}}}
	})
	states["a repaired row"] = statusWith(func(st *view.Status) { st.Metadata.Synced = false })
	want := map[string]string{
		"a stuck row":    "X Group 0 is not serving clients on coord-1",
		"a repaired row": "! All groups accept writes. At risk: Citus metadata is not in sync",
		"healthy":        " All groups accept writes",
		"a note":         " All groups accept writes",
		"degraded": "! All groups accept writes. Group 1 at risk: commits are not replicated: " +
			"work1-2 has no synchronous standby",
		"no-primary":                   "X Group 1 is not accepting writes (for 12 s)",
		"commits hang":                 "X Group 1 is not accepting writes: commits on work1-2 hang",
		"a majority has just returned": "X Group 1 is not accepting writes",
		"a new leader":                 "X Group 1 is not accepting writes (for at least 12 s)",
		"two down":                     "X Group 1 is not accepting writes (for 12 s). Also down: group 0",
		"paused": "= All groups accept writes. Automatic failover is off in group 1: turned off by " +
			"anna, 20 min ago",
		"paused-no-primary": "X Group 1 is not accepting writes (for 12 s). Failover is off: you must act",
		"maintenance": "= All groups accept writes. Maintenance mode is on in group 1: started by anna, " +
			"20 min ago",
		"no-leader":     "X No Raft majority: writes have stopped, or will stop within 5 s",
		"a voter alone": "X No Raft majority: writes have stopped, unless only coord-2 is cut off",
		"failsafe":      "X No Raft majority: failover is impossible, but work1-2 accepts writes in failsafe mode",
		"cut-off":       "? Stale status: coord-3 last reached the Raft leader 42 s ago",
	}
	for name, st := range states {
		s := view.NewCluster(st).Summary
		require.Equal(t, want[name], s.Sign+" "+s.Headline, "%s: %+v", name, s)
		require.NotEqual(t, st.Raft.Leads, s.Stale, name)
		require.Equal(t, s.Next == "", s.Sign == "", name)
	}
}

func TestSummaryFields(t *testing.T) {
	want := view.Summary{
		Grade: view.Down, Sign: "X", Headline: "Group 1 is not accepting writes (for 12 s)",
		Reaction: "waits for work1-1 or work1-2, which may have newer commits",
		Next:     "start work1-1 and work1-2", Runbook: "no-primary",
		LastChange: "7 s ago in group 1: work1-2 stopped being primary (unplanned)",
		Help:       "matriarch runbook no-primary", Key: "Group 1 is not accepting writes",
		Step: view.NextStep{Advice: "start work1-1 and work1-2"},
	}
	got := view.NewCluster(viewtest.NoPrimary()).Summary
	require.Equal(t, want, got)
	st := statusWith(changedPrimary(1, true))
	viewtest.AppendEvent(&st, 1, 55*time.Second, fsm.Event{
		Kind: fsm.EventSyncProposed, Node: viewtest.Work2, Reason: fsm.Quote("work1-1 is back"),
	})
	const wantChange = "60 s ago in group 1: work1-2 took over from work1-1 (switchover by anna)"
	if got := view.NewCluster(st).Summary.LastChange; got != wantChange {
		t.Error(got)
	}
}

func TestProblemStartTimes(t *testing.T) {
	stopped := editStandby(func(r *fsm.Report) { r.State = "stopped" })
	newLeader := func(st *view.Status) { st.Raft.Leader = viewtest.Coord2 }
	var tracker view.ProblemTracker
	now := viewtest.Now
	observe := func(seconds int, edits ...edit) (since time.Time) {
		for range seconds {
			st := statusWith(edits...)
			st.At, now = now, now.Add(time.Second)
			st.ProblemStarts = tracker.Observe(st)
			since = problemOf(st, "not-streaming").Since
		}
		return since
	}
	if since := observe(10, stopped); !since.IsZero() {
		t.Errorf("a problem in the first status has the start time %s, want none", since)
	}
	observe(1)
	began := now
	if since := observe(10, stopped); !since.Equal(began) {
		t.Errorf("since %s, want %s", since, began)
	}
	observe(2, newLeader, stopped, silenceNode(viewtest.Work1)) // The new leader has had no keepalive yet.
	if since := observe(10, newLeader, stopped); !since.Equal(began) {
		t.Errorf("under a new leader: since %s, want %s", since, began)
	}
	now = now.Add(time.Hour)
	if since := observe(10, newLeader, stopped); !since.IsZero() {
		t.Errorf("after an hour without a status: start time %s, want none", since)
	}
}

func TestTimeHasItsZone(t *testing.T) {
	if got := view.Time(viewtest.Now, time.FixedZone("CET", 3600)); got != "2026-03-01 13:00:00 CET" {
		t.Error(got)
	}
}

func TestSilentPrimaryInMaintenanceNeedsOperator(t *testing.T) {
	s := view.NewCluster(statusWith(startFrom(viewtest.Maintenance), silenceNode(viewtest.Work2))).Summary
	const want = "Group 1 may not be accepting writes: work1-2 is not responding (for 4 s). Failover is off: " +
		"you must act"
	require.Equal(t, view.Down, s.Grade, s)
	require.Equal(t, want, s.Headline)
	require.Contains(t, s.Next, "maintenance end --group 1 --primary")
}

// TestOldReportDoesNotUnblockCommits uses a strict group whose only standby last reported that it is streaming.
func TestOldReportDoesNotUnblockCommits(t *testing.T) {
	loseLeader := func(st *view.Status) { st.Raft.Leader, st.Raft.LastContact = "", time.Minute }
	for name, c := range map[string]struct {
		askedNode fsm.NodeID
		change    edit
		want      bool
	}{
		"a follower, and the standby is alive": {viewtest.Coord2, func(*view.Status) {}, false},
		"a follower with the leader's keepalive times": {viewtest.Coord2, func(st *view.Status) {
			st.SinceKeepalive = map[fsm.NodeID]time.Duration{viewtest.Work1: time.Minute}
		}, true},
		"no leader": {viewtest.Coord2, loseLeader, true},
		"no leader, and the primary has no sender": {viewtest.Work2, loseLeader, true},
		"no leader, and the primary has a sender": {viewtest.Work2, func(st *view.Status) {
			loseLeader(st)
			st.Self.Postgres.Senders = []view.Sender{{Node: viewtest.Work1, Streaming: true}}
		}, false},
	} {
		st := viewtest.Status(c.askedNode)
		viewtest.ChangeGroup(&st, 1, func(g *fsm.Group) { g.Strict = true })
		c.change(&st)
		if got := view.NewCluster(st).Groups[1].CommitsBlocked; got != c.want {
			t.Errorf("%s: CommitsBlocked is %t", name, got)
		}
	}
}

func TestMemberSlotIsNotCalledForeign(t *testing.T) {
	st := statusWith(editPrimary(func(r *fsm.Report) { r.Conditions.Add(fsm.SlotFillsDisk.With("m", true)) }))
	p := problemOf(st, "slot-retains-wal")
	require.Contains(t, p.Text, "belongs to a standby", p)
	require.NotContains(t, p.Reaction, "another program")
	require.NotContains(t, p.Step.Advice, "drop")
}

func TestPotentialStandbyIsNoProblem(t *testing.T) {
	st := statusWith(editGroup1(func(g *fsm.Group) {
		g.Mode, g.Sync.Sets = fsm.On, []fsm.SyncSet{fsm.NewSyncSet(1, viewtest.Work1, "id-first")}
	}))
	first := st.State.Nodes[viewtest.Work1]
	first.ID, first.Name = "id-first", "first"
	st.State.Nodes[first.ID] = first
	if role := view.StandbyRole(st.State, st.State.Nodes[viewtest.Work1]); role != view.RoleStandby {
		t.Fatalf("the second standby has the role %s", role)
	}
	for _, p := range view.NewCluster(st).Problems {
		require.NotEqualValues(t, "not-synchronous", p.Code)
	}
}

func TestMergeProblems(t *testing.T) {
	problem := func(code view.ProblemCode, grade view.Grade, node, text string) view.Problem {
		return view.Problem{Code: code, Grade: grade, Node: node, Text: node + text}
	}
	var got []string
	for _, p := range view.MergeProblems([]view.Problem{
		problem("clients-fail", view.Down, "db1", " fails"), problem("clients-fail", view.Down, "db2", " fails"),
		problem("node-silent", view.Risk, "db1", " is down"), problem("node-silent", view.Risk, "db10", " is down"),
		problem("bad-setting", view.Note, "db1", ": a"), problem("bad-setting", view.Note, "db2", ": b"),
		problem("bad-setting", view.Note, "db3", ": a"), problem("bad-setting", view.Note, "db4", ": a"),
	}) {
		got = append(got, p.Text)
	}
	want := []string{"db1 fails", "db2 fails", "db1 is down (also db10)", "db1: a (also db3, db4)", "db2: b"}
	require.Equal(t, want, got)
}

func TestNewRaftLeaderDoesNotDateAnEarlierSilence(t *testing.T) {
	for code, lost := range map[view.ProblemCode]fsm.NodeID{
		"node-silent": viewtest.Coord2, "primary-silent": viewtest.Work2,
	} {
		st := viewtest.Healthy()
		st.SinceKeepalive[lost] = time.Minute
		p := problemOf(st, string(code))
		require.Equal(t, st.At.Add(-time.Minute), p.Since, code)

		delete(st.SinceKeepalive, lost)
		st.ProblemStarts = map[string]time.Time{p.Key(): st.At.Add(-time.Second)}
		p = problemOf(st, string(code))
		require.Equal(t, code, p.Code)
		require.Zero(t, p.Since, code)
	}
}

func TestOnlyStandbysThatWereSynchronousAreCalledStalled(t *testing.T) {
	st := viewtest.Healthy()
	viewtest.ChangeGroup(&st, 0, func(g *fsm.Group) { g.Sync.Sets = []fsm.SyncSet{{}} })
	untagged := st.State.Nodes[viewtest.Coord3]
	untagged.Tags = fsm.Tags{}
	st.State.Nodes[viewtest.Coord3] = untagged
	require.NotContains(t, problemOf(st, "degraded").Step.Advice, "MTU", "the primary was just restored")
	viewtest.AppendEvent(&st, 0, time.Second, fsm.Event{Kind: fsm.EventSyncProposed, Node: viewtest.Coord1})
	require.Contains(t, problemOf(st, "degraded").Step.Advice, "MTU")
}
