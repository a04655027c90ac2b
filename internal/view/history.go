package view

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/fsm/wording"
)

// These labels mark routine events, which Summary.LastChange mostly skips.
const (
	syncLabel   = "sync"
	backupLabel = "backup"
)

// eventLabels holds one word for the category of each kind of history event.
//
//exhaustive:enforce
var eventLabels = map[fsm.EventKind]string{
	fsm.EventInitialised: "initialised", fsm.EventGranted: "granted", fsm.EventPromoted: "promoted",
	fsm.EventOpened: "opened", fsm.EventRevoked: "revoked", fsm.EventReleased: "released",
	fsm.EventExpired: "expired", fsm.EventCloning: "clone", fsm.EventUnhealthy: "unhealthy",
	fsm.EventHealthy: "healthy", fsm.EventRecovered: "recovered", fsm.EventSuperseded: "superseded",
	fsm.EventSyncProposed: syncLabel, fsm.EventSyncOverridden: syncLabel, fsm.EventReplication: "replication",
	fsm.EventFalseStandby: syncLabel,
	fsm.EventParameters:   "parameters", fsm.EventFailsafeOn: "failsafe", fsm.EventFailsafeOff: "failsafe",
	fsm.EventFailoverOn: "paused", fsm.EventFailoverOff: "paused", fsm.EventRetired: "retired",
	fsm.EventDataAbandoned: "retired", fsm.EventReinstated: "retired", fsm.EventSlotAdded: "slot",
	fsm.EventSlotReset: "slot", fsm.EventSlotDropped: "slot", fsm.EventSlotUnsafe: "slot", fsm.EventSlotLost: "slot",
	fsm.EventSlotSafe: "slot", fsm.EventOperationPlanned: "operation", fsm.EventOperationUnplanned: "operation",
	fsm.EventOperationRefused: "operation", fsm.EventOperationBegun: "operation",
	fsm.EventOperationEnded: "operation", fsm.EventUpgrade: "upgrade", fsm.EventSiteMoveBegun: "site",
	fsm.EventSiteMoveEnded: "site", fsm.EventSiteFailover: "site", fsm.EventSiteResumed: "site",
	fsm.EventTakeover: "takeover", fsm.EventUndoSuccessor: "takeover", fsm.EventUndoLossAccepted: "takeover",
	fsm.EventMaintenanceBegun: "maintenance", fsm.EventMaintenanceLossAccepted: "maintenance",
	fsm.EventMaintenanceEnding: "maintenance", fsm.EventMaintenanceFailover: "maintenance",
	fsm.EventMaintenanceEnded: "maintenance", fsm.EventUserSet: "user", fsm.EventUserLoggedIn: "user",
	fsm.EventUserRemoved: "user", fsm.EventRequest: "request", fsm.EventBackupEnded: backupLabel,
	fsm.EventBackupGone: backupLabel, fsm.EventBackupDamaged: backupLabel, fsm.EventArchiveGap: backupLabel,
	fsm.EventRepositoryUnreadable: backupLabel, fsm.EventTimelineFileMissing: backupLabel,
	fsm.EventRepositoryUsable: backupLabel, fsm.EventRestoreTestEnded: backupLabel,
	fsm.EventRestoreTestPostponed: backupLabel, fsm.EventRestoreBegun: "restore", fsm.EventRestoreFinal: "restore",
	fsm.EventRestoreEnded: "restore", fsm.EventLastKeepalive: "silent", fsm.EventLastProbe: "silent",
	fsm.EventLastLeaderContact: "silent", fsm.EventLeaderElected: "leader", fsm.EventFenced: "fenced",
	fsm.EventClientsPaused: "paused", fsm.EventClientsResumed: "resumed", fsm.EventRecruiting: "election",
	fsm.EventElectionWaiting: "waiting", fsm.EventStandbysAttached: "attached", fsm.EventTerminated: "terminated",
	fsm.EventOutageBegun: "outage", fsm.EventOutageEnded: "outage",
}

