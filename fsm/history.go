package fsm

import (
	"reflect"
	"slices"
	"time"
)

func init() {
	register(sanitizeText, RecordTiming{}, RecordSessions{}, RecordClone{}, RecordTermination{})
}

// EventKind is the type of an event in a group's history. Package view has the message for each kind, which shows the
// fields of Event that the kind uses.
type EventKind string

// These events concern a group's lease and its primary.
const (
	EventInitialised EventKind = "initialised"
	EventGranted     EventKind = "granted"
	EventPromoted    EventKind = "promoted"
	EventOpened      EventKind = "opened"
	EventRevoked     EventKind = "revoked"
	EventReleased    EventKind = "released"
	EventExpired     EventKind = "expired"
	EventUnhealthy   EventKind = "unhealthy"
	EventHealthy     EventKind = "healthy"
	EventRecovered   EventKind = "recovered"
	EventSuperseded  EventKind = "superseded"
	EventTerminated  EventKind = "terminated" // Subject is the database, and Detail describes the transaction.
	// An outage begins when a primary reports that its clients fail. Fault or Probe has the cause.
	EventOutageBegun EventKind = "outage_begun"
	EventOutageEnded EventKind = "outage_ended"
)

// These events concern replication and settings.
const (
	EventSyncProposed   EventKind = "sync_proposed"
	EventSyncOverridden EventKind = "sync_overridden"
	EventFalseStandby   EventKind = "false_standby" // Subject is its role, and Detail its address.
	EventCloning        EventKind = "cloning"
	EventReplication    EventKind = "replication"
	EventParameters     EventKind = "parameters"
	EventFailsafeOn     EventKind = "failsafe_on"
	EventFailsafeOff    EventKind = "failsafe_off"
	EventFailoverOn     EventKind = "automatic_failover_on"
	EventFailoverOff    EventKind = "automatic_failover_off"
	EventRetired        EventKind = "retired"
	EventDataAbandoned  EventKind = "data_abandoned"
	EventReinstated     EventKind = "reinstated"
	EventSlotAdded      EventKind = "slot_added"
	EventSlotReset      EventKind = "slot_reset"
	EventSlotDropped    EventKind = "slot_dropped"
	EventSlotUnsafe     EventKind = "slot_unsafe"
	EventSlotLost       EventKind = "slot_lost"
	EventSlotSafe       EventKind = "slot_safe"
)

// These events concern operators and the work that they request.
const (
	EventOperationPlanned        EventKind = "operation_planned"
	EventOperationUnplanned      EventKind = "operation_unplanned" // A scheduled operation was dropped.
	EventOperationRefused        EventKind = "operation_refused"   // A scheduled operation could not begin.
	EventOperationBegun          EventKind = "operation_begun"
	EventOperationEnded          EventKind = "operation_ended"
	EventMaintenanceBegun        EventKind = "maintenance_begun"
	EventMaintenanceLossAccepted EventKind = "maintenance_loss_accepted"
	EventMaintenanceEnding       EventKind = "maintenance_ending"
	EventMaintenanceFailover     EventKind = "maintenance_failover" // The maintenance ended with another primary.
	EventMaintenanceEnded        EventKind = "maintenance_ended"
	EventTakeover                EventKind = "takeover" // Subject is the new stage.
	EventUpgrade                 EventKind = "upgrade"  // Subject is the new phase, and Number the version.
	EventUndoSuccessor           EventKind = "undo_successor"
	EventUndoLossAccepted        EventKind = "undo_loss_accepted"
	EventUserSet                 EventKind = "user_set"
	EventUserLoggedIn            EventKind = "user_logged_in"
	EventUserRemoved             EventKind = "user_removed"
	// A user requested something that changes no state, such as a reload.
	EventRequest EventKind = "request"
)

// These events concern the sites. Subject is a site.
const (
	EventSiteMoveBegun EventKind = "site_move_begun"
	EventSiteMoveEnded EventKind = "site_move_ended"
	EventSiteFailover  EventKind = "site_failover"
	EventSiteResumed   EventKind = "site_resumed"
)

