package view

import (
	"cmp"
	"fmt"
	"strings"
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

// eventWording holds, for each kind of history event, a one-word label and the template of its message. EventText fills
// in the placeholders in braces.
var eventWording = map[fsm.EventKind]struct{ label, text string }{
	fsm.EventInitialised: {"initialised", "{node} created the first data directory"},
	fsm.EventGranted:     {"granted", "{node} was elected primary: {reason}"},
	fsm.EventPromoted:    {"promoted", "{node} was promoted at {lsn}, from timeline {parent} to {timeline}"},
	fsm.EventOpened:      {"opened", "{node} is primary and accepting connections{cause}"},
	fsm.EventRevoked:     {"revoked", "{reason}"},
	fsm.EventReleased:    {"released", "{node} is no longer primary: {reason}"},
	fsm.EventExpired:     {"expired", "{node} is no longer primary: its lease expired without a keepalive"},
	fsm.EventCloning:     {"clone", "{node} can neither catch up nor be rewound: {reason}"},
	fsm.EventUnhealthy:   {"unhealthy", "{node} is unhealthy: {fault}"},
	fsm.EventHealthy:     {"healthy", "{node} is healthy again; the fault was: {fault}"},
	fsm.EventRecovered: {
		"recovered",
		"the cluster state was rebuilt (incarnation {number}): the former synchronous standbys are unknown",
	},
	fsm.EventSuperseded: {
		"superseded",
		"a new cluster (incarnation {number}) has replaced this one: no primary is elected here",
	},

	fsm.EventSyncProposed:   {syncLabel, "{reason}"},
	fsm.EventSyncOverridden: {syncLabel, "synchronous_standby_names on {node} was changed outside Matriarch"},
	fsm.EventReplication:    {"replication", "replication is {after}; it was {before}{, by}"},
	fsm.EventParameters:     {"parameters", "PostgreSQL's parameters changed (revision {number}): {subject}{, by}"},
	fsm.EventFailsafeOn: {
		"failsafe",
		"failsafe mode is on: without a Raft majority, the primary keeps running while it reaches every member{, by}",
	},
	fsm.EventFailsafeOff: {
		"failsafe",
		"failsafe mode is off: without a Raft majority, the primary stops when its lease expires{, by}",
	},
	fsm.EventFailoverOn:    {"paused", "automatic failover was turned on{, by}"},
	fsm.EventFailoverOff:   {"paused", "automatic failover was turned off{, by}"},
	fsm.EventRetired:       {"retired", "group retired: it will be removed from the Citus metadata{, by}"},
	fsm.EventDataAbandoned: {"retired", "the group's data was abandoned: it gets no primary again{, by}"},
	fsm.EventReinstated:    {"retired", "group will be added to the Citus metadata again{, by}"},
	fsm.EventSlotAdded:     {"slot", "slot {slot} is permanent"},
	fsm.EventSlotReset:     {"slot", "slot {slot} may be created again"},
	fsm.EventSlotDropped:   {"slot", "slot {slot} is no longer permanent"},
	fsm.EventSlotUnsafe:    {"slot", "slot {subject} is unsafe: its consumer may be ahead of the new primary"},
	fsm.EventSlotLost:      {"slot", "slot {subject} was lost: the primary does not have it, or its WAL"},
	fsm.EventSlotSafe:      {"slot", "slot {subject} is no longer reported as unsafe"},

	fsm.EventOperationPlanned:        {"operation", "{operation} planned for {rfc3339} by {by}"},
	fsm.EventOperationUnplanned:      {"operation", "scheduled {operation} will not run: {ending}"},
	fsm.EventOperationRefused:        {"operation", "aborted: the planned {operation} could not start: {ending}"},
	fsm.EventOperationBegun:          {"operation", "{operation}{ to node} requested by {by}{cause}"},
	fsm.EventOperationEnded:          {"operation", "{ending}{; reason}"},
	fsm.EventUpgrade:                 {"upgrade", "upgrade to PostgreSQL {number}{, by}: {subject}{; reason}"},
	fsm.EventSiteMoveBegun:           {"site", "a site switchover to {subject} began{, by}"},
	fsm.EventSiteMoveEnded:           {"site", "the site switchover ended at {subject}{, by}"},
	fsm.EventSiteFailover:            {"site", "site {subject} took over in a site failover{, by}"},
	fsm.EventSiteResumed:             {"site", "site {subject} was confirmed as active after an outage{, by}"},
	fsm.EventTakeover:                {"takeover", "the takeover from Patroni entered the stage {subject}{, by}"},
	fsm.EventUndoSuccessor:           {"takeover", "the undo promotes {node}, because the primary is lost{, by}"},
	fsm.EventUndoLossAccepted:        {"takeover", "the undo promotes {node}, and data loss was accepted{, by}"},
	fsm.EventMaintenanceBegun:        {"maintenance", "maintenance mode is on: PostgreSQL is not managed{, by}"},
	fsm.EventMaintenanceLossAccepted: {"maintenance", "maintenance is ending, and data loss was accepted{, by}"},
	fsm.EventMaintenanceEnding:       {"maintenance", "maintenance is ending{, by}"},
	fsm.EventMaintenanceFailover: {
		"maintenance",
		"maintenance ended: {node} is no longer primary, and {group} continues with the data of {subject}{, by}",
	},
	fsm.EventMaintenanceEnded: {"maintenance", "maintenance ended: Matriarch manages PostgreSQL again"},
	fsm.EventUserSet:          {"user", "user {subject} has the role {role}{ until}{, by}"},
	fsm.EventUserLoggedIn:     {"user", "user {subject} logged in with a new key"},
	fsm.EventUserRemoved:      {"user", "user {subject} removed{, by}"},
	fsm.EventRequest:          {"request", "{, by}"}, // appended to the text from auditWording

	fsm.EventBackupEnded:          {backupLabel, "backup done{, by}"},
	fsm.EventBackupGone:           {backupLabel, "backup {subject} is no longer in the repository"},
	fsm.EventBackupDamaged:        {backupLabel, "backup {subject} is damaged"},
	fsm.EventArchiveGap:           {backupLabel, "{repo: }{gap}"},
	fsm.EventRepositoryUnreadable: {backupLabel, "{repo} cannot be read: {detail}"},
	fsm.EventTimelineFileMissing: {
		backupLabel,
		"the history file of timeline {timeline} is missing or damaged in {repo}",
	},
	fsm.EventRepositoryUsable:     {backupLabel, "{repo} can be used again"},
	fsm.EventRestoreTestEnded:     {backupLabel, "{repo: }restore test passed in {duration}{, by}"},
	fsm.EventRestoreTestPostponed: {backupLabel, "{repo: }restore test postponed: {ending}{, by}"},
	fsm.EventRestoreBegun:         {"restore", "point-in-time restore to {time} started{, by}"},
	fsm.EventRestoreFinal:         {"restore", "the restored copy is complete and replaces the data directory"},
	fsm.EventRestoreEnded:         {"restore", "restored to {time}"},

	fsm.EventLastKeepalive:     {"silent", "last keepalive of {node}"},
	fsm.EventLastProbe:         {"silent", "last contact of a standby with {node}"},
	fsm.EventLastLeaderContact: {"silent", "last contact with the previous Raft leader; no keepalive of {node} since"},
	fsm.EventLeaderElected:     {"leader", "a new Raft leader takes over"},
	fsm.EventFenced:            {"fenced", "{node} stops: no Raft leader renews its lease"},
	fsm.EventClientsPaused:     {"paused", "writes are paused, and {node} shuts down"},
	fsm.EventClientsResumed:    {"resumed", "writes are resumed"},
	fsm.EventRecruiting:        {"election", "{reason}"},
	fsm.EventElectionWaiting:   {"waiting", "{rule}"},
	fsm.EventStandbysAttached:  {"attached", "the synchronous standbys acknowledge commits"},
}

// auditWording holds the message template for each kind of audited user request.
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
	fsm.AuditNodeTags:           "change of the tags of {member}",
	fsm.AuditNodeRemoval:        "removal of {member}",
}

