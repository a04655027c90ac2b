package fsm

import (
	"reflect"
	"time"
)

func init() { register(sanitizeText, RecordRequest{}) }

// AuditKind identifies a user's request in a history event of kind EventRequest. Package view has the text for each
// kind.
type AuditKind string

// These requests are recorded in the history.
const (
	AuditRestart            AuditKind = "restart"
	AuditReinit             AuditKind = "reinit"
	AuditReload             AuditKind = "reload"
	AuditLeaderTransfer     AuditKind = "leader_transfer"
	AuditRepositoryCheck    AuditKind = "repository_check"
	AuditRepositoryCreation AuditKind = "repository_creation"
	AuditRestoreTest        AuditKind = "restore_test"
	AuditRestoreAbort       AuditKind = "restore_abort"
	AuditCitusRebalance     AuditKind = "citus_rebalance"
	AuditCitusStop          AuditKind = "citus_stop"
	AuditCitusDrain         AuditKind = "citus_drain"
	AuditCitusPassword      AuditKind = "citus_set_password"
	AuditCitusUndrain       AuditKind = "citus_undrain"
	AuditCitusRemove        AuditKind = "citus_remove"
	AuditCitusUpdate        AuditKind = "citus_update"
	AuditCertificateRenewal AuditKind = "certificate_renewal"
	AuditTakeoverStep       AuditKind = "takeover_step"
	AuditKeyRotation        AuditKind = "key_rotation"
	AuditSnapshot           AuditKind = "snapshot"
	AuditSlotPut            AuditKind = "slot_put"
	AuditSlotDrop           AuditKind = "slot_drop"
	AuditSlotClearUnsafe    AuditKind = "slot_clear_unsafe"
	AuditSettings           AuditKind = "settings" // Event.Subject lists the changed keys.
	AuditConfigChange       AuditKind = "config_change"
	AuditTokenPut           AuditKind = "token_put"
	AuditTokenDrop          AuditKind = "token_drop"
	AuditUpgradeAbort       AuditKind = "upgrade_abort"
	AuditUpgradeFinish      AuditKind = "upgrade_finish"
	AuditNodeTags           AuditKind = "node_tags"    // Event.Subject is the node's name, if the node is a member.
	AuditNodeRemoval        AuditKind = "node_removal" // Event.Subject is the node's name, if the node is a member.
)

// AuditSubscriptionRepair is the only kind that no user requests. It means that a primary has turned synchronous_commit
// on for the subscriptions in Event.Subject. It has no command of its own, because a primary makes this change before
// a rolling upgrade is finished.
const AuditSubscriptionRepair AuditKind = "subscription_repair"

// RecordRequest is the command that adds a user's request to the history. It is used for requests that change nothing
// else in the state, such as a reload.
type RecordRequest struct {
	Node    NodeID    `json:"node,omitempty"`
	What    AuditKind `json:"what"`
	Subject string    `json:"subject,omitempty"`
	By      Author    `json:"by"`
}

// Kind implements Command.
func (RecordRequest) Kind() string { return "record_request" }

// apply adds the user's request to the history, unless the last history entry records the same request and is less than
// a minute old. One CLI command may send the request to every node, but should appear only once.
func (c RecordRequest) apply(e transition) Result {
	all := e.GroupIDs()
	if len(all) == 0 {
		return done
	}
	id := all[0]
	if n, ok := e.Nodes[c.Node]; ok && !n.IsArbiter() {
		id = n.Group
	}
	event := Event{Kind: EventRequest, Node: c.Node, Audit: c.What, Subject: c.Subject, By: c.By}
	if past := e.History[id]; len(past) > 0 {
		last := past[len(past)-1]
		if reflect.DeepEqual(last.Event, event) && e.at.Sub(last.At) < time.Minute {
			return done
		}
	}
	e.record(e.Groups[id], event)
	return done
}
