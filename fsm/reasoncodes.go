package fsm

import (
	"fmt"
	"strings"
)

// These codes are parts of other reasons.
var (
	// The arguments of ReasonList are shown one after another.
	ReasonList   = ReasonCode("list")
	ReasonRemark = declareReason("remark", func(a arguments) string { // a reason that is appended in parentheses
		return fmt.Sprintf(" (%s)", a[0])
	})
	ReasonAbout = declareReason("about", func(a arguments) string { // subject, reason
		return fmt.Sprintf("%s: %s", a[0], a[1])
	})
	ReasonPair = declareReason("pair", func(a arguments) string { // two items of an enumeration
		return fmt.Sprintf("%s, %s", a[0], a[1])
	})
	ReasonAndMore = declareReason("and_more", func(a arguments) string { // items, number of omitted items
		return fmt.Sprintf("%s, and %s more", a[0], a[1])
	})
	ReasonAuthor = declareReason("author", func(a arguments) string { // the fields of an Author
		return Author{Kind: AuthorKind(a[0]), Name: a[1], Host: a[2], Comment: a[3]}.String()
	})

	// Only release 0.1.0 has stored ReasonRefused.
	ReasonRefused = declareReason("refused", func(a arguments) string { // refusal, author
		return strings.Replace(a[0], "{by}", a[1], 1)
	})
)

// These codes explain an election.
var (
	ReasonRecruiting = declareReason("recruiting", func(a arguments) string { // group, epoch, number of members
		return fmt.Sprintf("%s has no primary (last lease epoch: %s): starting an election among %s", GroupLabel(a[0]),
			a[1], FormatCount(a[2], "member"))
	})
	// The arguments of ReasonElected are: node, LSN, timeline, choice, number of answers, K, size of S.
	ReasonElected = declareReason("elected", func(a arguments) string {
		commits := "commits will not wait for a standby"
		if a[5] != "0" {
			commits = fmt.Sprintf("commits will wait for %s of %s", a[5], FormatCount(a[6], "standby"))
		}
		return fmt.Sprintf("%s was elected at LSN %s on timeline %s: %s; %s answered; %s", a[0], a[1], a[2], a[3],
			FormatCount(a[4], "member"), commits)
	})
	ReasonBestRecruit  = declareFixedReason("best_recruit", "it is the best candidate")
	ReasonLastPrimary  = declareFixedReason("last_primary", "it was the primary until its clean shutdown")
	ReasonLossAccepted = declareReason("loss_accepted", func(a arguments) string { // author, remark
		return fmt.Sprintf("%s chose it and accepts the loss of any commits that it is missing%s", a[0], a[1])
	})
	ReasonBytesLost = declareReason("bytes_lost", func(a arguments) string { // bytes, last holder
		return fmt.Sprintf("%s bytes of WAL that %s had reported", a[0], a[1])
	})
	ReasonSyncSetUnknown = declareFixedReason("sync_set_unknown", "the synchronous standbys are unknown because "+
		"the cluster state was rebuilt: every member must answer, or an operator must choose the node whose data to "+
		"trust (matriarch failover --candidate NODE --trust)")
	ReasonVisibleWALMissing = declareReason("visible_wal_missing", func(a arguments) string { // epoch
		return fmt.Sprintf("the members that answered are missing WAL from an earlier primary (lease epoch %s), and "+
			"clients may have read those changes", a[0])
	})
	ReasonNoSyncStandby = declareFixedReason("no_sync_standby",
		"only the last primary is known to have every acknowledged commit, because no standby was synchronous")
	ReasonStandbysMissing = declareReason("standbys_missing", func(a arguments) string { // K, size of S, nodes
		return fmt.Sprintf("a commit may exist on only %s of the %s, and %s did not answer", a[0], FormatCount(a[1],
			"synchronous standby"), a[2])
	})
	// The arguments of ReasonAwaitingAsyncPrimary are: last holder, time left.
	ReasonAwaitingAsyncPrimary = declareReason("awaiting_async_primary", func(a arguments) string {
		return fmt.Sprintf("replication is asynchronous: waiting for the last primary %s to return, for up to %s", a[0],
			a[1])
	})
	ReasonNoCandidate = declareFixedReason("no_candidate", "no candidate has answered")
	// The arguments of ReasonCandidateLags are: node, bytes, last holder, maximum_lag.
	ReasonCandidateLags = declareReason("candidate_lags", func(a arguments) string {
		return fmt.Sprintf("replication is asynchronous, and %s is %s bytes behind the last known position of %s, "+
			"which exceeds maximum_lag (%s)", a[0], a[1], a[2], a[3])
	})
	ReasonOldTimeline = declareReason("old_timeline", func(a arguments) string { // timeline
		return fmt.Sprintf("it is still on timeline %s, but the setting check_timeline requires the newest timeline",
			a[0])
	})
	ReasonNotEligible = declareFixedReason("not_eligible",
		"the last primary is not aware that this member joined, and may still be accepting writes in failsafe mode")
	ReasonOlderCopy = declareFixedReason("older_copy", "its data directory was replaced by an older copy, and "+
		"may be missing commits that it acknowledged; restore the newer directory if it still exists")
	ReasonReplayStalled = declareReason("replay_stands_still", func(a arguments) string { // replayed LSN, readable LSN
		return fmt.Sprintf("its replay stands still at %s, although its WAL continues to %s", a[0], a[1])
	})
	ReasonWALDamaged = declareReason("wal_damaged", func(a arguments) string { // readable LSN, expected LSN
		return fmt.Sprintf("its WAL is damaged or missing: it is readable up to %s, but previously reached %s", a[0],
			a[1])
	})
	// The arguments of ReasonWALBehindReport are: LSN, timeline, reported LSN, reported timeline.
	ReasonWALBehindReport = declareReason("wal_behind_report", func(a arguments) string {
		return fmt.Sprintf("its WAL ends at %s on timeline %s, but it previously reported %s on timeline %s: its "+
			"data directory is an older copy, or its WAL is damaged or missing", a[0], a[1], a[2], a[3])
	})
)

