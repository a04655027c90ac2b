package rest

import (
	"encoding/json"
	"slices"
	"strings"

	"matriarch/internal/view"
)

// resource is a read-only endpoint that returns a part of the node's status as JSON.
type resource struct {
	view       func(view.Status) any
	needsState bool
	// public lists the JSON fields that an unauthenticated client may see. Health checks and monitoring need these
	// fields, and none holds an address, a setting, a file name or free text. If public is nil, the whole resource
	// needs a credential.
	public []string
}

var resources = map[string]resource{
	"/patroni":  {view: func(st view.Status) any { return buildNodeStatus(st) }, public: publicNodeFields},
	"/failsafe": {view: failsafeView, public: publicFailsafeFields},
	"/cluster":  {view: clusterView, needsState: true, public: publicClusterFields},
	"/problems": {view: problemsView, needsState: true},
	"/history":  {view: historyView, needsState: true},
	"/config":   {view: configView, needsState: true},
}

// publicNodeFields lists the JSON fields that an unauthenticated client sees in /patroni and in the responses to health
// checks.
var publicNodeFields = []string{
	"state", "role", "postmaster_start_time", "server_version", "timeline", "pending_restart",
	"scheduled_restart.schedule", "xlog.location", "xlog.received_location", "xlog.replayed_location",
	"xlog.replayed_timestamp", "xlog.paused", "replication_state", "sync_standby", "quorum_standby",
	"replication.application_name", "replication.state", "replication.sync_state", "replication.sync_priority",
	"replication.lag", "pause", "cluster_unlocked", "dcs_last_seen", "failsafe_mode_is_active", "watchdog_failed",
	"patroni.version", "patroni.scope", "patroni.name", "group", "lease_remaining_ms", "fault", "raft.leader",
	"raft.term", "raft.state", "raft.applied",
}

var publicFailsafeFields = []string{
	"failsafe", "failsafe_active", "since", "lease_remaining_ms", "pledge_remaining_ms",
}

var publicClusterFields = []string{
	"members.name", "members.role", "members.state", "members.timeline", "members.pending_restart",
	"members.scheduled_restart.schedule", "members.group", "members.receive_lsn", "members.receive_lag",
	"members.replay_lsn", "members.replay_lag", "members.lsn", "members.lag", "scope", "pause",
	"scheduled_switchover.at", "scheduled_switchover.from", "scheduled_switchover.to", "raft.leader", "raft.term",
	"raft.state", "raft.applied",
}

// keepPublicFields returns the part of a resource that a client without a credential may see.
func keepPublicFields(whole any, public []string) (out any) {
	b, err := json.Marshal(whole)
	if err != nil || decodeBody(b, &out) != nil {
		return nil
	}
	dropPrivateFields(out, "", public)
	return out
}

// dropPrivateFields removes from the decoded JSON value v every field whose dotted path is not listed in public. Array
// indexes are not part of a path.
func dropPrivateFields(v any, prefix string, public []string) {
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			dropPrivateFields(item, prefix, public)
		}
	case map[string]any:
		for key, value := range v {
			switch field := prefix + key; {
			case slices.Contains(public, field):
			case slices.ContainsFunc(public, func(f string) bool { return strings.HasPrefix(f, field+".") }):
				dropPrivateFields(value, field+".", public)
			default:
				delete(v, key)
			}
		}
	}
}