// eventNames holds the names of the events whose label would mean nothing to a DBA.
var eventNames = map[fsm.EventKind]string{
	fsm.EventInitialised: "initdb", fsm.EventGranted: "elected", fsm.EventOpened: "writable",
	fsm.EventRevoked: "lease revoked", fsm.EventReleased: "stepped down", fsm.EventExpired: "lease expired",
	fsm.EventRecovered: "state rebuilt", fsm.EventSuperseded: "replaced", fsm.EventFailoverOn: "failover on",
	fsm.EventFailoverOff: "failover off", fsm.EventReinstated: "reinstated", fsm.EventLastKeepalive: "last contact",
	fsm.EventLastProbe: "last contact", fsm.EventLastLeaderContact: "last contact",
	fsm.EventLeaderElected: "Raft leader", fsm.EventFenced: "primary stops", fsm.EventClientsPaused: "writes paused",
	fsm.EventClientsResumed: "pause ends", fsm.EventStandbysAttached: "sync standby ready",
	fsm.EventSyncProposed: "sync standbys", fsm.EventSyncOverridden: "sync standbys",
	fsm.EventFalseStandby: "sync standbys",
}

// eventName returns the name under which operators see an event. Programs read its label, which never changes.
func eventName(kind fsm.EventKind) string { return cmp.Or(eventNames[kind], eventLabels[kind]) }

// phaseWording says at which point of a switchover or restart something happened.
var phaseWording = map[fsm.OperationPhase]string{
	fsm.Check: " during the checks", fsm.Pause: " while writes were being paused", fsm.Demote: " during its shutdown",
	fsm.Promote: " during the promotion", fsm.Resume: " while writes were being resumed",
}

// takeoverWording says what it means that a takeover enters a stage.
var takeoverWording = map[fsm.TakeoverStage]string{
	fsm.TakeoverPrepared: "the takeover is prepared, and Patroni manages the servers",
	fsm.TakeoverStopping: "the takeover is pausing and stopping Patroni",
	fsm.TakeoverAdopting: "Patroni has stopped, and the nodes are adopting their servers",
	fsm.TakeoverBegun:    "Matriarch has taken over all servers from Patroni",
	fsm.TakeoverFinished: "the takeover from Patroni is finished",
	fsm.TakeoverUndoing:  "the takeover from Patroni is being undone",
	fsm.TakeoverUndone:   "the takeover is undone, and Patroni manages the servers again",
}

// auditWording holds the name of each kind of audited user request.
//
//exhaustive:enforce
var auditWording = map[fsm.AuditKind]string{
	fsm.AuditRestart:            "restart",
	fsm.AuditReinit:             "reinit",
	fsm.AuditReload:             "reload",
	fsm.AuditLeaderTransfer:     "transfer of the Raft leadership",
	fsm.AuditRepositoryCheck:    "check of a backup tool",
	fsm.AuditRepositoryCreation: "creation of the backup repository",
	fsm.AuditRestoreTest:        "restore test",
	fsm.AuditRestoreAbort:       "abort of a restore",
	fsm.AuditCitusRebalance:     "citus rebalance",
	fsm.AuditCitusStop:          "citus stop",
	fsm.AuditCitusDrain:         "citus drain",
	fsm.AuditCitusPassword:      "citus set-password",
	fsm.AuditCitusUndrain:       "citus undrain",
	fsm.AuditCitusRemove:        "removal of a worker group",
	fsm.AuditCitusUpdate:        "update of the Citus extension",
	fsm.AuditCertificateRenewal: "renewal of certificates",
	fsm.AuditTakeoverStep:       "step of the takeover from Patroni",
	fsm.AuditKeyRotation:        "export or rotation of keys or passwords",
	fsm.AuditSnapshot:           "snapshot of the cluster state",
	fsm.AuditSlotPut:            "creation of a permanent replication slot",
	fsm.AuditSlotDrop:           "removal of a permanent replication slot",
	fsm.AuditSlotClearUnsafe:    "dismissal of the warning about an unsafe slot",
	fsm.AuditSettings:           "change of the cluster's settings",
	fsm.AuditConfigChange:       "combined change of settings, parameters or replication slots",
	fsm.AuditTokenPut:           "creation of a join token",
	fsm.AuditTokenDrop:          "revocation of a join token",
	fsm.AuditUpgradeAbort:       "abort of a major upgrade",
	fsm.AuditUpgradeFinish:      "completion of the upgrade",
	fsm.AuditNodeTags:           "change of the tags of ",
	fsm.AuditNodeRemoval:        "removal of ",
	fsm.AuditSubscriptionRepair: "was changed from off to on, so that a failover loses none of its rows",
}