// These codes explain the end of a lease.
var (
	// The arguments of ReasonFailoverRequested are: operation, candidate, author.
	ReasonFailoverRequested = declareReason("failover_requested", func(a arguments) string {
		return fmt.Sprintf("%s to %s requested by %s", a[0], a[1], a[2])
	})
	ReasonBestStandby  = declareFixedReason("best_standby", "the best standby")
	ReasonHolderSilent = declareReason("holder_silent", func(a arguments) string { // node, duration, probes
		return fmt.Sprintf("primary %s has not responded for %s, and its standbys cannot reach it (%s)", a[0], a[1],
			a[2])
	})
	ReasonHolderRebooted = declareReason("holder_rebooted", func(a arguments) string { // node
		return fmt.Sprintf("the host of %s has rebooted since that node became primary", a[0])
	})
	ReasonHolderUnhealthy = declareReason("holder_unhealthy", func(a arguments) string { // node, fault
		return fmt.Sprintf("%s is unhealthy: %s", a[0], a[1])
	})
	// The arguments of ReasonHolderNotStopping are: node, operation, duration.
	ReasonHolderNotStopping = declareReason("holder_not_stopping", func(a arguments) string {
		return fmt.Sprintf("%s was asked to shut down for a %s, but is still running after %s", a[0], a[1], a[2])
	})
	ReasonPortAnswers = declareFixedReason("port_answers", "the primary's port responds")
	ReasonPortTimeout = declareReason("port_timeout", func(a arguments) string { // milliseconds
		return fmt.Sprintf("the primary's port did not respond within %s ms", a[0])
	})
	ReasonPortError = declareReason("port_error", func(a arguments) string { // error
		return "could not connect to the primary's port: " + a[0]
	})
	ReasonReceiverActive = declareReason("receiver_active", func(a arguments) string { // milliseconds
		return fmt.Sprintf("received a message from the primary %s ms ago", a[0])
	})
	ReasonNodeStopping   = declareFixedReason("node_stopping", "the node is being stopped")
	ReasonServerEnded    = declareFixedReason("server_ended", "PostgreSQL has exited")
	ReasonStoppedCleanly = declareFixedReason("stopped_cleanly", "PostgreSQL was shut down cleanly")
)

// These codes are sent by the sentinel, and say how a server has ended.
var (
	ReasonExited   = declareFixedReason("exited", "the postmaster exited without a stop request from Matriarch")
	ReasonShutDown = declareReason("shut_down", func(a arguments) string { // mode
		return fmt.Sprintf("Matriarch stopped PostgreSQL (%s shutdown)", a[0])
	})
	ReasonLeaseEnds = declareReason("lease_ends", func(a arguments) string { // epoch, time left
		return fmt.Sprintf("the lease of epoch %s expires in %s", a[0], a[1])
	})
	ReasonLeaseEnded = declareReason("lease_ended", func(a arguments) string { // epoch, time since
		return fmt.Sprintf("the lease of epoch %s expired %s ago", a[0], a[1])
	})
	ReasonNoDeadline = declareFixedReason("no_deadline",
		"the adopted primary did not receive a lease within the grace period")
	ReasonPromotedOutside = declareFixedReason("promoted_outside", "PostgreSQL was promoted outside Matriarch")
)