// These events concern backups and restores.
const (
	EventBackupEnded          EventKind = "backup_ended"
	EventBackupGone           EventKind = "backup_gone"
	EventBackupDamaged        EventKind = "backup_damaged"
	EventArchiveGap           EventKind = "archive_gap"
	EventRepositoryUnreadable EventKind = "repository_unreadable"
	EventTimelineFileMissing  EventKind = "timeline_file_missing"
	EventRepositoryUsable     EventKind = "repository_usable"
	EventRestoreTestEnded     EventKind = "restore_test_ended"
	EventRestoreTestPostponed EventKind = "restore_test_postponed"
	EventRestoreBegun         EventKind = "restore_begun"
	EventRestoreFinal         EventKind = "restore_final" // The restored data is about to replace the primary's data.
	EventRestoreEnded         EventKind = "restore_ended"
)

// These events occur only in a Timing, which breaks down the duration of a change of primary.
const (
	EventLastKeepalive     EventKind = "last_keepalive"
	EventLastProbe         EventKind = "last_probe"
	EventLastLeaderContact EventKind = "last_leader_contact"
	EventLeaderElected     EventKind = "leader_elected"
	EventFenced            EventKind = "fenced"
	EventClientsPaused     EventKind = "clients_paused"
	EventClientsResumed    EventKind = "clients_resumed"
	EventRecruiting        EventKind = "recruiting"
	EventElectionWaiting   EventKind = "election_waiting"
	EventStandbysAttached  EventKind = "standbys_attached"
)

// EndsLease reports whether the event takes the lease from its holder.
func (k EventKind) EndsLease() bool {
	return k == EventRevoked || k == EventReleased || k == EventExpired
}

// ChangesPrimary reports whether the event is a step of a change of primary.
func (k EventKind) ChangesPrimary() bool {
	return k.EndsLease() || k == EventGranted || k == EventPromoted || k == EventOpened
}

// IsOutage reports whether the event is the beginning or the end of an outage.
func (k EventKind) IsOutage() bool { return k == EventOutageBegun || k == EventOutageEnded }

// RuleClass is the category of a rule in the decision tables of package decide, such as "no_quorum". Other packages
// check a rule's class instead of its id, so that they do not depend on individual rules.
type RuleClass string

// Event is something that happened in a group. Each kind uses only a few of the fields.
type Event struct {
	Kind      EventKind     `json:"kind"`
	Node      NodeID        `json:"node,omitempty"`
	By        Author        `json:"by,omitzero"`
	Operation OperationKind `json:"operation,omitempty"`
	Audit     AuditKind     `json:"audit,omitempty"`
	Cause     Cause         `json:"cause,omitempty"`
	Class     RuleClass     `json:"class,omitempty"`
	Ending    Ending        `json:"ending,omitzero"`

	Timeline Timeline `json:"timeline,omitempty"`
	Parent   Timeline `json:"parent,omitempty"`
	LSN      LSN      `json:"lsn,omitempty"`

	Subject string    `json:"subject,omitempty"` // Subject names a user, a backup, a node or parameters.
	Number  uint64    `json:"number,omitempty"`  // Number is an incarnation or a revision.
	Time    time.Time `json:"time,omitzero"`     // Time is a scheduled time, a restore target or an expiry.
	// Duration is the length of a restore test or of an outage so far, or the time since the lease holder's last
	// keepalive.
	Duration time.Duration `json:"duration,omitempty"`
	Repo     int           `json:"repo,omitempty"` // Repo is a Repository.ID.
	Role     Role          `json:"role,omitempty"`
	Fault    Condition     `json:"fault,omitzero"`
	Probe    *ProbeFailure `json:"probe,omitempty" since:"4"`
	Slot     *Slot         `json:"slot,omitempty"`
	Gap      *WALGap       `json:"gap,omitempty"`
	Before   Replication   `json:"before,omitzero"`
	After    Replication   `json:"after,omitzero"`

	// IsMeasured means that the Duration of an outage counts from its start. For LostMajority, see Outage.
	IsMeasured   bool `json:"measured,omitempty" since:"4"`
	LostMajority bool `json:"lost_majority,omitempty" since:"4"`

	// Rule is the id of the decision rule that caused the event, and Detail is an error message of the backup tool.
	// Both are only for display. The code of a Reason may delay an election, but no safety rule reads it.
	Rule   string `json:"rule,omitempty"`
	Reason Reason `json:"reason,omitzero"`
	Detail string `json:"detail,omitempty"`
}

// HistoryEntry is an event in a group's history.
type HistoryEntry struct {
	Index uint64    `json:"index"`
	At    time.Time `json:"at"`
	Epoch Epoch     `json:"epoch"`
	Event

	Timing *Timing `json:"timing,omitempty"` // Only an EventOpened has a timing.
}