// causeWording holds the details that some causes add to an event.
var causeWording = map[fsm.Cause]string{
	fsm.CauseHasAllWAL: ", with all WAL of the previous primary",

	fsm.CauseLossAccepted:  ", who accepted data loss",
	fsm.CauseDataUnchanged: "the restore was aborted, and the data is unchanged",
	fsm.CauseMaybeSwapped: "the restore was aborted, but a node may have replaced its data directory already: " +
		"'matriarch status NODE' shows the path of the renamed directory",
	fsm.CausePartlyRestored: "the restore was aborted, but some groups are already restored and are inconsistent " +
		"with the others: restore all of them again, to the same target",
}

// EndingText explains how an operation, a backup, a restore or a restore test ended.
func EndingText(e fsm.Ending) string {
	switch {
	case e.Outcome == fsm.Interrupted:
		return "a change or restart of the primary interrupted it; Matriarch retries after a minute"
	case e.Cause == fsm.CauseOtherPrimary:
		return e.Primary + " became primary instead"
	case e.Cause == fsm.CauseLeaseReleased:
		return fmt.Sprintf("%s lost the lease%s: %s", e.Primary, phaseWording[e.InPhase], e.Reason)
	case e.Cause == fsm.CauseLeaseExpired:
		return fmt.Sprintf("%s lost the lease%s: its lease expired without a keepalive", e.Primary,
			phaseWording[e.InPhase])
	case e.Cause == fsm.CauseLeaseRevoked:
		return "the lease was revoked: " + e.Reason.String()
	}
	return cmp.Or(causeWording[e.Cause], e.Reason.String())
}

// EntryText is EventText for an entry of a group's history. The command that completes a restore or aborts an upgrade
// also begins a failover, although the operator did not request one. EntryText names its purpose instead.
func EntryText(s *fsm.State, g fsm.GroupID, h fsm.HistoryEntry, zone *time.Location) string {
	commandAlsoRecorded := func(kind fsm.EventKind) bool {
		return slices.ContainsFunc(s.History[g], func(o fsm.HistoryEntry) bool {
			return o.Index == h.Index && o.Kind == kind
		})
	}
	switch {
	case h.Kind != fsm.EventOperationBegun:
	case commandAlsoRecorded(fsm.EventRestoreEnded):
		return fmt.Sprintf("%s is to become primary with the restored data", s.Name(h.Node))
	case commandAlsoRecorded(fsm.EventUpgrade):
		return "a primary of the old version is to be elected"
	}
	return EventText(s, g, h.Event, zone)
}