// These codes explain a change of the synchronous set.
var (
	ReasonSyncStep = declareReason("sync_step", func(a arguments) string { // K, nodes, reason
		return fmt.Sprintf("as an intermediate step, commits wait for %s of the standbys %s: %s", a[0], a[1], a[2])
	})
	ReasonSyncOff = declareReason("sync_off", func(a arguments) string { // former K, former nodes
		return fmt.Sprintf("synchronous replication was turned off: commits no longer wait for %s of the standbys %s",
			a[0], a[1])
	})
	ReasonSyncCount = declareReason("sync_count", func(a arguments) string { // K, nodes, former K, replication
		return fmt.Sprintf("commits now wait for %s of the standbys %s instead of %s (replication: %s)", a[0], a[1],
			a[2], a[3])
	})
	ReasonSyncInherited = declareReason("sync_inherited", func(a arguments) string { // K, nodes
		return fmt.Sprintf("commits wait for %s of the standbys %s instead of Patroni's standby names", a[0], a[1])
	})
	ReasonSyncJoin = declareReason("sync_join", func(a arguments) string { // node, bytes
		return fmt.Sprintf("%s becomes a synchronous standby: it is streaming, and is %s behind", a[0],
			FormatCount(a[1], "byte"))
	})
	ReasonSyncLeave = declareReason("sync_leave", func(a arguments) string { // node, reason
		return fmt.Sprintf("%s is no longer a synchronous standby: %s", a[0], a[1])
	})
	ReasonNotMember      = declareFixedReason("not_member", "it is not a member")
	ReasonStandbyMissing = declareReason("standby_missing", func(a arguments) string { // duration
		return "it has not been streaming for " + a[0]
	})
	ReasonStandbyLags = declareReason("standby_lags", func(a arguments) string { // bytes, maximum_lag_on_syncnode
		return fmt.Sprintf("it is %s bytes behind, which exceeds maximum_lag_on_syncnode (%s)", a[0], a[1])
	})
	ReasonStandbyBehind = declareReason("standby_behind", func(a arguments) string { // duration
		return fmt.Sprintf("it has flushed (or, for remote_apply, replayed) no further WAL for %s", a[0])
	})
	ReasonNoSyncTag = declareFixedReason("no_sync_tag", "it is shutting down, tagged nosync, or at the standby site")
	ReasonCascades  = declareReason("cascades", func(a arguments) string { // upstream
		return fmt.Sprintf("it is configured to stream from %s (replicatefrom)", a[0])
	})
	ReasonDelayed = declareFixedReason("delayed",
		"it is a delayed standby, and enough other standbys acknowledge commits")
	ReasonPrimaryZone = declareFixedReason("primary_zone",
		"it is in the primary's zone, and enough standbys in other zones acknowledge commits")
)