// record appends an event to a group's history, after truncating the event's strings and replacing their control
// characters. The strings are changed in place, so the caller must not pass an event that points into the immutable
// state.
func (e transition) record(g Group, event Event) {
	sanitizeStrings(reflect.ValueOf(&event).Elem())
	entry := HistoryEntry{Index: e.index, At: e.at, Epoch: g.Epoch, Event: event}
	e.History[g.ID] = appendBounded(e.History[g.ID], maxHistory, entry)
}

// recordSwitch records in the history that a boolean setting has changed. The event's kind is ifTrue or ifFalse,
// depending on the new value.
func (e transition) recordSwitch(g Group, value bool, ifTrue, ifFalse EventKind, by Author) {
	event := Event{Kind: ifFalse, By: by}
	if value {
		event.Kind = ifTrue
	}
	e.record(g, event)
}

// Timing says how long each step of a change of primary took, by the monotonic clock of one node. No decision
// depends on it.
type Timing struct {
	Steps   []TimedEvent `json:"steps"`              // Writes stop at the first step and resume at the last.
	AtLeast bool         `json:"at_least,omitempty"` // Writes may have stopped before the first step.
	// LostMajority means that the lease ended just after the cluster had been without a Raft majority.
	LostMajority bool `json:"lost_majority,omitempty" since:"4"`
}

// TimedEvent is one step of a change of primary, with its time.
type TimedEvent struct {
	MS int64 `json:"ms"` // MS is the time since the first step, in milliseconds.
	Event
}

// RecordTiming is the command that records how long a change of primary took. The timing is attached to the history
// event in which the epoch's primary opened to clients.
type RecordTiming struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"`
	Timing Timing  `json:"timing"`
}

// Kind implements Command.
func (RecordTiming) Kind() string { return "record_timing" }

// apply stores how long a change of primary took. If a timing is already stored, apply keeps it: a second timing comes
// from a later Raft leader, which has observed fewer of the steps.
func (c RecordTiming) apply(e transition) Result {
	past := slices.Clone(e.History[c.Group])
	for i, h := range past {
		if h.Kind == EventOpened && h.Epoch == c.Epoch && h.Timing == nil && len(c.Timing.Steps) > 0 {
			past[i].Timing = &c.Timing
			e.History[c.Group] = past
		}
	}
	return done
}

// RecordSessions is the command that records what a switchover or restart has cost the proxies' sessions. That is known
// only after the operation has ended, so the reason is attached to the history event of that end.
type RecordSessions struct {
	Group  GroupID `json:"group"`
	Epoch  Epoch   `json:"epoch"` // the epoch that the operation has begun
	Reason Reason  `json:"reason"`
}

// Kind implements Command.
func (RecordSessions) Kind() string { return "record_sessions" }

func (c RecordSessions) apply(e transition) Result {
	past := slices.Clone(e.History[c.Group])
	for i, h := range past {
		if h.Kind == EventOperationEnded && h.Ending.Succeeded() && h.Epoch == c.Epoch {
			past[i].Reason = c.Reason
			e.History[c.Group] = past
		}
	}
	return done
}

// RecordClone is the command that records why a node replaces its data directory with a clone.
type RecordClone struct {
	Node   NodeID `json:"node"`
	Reason Reason `json:"reason"`
}

// Kind implements Command.
func (RecordClone) Kind() string { return "record_clone" }

func (c RecordClone) apply(e transition) Result {
	if n, isMember := e.Nodes[c.Node]; isMember && !n.IsArbiter() {
		e.record(e.Groups[n.Group], Event{Kind: EventCloning, Node: c.Node, Reason: c.Reason})
	}
	return done
}

// RecordTermination is the command that records a transaction which was terminated, because it kept pg_dist_node from
// pointing to a new primary.
type RecordTermination struct {
	Node        NodeID `json:"node"` // Node is the primary that had the transaction.
	Database    string `json:"database"`
	Transaction string `json:"transaction"` // Transaction is only for display.
}

// Kind implements Command.
func (RecordTermination) Kind() string { return "record_termination" }

func (c RecordTermination) apply(e transition) Result {
	if n, isMember := e.Nodes[c.Node]; isMember && !n.IsArbiter() {
		event := Event{Kind: EventTerminated, Node: n.ID, Subject: c.Database, Detail: c.Transaction}
		e.record(e.Groups[n.Group], event)
	}
	return done
}