// EventText returns the message for one event in a group's history. Times are shown in the given zone, or in UTC if
// zone is nil.
//
//nolint:revive // The function is a table.
func EventText(s *fsm.State, g fsm.GroupID, e fsm.Event, zone *time.Location) string {
	node, by := s.Name(e.Node), when(e.By.String() != "", ", requested by "+e.By.String())
	repo := wording.RepositoryName(e.Repo)
	repoPrefix := when(len(s.Groups[g].Backups.Repositories) > 1, repo+": ")
	stamp := e.Time.Format(time.RFC3339)
	if zone != nil {
		stamp = Time(e.Time, zone)
	}
	//exhaustive:enforce
	switch e.Kind {
	case fsm.EventInitialised:
		return fmt.Sprintf("%s created the first data directory", node)
	case fsm.EventGranted:
		if e.Reason.Code == fsm.ReasonElected.Code() { // This reason already says which node was elected.
			return e.Reason.String()
		}
		return fmt.Sprintf("%s was elected primary: %s", node, e.Reason)
	case fsm.EventPromoted:
		return fmt.Sprintf("%s was promoted at %s, from timeline %d to %d", node, e.LSN, e.Parent, e.Timeline)
	case fsm.EventOpened:
		return fmt.Sprintf("%s is primary and accepting connections%s", node, causeWording[e.Cause])
	case fsm.EventRevoked:
		return e.Reason.String()
	case fsm.EventReleased:
		return fmt.Sprintf("%s is no longer primary: %s", node, e.Reason)
	case fsm.EventExpired:
		return fmt.Sprintf("%s is no longer primary: its lease expired without a keepalive", node)
	case fsm.EventCloning:
		return fmt.Sprintf("%s needs a new copy of the data: %s", node, e.Reason)
	case fsm.EventUnhealthy:
		return fmt.Sprintf("%s is unhealthy: %s", node, e.Fault)
	case fsm.EventHealthy:
		return fmt.Sprintf("%s is healthy again; the fault was: %s", node, e.Fault)
	case fsm.EventOutageBegun:
		return describeOutage(node, e)
	case fsm.EventOutageEnded:
		outage := Change{Timed: e.IsMeasured, AtLeast: !e.IsMeasured, GapMS: e.Duration.Milliseconds()}
		return fmt.Sprintf("clients can write on %s again, after %s", node, cmp.Or(outage.Gap(), "an unknown time"))
	case fsm.EventRecovered:
		return fmt.Sprintf("the cluster state was rebuilt (incarnation %d): the former synchronous standbys are "+
			"unknown", e.Number)
	case fsm.EventSuperseded:
		return fmt.Sprintf("a new cluster (incarnation %d) has replaced this one: no primary is elected here", e.Number)
	case fsm.EventTerminated:
		return fmt.Sprintf("a transaction in database %s on %s kept pg_dist_node from pointing to a new primary, and "+
			"was terminated: %s", e.Subject, node, e.Detail)
	case fsm.EventSyncProposed:
		return e.Reason.String()
	case fsm.EventSyncOverridden:
		return fmt.Sprintf("synchronous_standby_names on %s was changed outside Matriarch", node)
	case fsm.EventFalseStandby:
		return fmt.Sprintf("on %s, %s", node,
			describeFalseStandby(fsm.FalseStandby{Role: e.Subject, Address: e.Detail}))
	case fsm.EventReplication:
		return fmt.Sprintf("replication is %s; it was %s%s", e.After, e.Before, by)
	case fsm.EventParameters:
		return fmt.Sprintf("PostgreSQL's parameters changed (revision %d): %s%s", e.Number, e.Subject, by)
	case fsm.EventFailsafeOn:
		return fmt.Sprintf("failsafe mode is on: without a Raft majority, the primary keeps running while it reaches "+
			"every member%s", by)
	case fsm.EventFailsafeOff:
		return fmt.Sprintf("failsafe mode is off: without a Raft majority, the primary stops when its lease expires%s",
			by)
	case fsm.EventFailoverOn:
		return fmt.Sprintf("automatic failover was turned on%s", by)
	case fsm.EventFailoverOff:
		return fmt.Sprintf("automatic failover was turned off%s", by)
	case fsm.EventRetired:
		return fmt.Sprintf("group retired: it will be removed from the Citus metadata%s", by)
	case fsm.EventDataAbandoned:
		return fmt.Sprintf("the group's data was abandoned: it gets no primary again%s", by)
	case fsm.EventReinstated:
		return fmt.Sprintf("group will be added to the Citus metadata again%s", by)
	case fsm.EventSlotAdded:
		return fmt.Sprintf("slot %s is permanent", e.Slot)
	case fsm.EventSlotReset:
		return fmt.Sprintf("slot %s may be created again", e.Slot)
	case fsm.EventSlotDropped:
		return fmt.Sprintf("slot %s is no longer permanent", e.Slot)
	case fsm.EventSlotUnsafe:
		return fmt.Sprintf("slot %s is unsafe: its consumer may be ahead of the new primary", e.Subject)
	case fsm.EventSlotLost:
		return fmt.Sprintf("slot %s was lost: the primary does not have it, or its WAL", e.Subject)
	case fsm.EventSlotSafe:
		return fmt.Sprintf("slot %s is no longer reported as unsafe", e.Subject)
	case fsm.EventOperationPlanned:
		name := OperationName(s, fsm.Operation{Kind: e.Operation, To: e.Node})
		return fmt.Sprintf("%s planned for %s by %s", name, stamp, e.By)
	case fsm.EventOperationUnplanned:
		return fmt.Sprintf("scheduled %s will not run: %s", e.Operation, EndingText(e.Ending))
	case fsm.EventOperationRefused:
		return fmt.Sprintf("aborted: the planned %s could not start: %s", e.Operation, EndingText(e.Ending))
	case fsm.EventOperationBegun:
		return fmt.Sprintf("%s%s requested by %s%s", e.Operation, when(e.Node != "" && e.Operation != fsm.Restart,
			" to "+node), e.By, causeWording[e.Cause])
	case fsm.EventOperationEnded:
		if !e.Ending.Succeeded() {
			return fmt.Sprintf("%s aborted: %s", e.Operation, EndingText(e.Ending))
		}
		return fmt.Sprintf("%s%s", EndingText(e.Ending), when(!e.Reason.IsZero(), "; "+e.Reason.String()))
	case fsm.EventUpgrade:
		return fmt.Sprintf("the upgrade to PostgreSQL %d %s%s%s", e.Number,
			cmp.Or(upgradePhases[fsm.UpgradePhase(e.Subject)], e.Subject), by,
			when(!e.Reason.IsZero(), "; "+e.Reason.String()))
	case fsm.EventSiteMoveBegun:
		return fmt.Sprintf("a site switchover to %s began%s", e.Subject, by)
	case fsm.EventSiteMoveEnded:
		return fmt.Sprintf("the site switchover ended at %s%s", e.Subject, by)
	case fsm.EventSiteFailover:
		return fmt.Sprintf("site %s took over in a site failover%s", e.Subject, by)
	case fsm.EventSiteResumed:
		return fmt.Sprintf("site %s was confirmed as active after an outage%s", e.Subject, by)
	case fsm.EventTakeover:
		return cmp.Or(takeoverWording[fsm.TakeoverStage(e.Subject)], e.Subject) + by
	case fsm.EventUndoSuccessor:
		return fmt.Sprintf("the undo promotes %s, because the primary is lost%s", node, by)
	case fsm.EventUndoLossAccepted:
		return fmt.Sprintf("the undo promotes %s, and data loss was accepted%s", node, by)
	case fsm.EventMaintenanceBegun:
		return fmt.Sprintf("maintenance mode is on: PostgreSQL is not managed%s", by)
	case fsm.EventMaintenanceLossAccepted:
		return fmt.Sprintf("maintenance is ending, and data loss was accepted%s", by)
	case fsm.EventMaintenanceEnding:
		return fmt.Sprintf("maintenance is ending%s", by)
	case fsm.EventMaintenanceFailover:
		return fmt.Sprintf("maintenance ended: %s is no longer primary, and %s continues with the data of %s%s", node,
			s.Label(g), e.Subject, by)
	case fsm.EventMaintenanceEnded:
		return "maintenance ended: Matriarch manages PostgreSQL again"
	case fsm.EventUserSet:
		return fmt.Sprintf("user %s has the role %s%s%s", e.Subject, e.Role, when(!e.Time.IsZero(), " until "+stamp),
			by)
	case fsm.EventUserLoggedIn:
		return fmt.Sprintf("user %s logged in with a new key", e.Subject)
	case fsm.EventUserRemoved:
		return fmt.Sprintf("user %s removed%s", e.Subject, by)
	case fsm.EventRequest:
		if e.Audit == fsm.AuditSubscriptionRepair {
			return fmt.Sprintf("synchronous_commit of subscription %s %s", e.Subject, auditWording[e.Audit])
		}
		isAboutMember := e.Audit == fsm.AuditNodeTags || e.Audit == fsm.AuditNodeRemoval
		namesSettings := (e.Audit == fsm.AuditSettings || e.Audit == fsm.AuditConfigChange) && e.Subject != ""
		return auditWording[e.Audit] + when(isAboutMember, cmp.Or(e.Subject, "an unknown node")) +
			when(e.Audit == fsm.AuditRestart && e.Node != "", " of "+node) +
			when(namesSettings, " ("+e.Subject+")") + by
	case fsm.EventBackupEnded:
		if !e.Ending.Succeeded() {
			return fmt.Sprintf("backup failed: %s%s", EndingText(e.Ending), by)
		}
		return fmt.Sprintf("backup done%s", by)
	case fsm.EventBackupGone:
		return fmt.Sprintf("backup %s is no longer in the repository", e.Subject)
	case fsm.EventBackupDamaged:
		return fmt.Sprintf("backup %s is damaged", e.Subject)
	case fsm.EventArchiveGap:
		return fmt.Sprintf("%s%s", repoPrefix, wording.Gap(*cmp.Or(e.Gap, new(fsm.WALGap))))
	case fsm.EventRepositoryUnreadable:
		return fmt.Sprintf("%s cannot be read: %s", repo, e.Detail)
	case fsm.EventTimelineFileMissing:
		return fmt.Sprintf("the history file of timeline %d is missing or damaged in %s", e.Timeline, repo)
	case fsm.EventRepositoryUsable:
		return fmt.Sprintf("%s can be used again", repo)
	case fsm.EventRestoreTestEnded:
		if !e.Ending.Succeeded() {
			return fmt.Sprintf("%srestore test failed: %s%s", repoPrefix, EndingText(e.Ending), by)
		}
		return fmt.Sprintf("%srestore test passed in %s%s", repoPrefix,
			fsm.FormatDuration(e.Duration.Round(time.Second)), by)
	case fsm.EventRestoreTestPostponed:
		return fmt.Sprintf("%srestore test postponed: %s%s", repoPrefix, EndingText(e.Ending), by)
	case fsm.EventRestoreBegun:
		return fmt.Sprintf("point-in-time restore to %s started%s", ExactTime(e.Time, cmp.Or(zone, time.UTC)), by)
	case fsm.EventRestoreFinal:
		return "the restored copy is complete and replaces the data directory"
	case fsm.EventRestoreEnded:
		if !e.Ending.Succeeded() {
			return fmt.Sprintf("%s: %s", EndingText(e.Ending), causeWording[e.Cause])
		}
		return fmt.Sprintf("restored to %s", ExactTime(e.Time, cmp.Or(zone, time.UTC)))
	case fsm.EventLastKeepalive:
		return fmt.Sprintf("last keepalive of %s", node)
	case fsm.EventLastProbe:
		return fmt.Sprintf("last contact of a standby with %s", node)
	case fsm.EventLastLeaderContact:
		return fmt.Sprintf("last contact with the previous Raft leader; no keepalive of %s since", node)
	case fsm.EventLeaderElected:
		return "a new Raft leader takes over"
	case fsm.EventFenced:
		return fmt.Sprintf("%s stops: no Raft leader renews its lease", node)
	case fsm.EventClientsPaused:
		return fmt.Sprintf("writes are paused, and %s shuts down", node)
	case fsm.EventClientsResumed:
		return "clients are no longer held"
	case fsm.EventRecruiting:
		return e.Reason.String()
	case fsm.EventElectionWaiting:
		return ruleName(e.Rule)
	case fsm.EventStandbysAttached:
		return "the synchronous standbys acknowledge commits, which had to wait for them"
	}
	return ""
}