// These codes explain the end of an operation, a backup, a restore or a restore test.
var (
	ReasonRestart = declareReason("restart", func(a arguments) string { // node
		return "restart of " + a[0]
	})
	ReasonSwitchover = declareReason("switchover", func(a arguments) string { // node, candidate
		return fmt.Sprintf("switchover %s -> %s", a[0], a[1])
	})
	ReasonRestarted = declareReason("restarted", func(a arguments) string { // node, group, pause
		return fmt.Sprintf("restarted %s, the primary%s%s", a[0], GroupLabel(a[1]).Of(), a[2])
	})
	// The arguments of ReasonSwitchedOver are: group, former primary, new primary, pause.
	ReasonSwitchedOver = declareReason("switched_over", func(a arguments) string {
		return fmt.Sprintf("switched over %s: %s -> %s%s", GroupLabel(a[0]), a[1], a[2], a[3])
	})
	ReasonWritesPaused = declareReason("writes_paused", func(a arguments) string { // milliseconds
		return fmt.Sprintf(", writes paused %s ms", a[0])
	})
	ReasonBlockersEnded = declareReason("blockers_ended", func(a arguments) string { // transactions
		return "terminated blocking transactions: " + a[0]
	})
	ReasonSessionsHeld = declareReason("sessions_held", func(a arguments) string { // milliseconds
		return fmt.Sprintf("the proxies held new transactions for %s ms while open ones finished", a[0])
	})
	ReasonSessionsEnded = declareReason("sessions_ended", func(a arguments) string { // number
		return "sessions that could not move: " + a[0]
	})
	ReasonSessionEnded = declareReason("session_ended", func(a arguments) string { // PID, user, database, obstacle
		return fmt.Sprintf("process %s (user \"%s\", database \"%s\"): %s", a[0], a[1], a[2], a[3])
	})
	ReasonShardMove   = declareFixedReason("shard_move", "shard move, ")
	ReasonNoSuccessor = declareReason("no_successor", func(a arguments) string { // error
		return "no standby can take over: " + a[0]
	})
	ReasonSlotsUnprotected = declareReason("slots_unprotected", func(a arguments) string { // slots
		return fmt.Sprintf("these logical slots would be lost, and their consumers would miss changes: %s; keep each "+
			"with 'matriarch slots add NAME', or accept the loss with 'matriarch switchover --force'", a[0])
	})
	ReasonSlotsNotCopied = declareReason("slots_not_copied", func(a arguments) string { // node, condition
		return fmt.Sprintf("%s: %s; retry later, or use --force to switch over without the slot", a[0], a[1])
	})
	ReasonMetadataPending = declareReason("metadata_pending", func(a arguments) string { // error
		return "could not update all rows of pg_dist_node while clients were paused (Matriarch will retry): " + a[0]
	})
	ReasonOverdue = declareReason("overdue", func(a arguments) string { // duration
		return fmt.Sprintf("it was scheduled for %s ago, but there was no Raft leader to start it", a[0])
	})
	ReasonPhaseTimeout = declareReason("phase_timeout", func(a arguments) string { // phase, limit
		return fmt.Sprintf("phase %s timed out after %s", a[0], a[1])
	})
	ReasonCandidateLeft = declareReason("candidate_left", func(a arguments) string { // node
		return fmt.Sprintf("candidate %s is no longer a synchronous standby", a[0])
	})
	ReasonCandidateBehind = declareReason("candidate_behind", func(a arguments) string { // node, best recruit, remark
		return fmt.Sprintf("%s is behind %s%s", a[0], a[1], a[2])
	})
	ReasonCandidateSilent = declareReason("candidate_silent", func(a arguments) string { // node, remark
		return fmt.Sprintf("%s did not take part in the election%s", a[0], a[1])
	})
	ReasonOutage = declareReason("outage", func(a arguments) string { // operation, duration, reason, remark
		return fmt.Sprintf("%s: there has been no primary for %s: %s%s; the election continues as a failover", a[0],
			a[1], a[2], a[3])
	})
	ReasonCancelled = declareReason("cancelled", func(a arguments) string { // author
		return "cancelled by " + a[0]
	})
	ReasonReplaced = declareReason("replaced", func(a arguments) string { // author
		return fmt.Sprintf("replaced by a failover that %s requested", a[0])
	})
	ReasonBackupsOff   = declareFixedReason("backups_off", "backups are turned off (setting backup)")
	ReasonTesterSilent = declareReason("tester_silent", func(a arguments) string { // node
		return fmt.Sprintf("node %s, which was running the restore test, is not responding", a[0])
	})
	ReasonRestoreAborted = declareReason("restore_aborted", func(a arguments) string { // author
		return "aborted by " + a[0]
	})
	ReasonRestoreOvertaken = declareReason("restore_overtaken", func(a arguments) string { // group
		return fmt.Sprintf("%s elected a primary during the restore; run the restore again", GroupLabel(a[0]))
	})

	// The arguments of ReasonSession are database, group, address, shard move, PID, user, application, state, age and
	// remark.
	ReasonSession = declareReason("session", func(a arguments) string {
		return fmt.Sprintf("database %s of group %s at %s: %spid %s, user %s, application %s, %s for %s%s", a[0], a[1],
			a[2], a[3], a[4], a[5], a[6], a[7], a[8], a[9])
	})
)

