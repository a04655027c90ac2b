package wording

import "matriarch/fsm"

// decisionFormats holds the message formats for the reasons that package decide gives for its decisions. These reasons
// are never stored in the replicated state. Each %s is replaced by the reason's next argument.
var decisionFormats = map[fsm.ReasonCode]string{
	"no_rule": "no rule matched",

	// These reasons are about a node's server.
	"killing_after_silence": "the sentinel has not answered for %s and the lease is over: killing every process " +
		"of PostgreSQL",
	"sentinel_gone": "the sentinel is gone: killing what is left of PostgreSQL and starting " +
		"another sentinel",
	"writable_without_lease":  "PostgreSQL is writable under epoch %s, whose lease is over",
	"writable_in_other_epoch": "PostgreSQL is writable under epoch %s, but the lease of group %s is %s",
	"awaiting_leader_answer": "PostgreSQL is writable under epoch %s; nothing is changed before the leader has " +
		"answered this agent and the state has caught up",
	"awaiting_newer_state": "PostgreSQL is writable under epoch %s; waiting until the state, which has epoch %s, " +
		"has caught up",
	"maintenance_over":   "the maintenance is over: PostgreSQL is managed again",
	"no_process_left":    "no process of PostgreSQL is left: %s",
	"not_running":        "it is not running",
	"superseded_primary": "a newer incarnation has replaced this cluster: stopping the primary",
	"superseded_running": "a newer incarnation has replaced this cluster: stopping PostgreSQL",
	"superseded_unmanaged": "a newer incarnation has replaced this cluster: killing the PostgreSQL that matriarch " +
		"did not start",
	"superseded_stopped": "a newer incarnation has replaced this cluster: PostgreSQL stays stopped until this " +
		"node has joined again",
	"stepping_down":       "a %s was asked for by %s: stopping cleanly",
	"stopping_to_release": "epoch %s is %s: stopping so that it can be given back",
	"grant_used_up": "epoch %s has made its timeline already: stopping so that the lease can " +
		"be given back",
	"job_running":      "%s is under way",
	"removed_stopping": "this node was removed from the cluster: stopping PostgreSQL",
	"removed":          "this node was removed from the cluster permanently",
	"awaiting_state":   "waiting for the cluster's state",
	"backing_off":      "trying again in %s after: %s",
	"killing_frozen":   "an unmanaged PostgreSQL is stopped by a signal and cannot answer: killing it",
	"foreign_data": "the data directory belongs to another database cluster: its system identifier is %s, that of " +
		"group %s is %s; move it away, and this node clones",
	"creating_data":       "group %s has no data yet and this node may create it",
	"recording_system_id": "recording system identifier %s for group %s",
	"killing_unmanaged": "a writable PostgreSQL that matriarch did not start runs here, while the lease of group " +
		"%s is %s: killing it; disable whatever starts it",
	"cloning":               "%s: cloning from %s",
	"watching_standby":      "a standby runs here that matriarch did not start: watching it",
	"awaiting_clone_source": "no usable data here (%s); waiting for a primary of group %s to clone from",
	"adopting":              "taking over the running server under epoch %s",
	"awaiting_adoption": "a PostgreSQL that matriarch did not start runs here; waiting for a lease to take it " +
		"over: group lease is %s",
	"repairing_roles": "PostgreSQL refuses every login of Matriarch's, and no primary is there to repair that: " +
		"starting again with the roles repaired",
	"starting_standby": "PostgreSQL is not running%s: starting it as a standby",
	"rejoining_without_login": "PostgreSQL refuses Matriarch's logins (%s), which the primary has repaired " +
		"there: %s %s",
	"following_while_starting": "PostgreSQL is starting after a clean shutdown: following %s, which " +
		"has all its WAL",
	"server_unreachable": "PostgreSQL does not answer: %s",
	"raising_limits": "replay stopped at %s, as the WAL was written with higher limits than those here: starting " +
		"again with those limits",
	"recording_timeline": "recording the timeline of epoch %s",
	"restoring_sync":     "synchronous_standby_names differs from the recorded set",
	"slots_block_sync": "too few standbys stream to confirm commits, and the members' replication " +
		"slots need work",
	"confirming_sync":   "waiting until %s of %s have all WAL",
	"making_eligible":   "failsafe: recording every member that this node knows as eligible for failover",
	"reconciling_slots": "the members' replication slots need work",
	"ensuring_roles":    "checking roles and databases",
	"primary_running": "primary of group %s, epoch %s, timeline %s, lease valid for %s, %s of %s " +
		"confirm commits",

	// These reasons are about a standby.
	"trimming_wal": "timeline %s ends at %s here, but %s left it at %s: restarting to set the rest aside before " +
		"it is replayed",
	"leaving_promoted_relay": "timeline %s is not of the primary's history: leaving %s",
	"leaving_to_rewind": "timeline %s stands at %s here, but the primary left it at %s: leaving %s, " +
		"to be rewound",
	"leaving_ended_epoch": "epoch %s ended: leaving %s",
	"configuring_delayed": "applying the settings while replay is delayed",
	"replaying_delayed": "replaying with recovery_min_apply_delay, at %s of %s; it follows the " +
		"primary after that",
	"replay_held_up": "replay stands at %s: %s; it streams again after that",
	"replaying":      "replaying, at %s",
	"cloning_foreign_timeline": "timeline %s here was made by epoch %s, another history than the primary's: " +
		"cloning from %s, the old directory is set aside",
	"rewinding": "timeline %s stands at %s here, but %s left it at %s and is on timeline %s: rewinding, the later " +
		"WAL is set aside first",
	"awaiting_open_primary":      "%s from %s; waiting until it is open",
	"cloning_for_removed_wal":    "%s has removed the WAL this node needs: cloning from %s",
	"following":                  "following %s, epoch %s: %s",
	"leaving_abandoned_timeline": "timeline %s was abandoned: restarting to follow timeline %s of %s",
	"keeping_cascade_slots":      "keeping slots only for the members that cascade from this node",
	"copying_slots":              "restarting to take over logical slots of %s",
	"ending_trial":               "restarting without the settings whose trial has ended",
	"streaming":                  "streaming from %s, epoch %s, timeline %s, at %s",
	"replaying_archive":          "replaying WAL from the archive, epoch %s, timeline %s, at %s",
	"connecting":                 "connecting to %s, epoch %s, at %s",
	"fetching_removed_wal":       "%s; getting the WAL it has removed from the archive",
	"no_primary_to_follow":       "standing at timeline %s, %s; group %s has no primary to follow: %s",
	"data_is_older_copy": "%s; the data directory here is an older copy than the one before: put that back, if it " +
		"is there, as it may have commits that no other member has",

	// These reasons are about a group's lease and elections.
	"cluster_superseded":          "incarnation %s has replaced this cluster: no primary is elected here",
	"may_initialise":              "%s may create the data directory of group %s",
	"initialising":                "group %s is being initialised by %s",
	"no_initialiser":              "no member yet",
	"awaiting_release":            "epoch %s of %s is revoked: waiting until it is given back or expires",
	"holder_not_heard":            "%s holds epoch %s, not heard since this Raft leader took over %s ago",
	"holder_heard":                "%s holds epoch %s, last heard %s ago",
	"too_few_recruits":            "%s of %s members recruited after %s: %s%s%s",
	"awaiting_more_recruits":      "%s recruited suffice; waiting %s for %s more",
	"awaiting_healthy_recruit":    "%s could be elected, but is or was unhealthy: waiting up to %s for %s more",
	"awaiting_recent_primary":     "%s took over %s ago and is up: waiting up to %s for it to come back%s",
	"awaiting_crashed_primary":    "on_crash is stay: waiting up to %s for %s%s",
	"awaiting_restarting_primary": "%s was shut down cleanly: waiting up to %s for it to start again%s",
	"awaiting_candidate":          "waiting up to %s for %s%s",
	"awaiting_last_primary": "group %s: automatic_failover is off: waiting until %s is back with every " +
		"acknowledged commit; switch it on, or fail over by hand, and another takes over%s",
	"no_electable_recruit": "%s members recruited, none may become primary (nofailover, a timeline that is not " +
		"the recorded one, or behind a node that may not)%s%s",

	// These reasons are about early failover.
	"asking_standbys":        "asking its standbys",
	"probing":                "%s has been silent for %s; %s",
	"no_primary":             "it has no primary",
	"already_revoked":        "the lease is revoked already",
	"automatic_failover_off": "automatic_failover is off",
	"early_failover_off":     "early_failover is off",
	"asynchronous":           "it replicates asynchronously",
	"single_member":          "it has one member",
	"sync_unknown":           "the synchronous set is unknown",
	"recent_early_failover":  "it failed over early %s ago",
	"too_few_standbys_up":    "not enough of its standbys are up: %s",
	"no_standby_confirms":    "no standby is synchronous",

	// These reasons are about maintenance.
	"replacing_sentinel": "the sentinel is gone: starting another, and leaving PostgreSQL alone",
	"last_known_maintenance": "PostgreSQL is left alone: when this node last had contact with its group, the " +
		"group was under maintenance",
	"watching_manual_start": "PostgreSQL was started by hand: watching it",
	"restoring_deadline":    "the maintenance ends: PostgreSQL gets its deadline back",
	"under_maintenance":     "group %s is under maintenance, begun by %s: PostgreSQL is left alone%s",

	// These reasons are about promotion.
	"replaying_without_delay": "epoch %s is granted; replaying without delay, at %s of %s",
	"unblocking_replay":       "epoch %s is granted; replay stands at %s of %s: %s; ending that",
	"replaying_for_promotion": "epoch %s is granted; replaying, at %s",
	"declining_grant": "epoch %s was granted for the WAL up to %s, but replay ended at %s on timeline %s: giving " +
		"the lease back",
	"bound_by_pledge": "epoch %s is granted, but this node pledged to a primary to stay a standby " +
		"for another %s",
	"promoting":                "epoch %s is ours for %s: promoting at %s",
	"awaiting_first_keepalive": "epoch %s is granted, its first keepalive is not answered yet",

	// These reasons are about a restore.
	"stopping_for_swap": "the restored copy is complete: stopping PostgreSQL to switch to it",
	"awaiting_stopped_primaries": "the restored copy is complete; waiting until the primaries of all groups " +
		"have stopped",
	"installing_copy": "the restored copy takes the place of the data, which is set aside",

	// These reasons are about switchovers and restarts.
	"operation_due": "the time of the %s planned by %s has come",
	"phase_done":    "%s: %s done after %s",
	"phase_running": "%s: phase %s for %s",

	// These reasons are about an unhealthy primary.
	"switching_from_unhealthy": "%s; switching over to %s",
	"unhealthy_stays":          "%s; it stays primary: %s",
	"unhealthy_failover_off":   "failover_on_unhealthy is off",
	"asynchronous_may_lose":    "it replicates asynchronously, so that a standby may lack commits",
	"unhealthy_cooldown":       "the group was taken from an unhealthy primary %s ago, and is left alone for %s",
	"no_healthy_candidate":     "no standby could take over%s",
	"healthy_may_lack_commits": "the healthy standbys may lack commits: %s%s",
	"other_switchover":         "a switchover of another group is under way",
	"switchover_refused":       "the switchover was refused: %s",
	"switchover_tried":         "a switchover was tried already",
	"recently_unhealthy":       "it was unhealthy %s ago",

	// These reasons are about the candidates of a switchover.
	"already_primary":         "it is the primary already",
	"no_postgres":             "it has no PostgreSQL",
	"tagged_nofailover":       "it is tagged nofailover",
	"not_made_eligible":       "the primary has not made it eligible for failover yet",
	"not_promotable":          "it cannot be promoted",
	"candidate_unhealthy":     "it is unhealthy: %s",
	"agent_silent":            "its agent is silent",
	"agent_silent_for":        "its agent has been silent for %s",
	"candidate_delayed":       "it replays %s late: set its recovery_min_apply_delay to 0 first",
	"tagged_nostream":         "it gets WAL from the archive only: remove its tag nostream first",
	"tagged_replicatefrom":    "it streams from another standby: remove its tag replicatefrom first",
	"candidate_not_streaming": "it does not stream from %s (last reported: %s)",
	"nothing_reported":        "nothing",
	"not_synchronous":         "it is not in the synchronous set, so it may lack commits",
	"strict_would_wait": "the group is strict, and its commits would wait: %s standbys have to confirm them, %s " +
		"would be there",

	// These reasons are about failsafe mode, in which a standby promises the primary not to be promoted.
	"pledge_other_group":     "it is not another member of group %s",
	"pledge_invalid":         "%s is not a valid pledge duration",
	"pledge_promoting":       "it is being promoted",
	"pledge_writable":        "its own PostgreSQL is writable, or about to be: epoch %s",
	"pledge_newer_epoch":     "it knows epoch %s",
	"pledge_epoch_over":      "epoch %s is over",
	"pledge_leader_heard":    "it heard the Raft leader %s ago",
	"pledge_sentinel_silent": "its sentinel does not answer",
	"pledge_given":           "it stays a standby for %s",

	// These reasons are about a manual failover.
	"start_a_member": "; start a member that has the group's data",

	// These reasons are about the state of a node.
	"by_following":              "following",
	"by_rewinding":              "rewinding to",
	"clone_interrupted":         "a clone was interrupted",
	"no_data_directory":         "no data directory",
	"last_exit":                 ", it last ended with: %s",
	"lease_free":                "free since epoch %s",
	"lease_revoked":             "revoked (epoch %s of %s)",
	"lease_of_earlier_sentinel": "of an earlier sentinel (epoch %s)",
	"lease_held":                "with %s, epoch %s",
	"no_upstream":               "follows no server",
	"upstream":                  "follows %s",
	"via_relay":                 "%s through %s",
	"via_archive":               "%s through the archive",
	"configuration":             "access %s, %s of %s confirm, %s",

	// These reasons are about the voters.
	"voter_added":        "%s voters wanted, there are %s: %s gets a vote",
	"voter_replaced":     "%s gets a vote in place of %s: %s",
	"tagged_never_voter": "it is tagged never_voter",
	"voter_silent":       "it has been silent for %s",
	"arbiter_preferred":  "an arbiter votes where there is one",
	"votes_spread":       "no group or zone shall have a majority of the votes",
	"voter_demoted":      "%s voters wanted, there are %s: %s loses its vote",
}