// describeOutage returns the cause of an outage that has begun on a node.
func describeOutage(node string, e fsm.Event) string {
	remark := when(!e.IsMeasured, "; the outage began earlier, and its start and first cause are unknown")
	switch {
	case e.LostMajority:
		return fmt.Sprintf("clients of %s had to wait, and it could not reach a majority of the Raft voters", node)
	case e.Probe != nil:
		return fmt.Sprintf("a test client fails on %s: %s%s", node, wording.ProbeFailure(*e.Probe), remark)
	}
	return fmt.Sprintf("commits on %s hang: %s%s", node, e.Fault, remark)
}

// HistoryEntry is an entry of a group's history, together with its English message.
type HistoryEntry struct {
	fsm.HistoryEntry
	By    string `json:"by,omitempty"`
	Label string `json:"label"` // one word for the category of the event, such as "backup"
	Name  string `json:"-"`     // the category as operators see it
	Text  string `json:"text"`
}

// History returns the history of a group, oldest first.
func History(s *fsm.State, g fsm.GroupID, zone *time.Location) (out []HistoryEntry) {
	for _, h := range s.History[g] {
		text := EntryText(s, g, h, zone)
		name := eventName(h.Kind)
		if h.Audit == fsm.AuditSubscriptionRepair {
			name = "subscription"
		}
		out = append(out, HistoryEntry{h, h.By.String(), eventLabels[h.Kind], name, text})
	}
	return out
}

// ruleName returns the name of the Raft leader's decision rule with the given ID. It returns the ID itself if this
// version does not know the rule.
func ruleName(id string) string {
	if i, known := decide.ClusterRuleIndex[id]; known {
		return decide.ClusterRules[i].Name
	}
	return id
}

// when returns the text if the condition holds, and otherwise nothing.
func when(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}