// These codes explain why Matriarch waits for an operator. Their messages name the command to run.
var (
	ReasonAcceptLossByHand = declareReason("accept_loss_by_hand", func(a arguments) string { // group, node, node
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch failover%s --candidate "+
			"%s --accept-data-loss' to continue with the data of %s", GroupLabel(a[0]).Flag(), a[1], a[2])
	})
	ReasonTrustByHand = declareReason("trust_by_hand", func(a arguments) string { // group, node, node
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch failover%s --candidate "+
			"%s --trust' to continue with the data of %s", GroupLabel(a[0]).Flag(), a[1], a[2])
	})
	ReasonRecoverByHand = declareReason("recover_by_hand", func(a arguments) string { // group, node, node
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch recover' and then "+
			"'matriarch failover%s --candidate %s --trust' to continue with the data of %s", GroupLabel(a[0]).Flag(),
			a[1], a[2])
	})
	ReasonCandidateReadOnly = declareFixedReason("candidate_read_only", "it would not accept writes, because of a "+
		"parameter such as default_transaction_read_only; 'matriarch status' shows the fix")
	ReasonEndWithLoss = declareReason("end_with_loss", func(a arguments) string { // node, group, node
		return fmt.Sprintf("To continue with the data of %s and lose such commits, run 'matriarch maintenance end%s "+
			"--primary %s --accept-data-loss'", a[0], GroupLabel(a[1]).Flag(), a[2])
	})
	ReasonOtherHistory = declareFixedReason("other_history",
		"this node needs 'matriarch reinit', because its WAL history differs from that of")
	ReasonFailoverOff = declareReason("failover_off", func(a arguments) string { // group, last holder, group
		return fmt.Sprintf("%s has no primary, and automatic_failover is off; bring %s back, enable automatic "+
			"failover (matriarch config set%s automatic_failover=true), or fail over manually", GroupLabel(a[0]), a[1],
			GroupLabel(a[2]).Flag())
	})
	// The arguments of ReasonOtherSystemID are: local system identifier, group, its system identifier.
	ReasonOtherSystemID = declareReason("other_system_id", func(a arguments) string {
		return fmt.Sprintf("the data directory belongs to a different database cluster (system identifier %s, but %s "+
			"has %s), for example after pg_upgrade or initdb; restore the former directory to end maintenance mode, "+
			"or create a new cluster from this one with 'matriarch bootstrap --adopt'", a[0], GroupLabel(a[1]), a[2])
	})
	ReasonMaintenanceEnding = declareReason("maintenance_ending", func(a arguments) string { // group
		return fmt.Sprintf("; maintenance mode ends when the primary's agent responds. If that node is lost, choose "+
			"another primary with 'matriarch maintenance end%s --primary NODE'", GroupLabel(a[0]).Flag())
	})
	ReasonRewindStopped = declareReason("rewind_stopped", func(a arguments) string { // unfinished work, node
		return fmt.Sprintf("%s; rewind_failure is set to stop, so the data directory stays unchanged until you run "+
			"'matriarch reinit %s'", a[0], a[1])
	})
	ReasonAwaitingSwap = declareReason("awaiting_swap", func(a arguments) string { // node
		return fmt.Sprintf("waiting for %s to replace its data directory with the restored one; run 'matriarch "+
			"restore --abort' to keep the former data", a[0])
	})
)

// These reasons say why a major upgrade was aborted.
var (
	ReasonUpgradeCancelled  = declareFixedReason("upgrade_cancelled", "an operator cancelled it")
	ReasonUpgradeNodeSilent = declareReason("upgrade_node_silent", func(a arguments) string { // node
		return a[0] + " stopped responding"
	})
	ReasonUpgradeOvertaken = declareReason("upgrade_overtaken", func(a arguments) string { // node
		return a[0] + " was elected primary in the meantime"
	})
	ReasonUpgradeUncleanStop = declareReason("upgrade_unclean_stop", func(a arguments) string { // node
		return a[0] + " did not record a clean shutdown"
	})
)

// These codes explain a clone.
var (
	ReasonCloning = declareReason("cloning", func(a arguments) string { // why, source
		return fmt.Sprintf("%s: cloning from %s", a[0], a[1])
	})
	// The arguments of ReasonTimelineUnrecorded are: timeline, source.
	ReasonTimelineUnrecorded = declareReason("cloning_unrecorded_timeline", func(a arguments) string {
		return fmt.Sprintf("Matriarch has no record of this node's timeline %s, and cannot verify that it is in the "+
			"primary's history: cloning from %s; the old data directory is renamed, not deleted", a[0], a[1])
	})
	// The arguments of ReasonTimelineForeign are: timeline, its epoch, source.
	ReasonTimelineForeign = declareReason("cloning_foreign_timeline", func(a arguments) string {
		return fmt.Sprintf("this node's timeline %s (created in lease epoch %s) is not in the primary's history: "+
			"cloning from %s; the old data directory is renamed, not deleted", a[0], a[1], a[2])
	})
	ReasonWALRemoved = declareReason("cloning_for_removed_wal", func(a arguments) string { // primary, source
		return fmt.Sprintf("%s has removed the WAL this node needs: cloning from %s", a[0], a[1])
	})
	ReasonCloneInterrupted = declareFixedReason("clone_interrupted", "a clone was interrupted")
	ReasonNoDataDirectory  = declareFixedReason("no_data_directory", "no data directory")
	ReasonFormerData       = declareFixedReason("former_data", "the data is from before the major upgrade")
)
