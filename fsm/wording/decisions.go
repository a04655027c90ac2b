package wording

import "matriarch/fsm"

// decisionFormats holds the message formats for the reasons that package decide gives for its decisions. These reasons
// are never stored in the replicated state. The placeholders are the same as in reasonFormats.
var decisionFormats = map[fsm.ReasonCode]string{
	"no_rule": "no rule matched",

	// These reasons are about a node's server.
	"killing_after_silence": "the sentinel (fencing process) has not responded for %s and the lease has " +
		"expired: killing all PostgreSQL processes",
	"sentinel_gone": "the sentinel (fencing process) has exited: killing any remaining PostgreSQL processes " +
		"and starting a new sentinel",
	"writable_without_lease":  "PostgreSQL is still writable, but its lease (epoch %s) has expired",
	"writable_in_other_epoch": "PostgreSQL is writable under the lease of epoch %s, but the lease is now %s",
	"awaiting_leader_answer": "PostgreSQL is the primary (lease epoch %s); waiting for the Raft leader to " +
		"respond and for the local cluster state to catch up",
	"awaiting_newer_state": "PostgreSQL is the primary (lease epoch %s); waiting for the local cluster state, " +
		"which is at epoch %s, to catch up",
	"maintenance_over":   "maintenance mode has ended: Matriarch manages PostgreSQL again",
	"no_process_left":    "releasing the lease because all PostgreSQL processes have exited: %s",
	"not_running":        "PostgreSQL is not running",
	"superseded_primary": "a new cluster has replaced this one: stopping the primary",
	"superseded_running": "a new cluster has replaced this one: stopping PostgreSQL",
	"superseded_unmanaged": "a new cluster has replaced this one: killing a PostgreSQL server that " +
		"Matriarch did not start",
	"superseded_stopped": "a new cluster has replaced this one: PostgreSQL stays stopped until this " +
		"node joins the recovered cluster",
	"stepping_down":       "a %s was requested by %s: shutting down PostgreSQL cleanly",
	"stopping_to_release": "the lease of epoch %s is %s: stopping PostgreSQL to release the lease",
	"grant_used_up": "PostgreSQL was already promoted once under this lease (epoch %s), and needs a new " +
		"election to be promoted again: stopping it to release the lease",
	"job_running":      "action in progress: %s",
	"removed_stopping": "this node was removed from the cluster: stopping PostgreSQL",
	"removed":          "this node was removed from the cluster permanently",
	"awaiting_state":   "waiting to receive the cluster state",
	"backing_off":      "retrying in %s after this error: %s",
	"killing_frozen": "a PostgreSQL server that Matriarch did not start is suspended by a signal and cannot " +
		"respond: killing it",
	"foreign_data": "the data directory belongs to a different database cluster: its system identifier is " +
		"%s instead of %s; move the directory away, and this node will clone the primary",
	"damaged_holder": "%s; repair the file, or stop PostgreSQL and name another member with " +
		"'matriarch maintenance end --primary NODE'",
	"damaged_data":        "%s; repair the file, or run 'matriarch reinit %s' while there is a primary",
	"creating_data":       "no member has a data directory yet: running initdb on this node",
	"recording_system_id": "recording system identifier %s in the cluster state",
	"killing_unmanaged": "killing a writable PostgreSQL server that Matriarch did not start, because the lease " +
		"is %s; disable the service that starts this server",
	"cloning":               "%s: cloning from %s",
	"watching_standby":      "monitoring a standby that Matriarch did not start",
	"awaiting_clone_source": "this node has no usable data (%s); waiting for a primary to clone from",
	"adopting":              "adopting the running server as the primary (lease epoch %s)",
	"awaiting_adoption":     "waiting for the lease before adopting the running PostgreSQL server; the lease is %s",
	"repairing_roles": "PostgreSQL rejects all of Matriarch's logins, and there is no primary to repair the " +
		"roles: restarting PostgreSQL to repair them",
	"starting_standby": "PostgreSQL is not running%s: starting it as a standby",
	"rejoining_without_login": "PostgreSQL rejects Matriarch's logins (%s), but the roles are intact on the primary: " +
		"%s %s",
	"following_while_starting": "PostgreSQL is starting after a clean shutdown: following %s, which " +
		"has all its WAL",
	"server_unreachable": "PostgreSQL is not responding: %s",
	"raising_limits": "replay stopped at %s because a parameter such as max_connections is lower than on the " +
		"primary: restarting with the primary's values",
	"recording_timeline": "recording the new timeline in the cluster state (lease epoch %s)",
	"restoring_sync":     "synchronous_standby_names was changed outside Matriarch: restoring it",
	"slots_block_sync": "too few standbys are streaming to acknowledge commits: updating the members' replication " +
		"slots",
	"confirming_sync": "waiting until the new synchronous_standby_names is in effect: %s",
	"making_eligible": "failsafe mode is enabled: recording the members that this primary knows, because " +
		"only they may be promoted in a failover",
	"reconciling_slots": "updating the members' replication slots",
	"ensuring_roles":    "checking roles and databases",
	"primary_running":   "running as primary in lease epoch %s on timeline %s; the lease is valid for %s; %s",

	// These reasons are about a standby.
	"trimming_wal": "this node has WAL on timeline %s up to %s, but primary %s left that timeline at " +
		"%s: restarting to move the diverged WAL out of pg_wal before it is replayed",
	"leaving_promoted_relay": "timeline %s is not in the primary's history: disconnecting from %s",
	"leaving_to_rewind": "this node is on timeline %s at LSN %s, but the primary left that timeline at %s: " +
		"disconnecting from %s to rewind",
	"recording_lineage":   "%s has restarted as primary: recording its timeline %s",
	"leaving_ended_epoch": "the primary's lease (epoch %s) has ended: disconnecting from the former primary %s",
	"configuring_delayed": "applying the configuration while replay is delayed",
	"replaying_delayed": "replaying local WAL with recovery_min_apply_delay (at %s of %s) before following " +
		"the primary",
	"replay_held_up": "replay is blocked at %s: %s; streaming resumes when replay has finished",
	"replaying":      "replaying local WAL, at LSN %s",
	"cloning_foreign_timeline": "this node's timeline %s (created in lease epoch %s) is not in the primary's " +
		"history: cloning from %s; the old data directory is renamed, not deleted",
	"cloning_unrecorded_timeline": "Matriarch has no record of this node's timeline %s, and cannot verify that it is " +
		"in the primary's history: cloning from %s; the old data directory is renamed, not deleted",
	"rewinding": "this node is on timeline %s at LSN %s, but primary %s left that timeline at %s " +
		"for timeline %s: saving a copy of the diverged WAL, then rewinding",
	"awaiting_open_primary": "this node needs a rewind or a clone (its WAL history is %s); waiting for primary " +
		"%s to accept connections",
	"cloning_for_removed_wal":    "%s has removed the WAL this node needs: cloning from %s",
	"following":                  "following %s, epoch %s: %s",
	"leaving_abandoned_timeline": "timeline %s was abandoned: restarting to follow timeline %s of %s",
	"keeping_cascade_slots":      "updating the replication slots that this standby keeps for other standbys",
	"copying_slots":              "restarting to load the logical slots copied from %s",
	"ending_trial": "the trial of new parameters ('matriarch config try') has ended: restarting " +
		"with the previous values",
	"streaming":            "streaming from %s, epoch %s, timeline %s, at %s",
	"replaying_archive":    "replaying WAL from the archive, epoch %s, timeline %s, at %s",
	"connecting":           "connecting to %s, epoch %s, at %s",
	"fetching_removed_wal": "%s; reading the WAL that the upstream server does not send from the archive",
	"no_primary_to_follow": "there is no primary to follow: this node is on timeline %s at LSN %s, and the " +
		"lease is %s",
	"data_is_older_copy": "%s; the data directory was replaced by an older copy: restore the newer " +
		"directory if it still exists, because it may have commits that no other member has",

	// These reasons are about a group's lease and elections.
	"cluster_superseded": "a new cluster (incarnation %s) has replaced this one: " +
		"the old cluster elects no primary",
	"may_initialise":   "%s was chosen to create the first data directory",
	"initialising":     "waiting for %s to create the first data directory",
	"data_abandoned":   "an operator has removed the group with --accept-data-loss",
	"no_initialiser":   "a member",
	"awaiting_release": "the lease of epoch %s was revoked: waiting until %s releases it or it expires",
	"holder_not_seen": "%s holds the lease of epoch %s; no heartbeat since this node became Raft leader " +
		"%s ago",
	"holder_seen":            "%s holds the lease of epoch %s; last heartbeat %s ago",
	"too_few_recruits":       "cannot elect a primary safely: %s of %s member{s} answered after %s: %s%s%s",
	"awaiting_more_recruits": "enough members have answered (%s); waiting up to %s for %s more",
	"awaiting_healthy_recruit": "%s could be elected, but only as a last resort: waiting up to %s for %s " +
		"more member{s}",
	"failover_backoff":            "the last failover was %s ago, and the next must be %s later",
	"awaiting_crashed_primary":    "on_crash is set to stay: waiting up to %s for %s to restart%s",
	"awaiting_restarting_primary": "%s was shut down cleanly: waiting up to %s for it to start again%s",
	"awaiting_candidate":          "waiting up to %s for the requested candidate %s%s",
	"awaiting_last_primary": "automatic_failover is off: waiting until %s returns with every acknowledged " +
		"commit; to promote another member, enable automatic_failover or fail over manually%s",
	"no_electable_recruit": "%s member{s} answered, but none can become primary (each is tagged nofailover, " +
		"is on a timeline that Matriarch has no record of, or is behind a member that cannot be promoted)%s%s",

	// These reasons are about early failover.
	"asking_standbys":        "asking its standbys whether they can reach it",
	"probing":                "primary %s has not responded for %s; %s",
	"no_primary":             "there is no primary",
	"already_revoked":        "the lease is already revoked",
	"automatic_failover_off": "automatic_failover is off",
	"early_failover_off":     "early_failover is off",
	"asynchronous":           "replication is asynchronous",
	"single_member":          "there is only one member",
	"sync_unknown":           "the synchronous standbys are unknown",
	"too_few_standbys_up":    "too few standbys are up: %s",
	"no_standby_confirms":    "no standby is synchronous",

	// These reasons are about maintenance.
	"replacing_sentinel": "the sentinel (fencing process) has exited: starting a new one without touching " +
		"PostgreSQL",
	"last_known_maintenance": "not managing PostgreSQL: maintenance mode was on when this node last had contact with " +
		"the cluster",
	"watching_manual_start": "monitoring a PostgreSQL server that was started manually",
	"restoring_deadline":    "maintenance mode is ending: PostgreSQL will again be stopped if its lease expires",
	"under_maintenance":     "maintenance mode was started by %s: Matriarch is not managing PostgreSQL%s",

	// These reasons are about promotion.
	"replaying_without_delay": "elected primary for lease epoch %s: replaying WAL without delay before " +
		"promotion, at %s of %s",
	"unblocking_replay": "elected primary for lease epoch %s, but replay is blocked at %s of %s: %s; unblocking " +
		"replay",
	"replaying_for_promotion": "elected primary for lease epoch %s: replaying WAL before promotion, at %s",
	"declining_grant": "elected primary for lease epoch %s with WAL up to %s, but replay ended at %s on timeline " +
		"%s: releasing the lease",
	"bound_by_pledge": "elected primary for lease epoch %s, but the former primary may still be running in " +
		"failsafe mode: promotion waits for another %s",
	"promoting": "this node holds the lease of epoch %s (valid for %s): promoting at LSN %s",
	"awaiting_first_keepalive": "elected primary for lease epoch %s: waiting for the Raft leader to acknowledge " +
		"the first lease renewal",

	// These reasons are about a restore.
	"stopping_for_swap":          "the restored data directory is ready: stopping PostgreSQL to switch to it",
	"awaiting_stopped_primaries": "the restored data directory is ready; waiting until every primary has stopped",
	"upgrading":                  "the upgrade to PostgreSQL %s is in the phase %s",
	"installing_upgrade":         "switching to the upgraded data directory",
	"awaiting_first_clone":       "the data is from before the major upgrade; %s is cloned first",
	"former_data":                "the data is from before the major upgrade",
	"site_unconfirmed":           "site %s has been down, and cannot rule out that the standby site has taken over",
	"site_point_missed":          "the WAL of %s ends at %s, but the common point is at %s",
	"installing_copy":            "switching to the restored data directory; the former one is renamed, not deleted",

	// These reasons are about switchovers and restarts.
	"operation_due": "the %s scheduled by %s is due",
	"phase_done":    "%s: phase %s completed after %s",
	"phase_running": "%s: phase %s has been running for %s",

	// These reasons are about an unhealthy primary.
	"switching_from_unhealthy": "%s; switching over to %s",
	"unhealthy_stays":          "%s; it remains primary because %s",
	"unhealthy_failover_off":   "failover_on_unhealthy is off",
	"asynchronous_may_lose":    "replication is asynchronous, so a standby may be missing commits",
	"no_healthy_candidate":     "no standby can take over%s",
	"other_switchover":         "a switchover of another group is in progress",
	"switchover_refused":       "the switchover was refused: %s",
	"still_opening":            "it has not finished its promotion",

	// These reasons are about the candidates of a switchover.
	"already_primary":   "it is already the primary",
	"no_postgres":       "it does not run PostgreSQL",
	"tagged_nofailover": "it is tagged nofailover",
	"at_other_site":     "it is at site %s",
	"not_made_eligible": "in failsafe mode only members that the primary knows can be promoted, and " +
		"the primary has not yet recorded it as eligible",
	"not_promotable":           "it cannot be promoted",
	"candidate_cannot_restart": "it could not restart: %s; correct that, or promote it with 'matriarch failover'",
	"candidate_damaged":        "its data directory is damaged; clone it again with 'matriarch reinit %s'",
	"running_candidate_damaged": "it could not restart: %s; clone it again with 'matriarch reinit %s', or promote " +
		"it with 'matriarch failover'",
	"candidate_unhealthy":     "it is unhealthy: %s",
	"agent_silent":            "its agent is not responding",
	"agent_silent_for":        "its agent has not responded for %s",
	"candidate_delayed":       "its replay is delayed by %s; set its recovery_min_apply_delay to 0 first",
	"tagged_nostream":         "it receives WAL only from the archive; remove its nostream tag first",
	"tagged_replicatefrom":    "it streams from another standby; remove its replicatefrom tag first",
	"candidate_not_streaming": "it is not streaming from %s (last reported state: %s)",
	"nothing_reported":        "none",
	"not_synchronous":         "it is not a synchronous standby, so it may be missing commits",
	"strict_would_wait": "commits would block afterwards: strict synchronous replication requires %s " +
		"standby{s}, but %s would be available",

	// These reasons are about failsafe mode, in which a standby promises the primary not to be promoted.
	"pledge_other_group":     "it is not a standby in group %s",
	"pledge_invalid":         "internal error: it was asked to remain a standby for the invalid duration %s",
	"pledge_promoting":       "it is being promoted",
	"pledge_writable":        "its own PostgreSQL is writable or is being promoted (epoch %s)",
	"pledge_newer_epoch":     "it knows of a newer primary lease (epoch %s)",
	"pledge_epoch_over":      "the primary's lease (epoch %s) has ended",
	"pledge_leader_alive":    "it had contact with the Raft leader %s ago",
	"pledge_sentinel_silent": "its sentinel (fencing process) is not responding",
	"pledge_given":           "it will remain a standby for %s, so the primary can keep running",

	// These reasons are about a manual failover.
	"start_a_member":        "; start a member that has a copy of the data",
	"survivor_may_be_ahead": "; check %s first: it may have commits that %s is missing%s",

	// These reasons are about the state of a node.
	"by_following":      "following",
	"by_rewinding":      "rewinding to",
	"clone_interrupted": "a clone was interrupted",
	"no_data_directory": "no data directory",
	"last_exit":         " (it last exited with: %s)",
	"lease_free":        "not held by any node (last epoch: %s)",
	"lease_revoked":     "revoked (epoch %s, held by %s)",
	"lease_of_earlier_sentinel": "held by this node from before its sentinel (fencing process) restarted " +
		"(epoch %s)",
	"lease_held":            "held by %s (epoch %s)",
	"admits_readers":        "only read-only clients can connect",
	"admits_members":        "only read-only clients and other nodes can connect",
	"admits_all":            "all clients can connect",
	"commits_wait":          "commits wait for %s of the standbys %s",
	"commits_do_not_wait":   "commits do not wait for a standby",
	"standby_configuration": "applying the standby configuration: %s",
	"no_upstream":           "no upstream server",
	"upstream":              "replicating from %s",
	"via_relay":             "%s through %s",
	"via_archive":           "%s through the WAL archive",
	"configuration":         "applying the configuration: %s; %s; %s",

	// These reasons are about the voters.
	"voter_added":        "the cluster should have %s Raft voter{s} but has %s: %s becomes a voter",
	"voter_replaced":     "%s replaces %s as a Raft voter: %s",
	"tagged_never_voter": "it is tagged never_voter",
	"voter_silent":       "it has not responded for %s",
	"arbiter_preferred":  "an arbiter is preferred as a voter",
	"votes_spread":       "the voters should be spread, so that one failure cannot take their majority",
	"voter_demoted":      "the cluster should have %s Raft voter{s} but has %s: %s stops being a voter",
}