// failureWording holds the message templates for an operation, a backup, a restore or a restore test that did not
// succeed.
var failureWording = map[fsm.EventKind]string{
	fsm.EventOperationEnded:   "aborted: {ending}",
	fsm.EventBackupEnded:      "backup failed: {ending}{, by}",
	fsm.EventRestoreTestEnded: "{repo: }restore test failed: {ending}{, by}",
	fsm.EventRestoreEnded:     "{ending}: {cause}",
}

var causeWording = map[fsm.Cause]string{
	fsm.CauseOtherPrimary:  "{primary} became primary instead",
	fsm.CauseLeaseReleased: "{primary} lost the lease in phase {phase}: {reason}",
	fsm.CauseLeaseExpired:  "{primary} lost the lease in phase {phase}: its lease expired without a keepalive",
	fsm.CauseLeaseRevoked:  "the lease was revoked: {reason}",
	fsm.CauseHasAllWAL:     ", with all WAL of the previous primary",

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
	case e.Cause == "":
		return wording.Describe(e.Reason) + wording.Hint(e.Hint)
	}
	reason := wording.Describe(e.Reason)
	return fillPlaceholders(causeWording[e.Cause],
		"{primary}", e.Primary, "{phase}", string(e.InPhase), "{reason}", reason)
}

