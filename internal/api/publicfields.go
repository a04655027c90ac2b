package api

import (
	"bytes"
	"encoding/json"
	"strings"

	"matriarch/internal/view"
)

// resource is a path that shows a part of the state as JSON.
type resource struct {
	view       func(view.Status) any
	needsState bool
	// public says for every field whether a client without a credential sees it. Public fields are those that health
	// checks and monitoring need, and include no address, setting, file or text. A field that is not listed is private,
	// and fails a test. If the map is nil, the whole resource needs a credential.
	public map[string]bool
}

func resources() map[string]resource {
	return map[string]resource{
		"/patroni":  {view: func(st view.Status) any { return nodeStatus(st) }, public: publicNodeFields},
		"/failsafe": {view: func(st view.Status) any { return failsafeView(st) }, public: publicFailsafeFields},
		"/cluster":  {view: clusterView, needsState: true, public: publicClusterFields},
		"/troubles": {view: problemsView, needsState: true},
		"/history":  {view: historyView, needsState: true},
		"/config":   {view: configView, needsState: true},
	}
}

// publicNodeFields also applies to the bodies of health checks.
var publicNodeFields = map[string]bool{
	"state": true, "role": true, "postmaster_start_time": true, "server_version": true, "timeline": true,
	"pending_restart": true, "scheduled_restart.schedule": true,
	"xlog.location": true, "xlog.received_location": true, "xlog.replayed_location": true,
	"xlog.replayed_timestamp": true, "xlog.paused": true,
	"replication_state": true, "sync_standby": true, "quorum_standby": true,
	"replication.application_name": true, "replication.state": true, "replication.sync_state": true,
	"replication.sync_priority": true, "replication.lag": true,
	"pause": true, "cluster_unlocked": true, "dcs_last_seen": true, "failsafe_mode_is_active": true,
	"watchdog_failed": true,
	"patroni.version": true, "patroni.scope": true, "patroni.name": true, "group": true, "lease_remaining_ms": true,
	"sick":        true,
	"raft.leader": true, "raft.term": true, "raft.state": true, "raft.applied": true,

	"pending_restart_reason": false, "tags": false, "database_system_identifier": false, "epoch": false,
	"fence": false, "sick_text": false, "rule": false, "reason": false,
}

var publicFailsafeFields = map[string]bool{
	"failsafe": true, "failsafe_active": true, "since": true, "lease_remaining_ms": true, "word_remaining_ms": true,

	"reason": false, "without": false,
}

var publicClusterFields = map[string]bool{
	"members.name": true, "members.role": true, "members.state": true, "members.timeline": true,
	"members.pending_restart": true, "members.scheduled_restart.schedule": true, "members.group": true,
	"members.receive_lsn": true, "members.receive_lag": true, "members.replay_lsn": true,
	"members.replay_lag": true, "members.lsn": true, "members.lag": true,
	"scope": true, "pause": true, "scheduled_switchover.at": true, "scheduled_switchover.from": true,
	"scheduled_switchover.to": true, "raft.leader": true, "raft.term": true, "raft.state": true,
	"raft.applied": true,

	"members.api_url": false, "members.host": false, "members.port": false, "members.tags": false,
	"members.pending_restart_reason": false, "members.epoch": false, "members.fence": false,
	"incarnation": false, "troubles": false,
}

// keepPublicFields returns the part of a resource that a client without a credential may see.
func keepPublicFields(whole any, public map[string]bool) any {
	var out any
	b, err := json.Marshal(whole)
	if err != nil {
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber() // positions in the WAL are longer than a float
	if d.Decode(&out) != nil {
		return nil
	}
	dropPrivateFields(out, "", public)
	return out
}

// dropPrivateFields removes every field that is not public. A list adds nothing to a field's name.
func dropPrivateFields(v any, under string, public map[string]bool) {
	switch v := v.(type) {
	case []any:
		for _, x := range v {
			dropPrivateFields(x, under, public)
		}
	case map[string]any:
		for key, x := range v {
			field := under + key
			switch {
			case public[field]:
			case hasFields(field, public):
				dropPrivateFields(x, field+".", public)
			default:
				delete(v, key)
			}
		}
	}
}

func hasFields(field string, public map[string]bool) bool {
	for f := range public {
		if strings.HasPrefix(f, field+".") {
			return true
		}
	}
	return false
}