// EventText returns the message for one event in a group's history. Times are shown in the given zone, or in UTC if
// zone is nil.
func EventText(s *fsm.State, g fsm.GroupID, e fsm.Event, zone *time.Location) string {
	template := auditWording[e.Audit] + eventWording[e.Kind].text
	if failure, ok := failureWording[e.Kind]; ok && !e.Ending.Succeeded() {
		template = failure
	}
	if e.Kind == fsm.EventGranted && e.Reason.Code == fsm.ReasonElected {
		template = "{reason}" // This reason already says which node was elected.
	}
	node := s.Name(e.Node)
	repo := wording.RepositoryName(e.Repo)
	stamp := e.Time.Format(time.RFC3339)
	by, reason := wording.Author(e.By), wording.Describe(e.Reason)
	if zone != nil {
		stamp = Time(e.Time, zone)
	}
	gap := wording.Gap(*cmp.Or(e.Gap, new(fsm.WALGap)))
	return fillPlaceholders(s.Label(g).Expand(template),
		"{node}", node, "{ to node}", when(e.Node != "" && e.Operation != fsm.Restart, " to "+node),
		"{by}", by, "{, by}", when(by != "", ", requested by "+by),
		"{repo}", repo, "{repo: }", when(len(s.Groups[g].Backups.Repositories) > 1, repo+": "),
		"{rfc3339}", stamp, "{ until}", when(!e.Time.IsZero(), " until "+stamp),
		"{time}", Time(e.Time, cmp.Or(zone, time.UTC)), "{duration}", fsm.FormatDuration(e.Duration.Round(time.Second)),
		"{operation}", string(e.Operation), "{cause}", causeWording[e.Cause], "{ending}", EndingText(e.Ending),
		"{subject}", e.Subject, "{detail}", e.Detail, "{role}", string(e.Role), "{number}", fmt.Sprint(e.Number),
		"{timeline}", fmt.Sprint(e.Timeline), "{parent}", fmt.Sprint(e.Parent), "{lsn}", e.LSN.String(),
		"{before}", e.Before.String(), "{after}", e.After.String(), "{slot}", fmt.Sprint(e.Slot), "{gap}", gap,
		"{member}", cmp.Or(e.Subject, "an unknown node"), "{fault}", wording.Describe(e.Fault),
		"{reason}", reason, "{; reason}", when(reason != "", "; "+reason), "{rule}", ruleName(e.Rule),
	)
}

// fillPlaceholders replaces the placeholders in a template. Its other arguments are pairs of a placeholder in braces
// and its value. The inserted values are not searched, so they may contain braces. A strings.Replacer does the same,
// but building one for each event is the largest cost of a status.
func fillPlaceholders(template string, pairs ...string) string {
	var out strings.Builder
	for {
		start := strings.IndexByte(template, '{')
		if start < 0 {
			return out.String() + template
		}
		placeholder, value := "{", "{"
		for i := 0; i < len(pairs); i += 2 {
			if strings.HasPrefix(template[start:], pairs[i]) {
				placeholder, value = pairs[i], pairs[i+1]
				break
			}
		}
		out.WriteString(template[:start])
		out.WriteString(value)
		template = template[start+len(placeholder):]
	}
}

// HistoryEntry is an entry of a group's history, together with its English message.
type HistoryEntry struct {
	fsm.HistoryEntry
	By    string `json:"by,omitempty"`
	Label string `json:"label"` // one word for the category of the event, such as "backup"
	Text  string `json:"text"`
}

// History returns the history of a group, oldest first.
func History(s *fsm.State, g fsm.GroupID, zone *time.Location) (out []HistoryEntry) {
	for _, h := range s.History[g] {
		text := EventText(s, g, h.Event, zone)
		out = append(out, HistoryEntry{h, wording.Author(h.By), eventWording[h.Kind].label, text})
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
