package fsm

import (
	"fmt"
	"strings"
	"time"

	"matriarch/fsm/coded"
)

// These codes are parts of other reasons.
var (
	// ReasonRemark is appended to another reason.
	ReasonRemark = coded.Declare1(reasonCode("remark"), func(remark arg[Reason]) string {
		return fmt.Sprintf(" (%s)", remark)
	})
	aboutEntry  = reasonCode("about")
	ReasonAbout = coded.Declare2(aboutEntry, describeSubject[string, Reason])
	// ReasonDetailed is stored like ReasonAbout, but its subject is a reason.
	ReasonDetailed = coded.Declare2(aboutEntry, describeSubject[Reason, string])
	ReasonPair     = coded.Declare2(reasonCode("pair"), func(
		first arg[coded.Former[Reason]], second arg[Reason],
	) string {
		return fmt.Sprintf("%s, %s", first, second)
	})
	ReasonAndMore = coded.Declare2(reasonCode("and_more"), func(items arg[Reason], omitted arg[int]) string {
		return fmt.Sprintf("%s, and %s more", items, omitted)
	})
	ReasonAuthor = coded.Declare4(reasonCode("author"), func(
		kind arg[AuthorKind], name arg[string], host arg[coded.Host], comment arg[coded.Comment],
	) string {
		return Author{Kind: AuthorKind(kind), Name: string(name), Host: string(host), Comment: string(comment)}.String()
	})

	// Only release 0.1.0 has stored ReasonRefused.
	ReasonRefused = coded.Declare2(reasonCode("refused"), func(refusal arg[string], author arg[Author]) string {
		return strings.Replace(string(refusal), "{by}", string(author), 1)
	})
)

func describeSubject[S, D any](subject arg[S], detail arg[D]) string {
	return fmt.Sprintf("%s: %s", subject, detail)
}

// These codes explain an election.
var (
	ReasonRecruiting = coded.Declare3(reasonCode("recruiting"), func(
		group arg[GroupLabel], epoch arg[Epoch], members arg[int],
	) string {
		return fmt.Sprintf("%s has no primary (last lease epoch: %s): starting an election among %s", GroupLabel(group),
			epoch, FormatCount(members, "member"))
	})
	ReasonElected = coded.Declare7(reasonCode("elected"), func(
		node arg[string], lsn arg[LSN], timeline arg[Timeline], choice arg[Reason], answers arg[int],
		quorum arg[coded.Quorum], standbys arg[coded.Total],
	) string {
		commits := "commits will not wait for a standby"
		if quorum != "0" {
			commits = fmt.Sprintf("commits will wait for %s of %s", quorum, FormatCount(standbys, "standby"))
		}
		return fmt.Sprintf("%s was elected at LSN %s on timeline %s: %s; %s answered; %s", node, lsn, timeline, choice,
			FormatCount(answers, "member"), commits)
	})
	ReasonBestRecruit  = coded.Declare0(reasonCode("best_recruit"), "it is the best candidate")
	ReasonLastPrimary  = coded.Declare0(reasonCode("last_primary"), "it was the primary until its clean shutdown")
	ReasonLossAccepted = coded.Declare2(reasonCode("loss_accepted"), func(
		author arg[Author], remark arg[Reason],
	) string {
		return fmt.Sprintf("%s chose it and accepts the loss of any commits that it is missing%s", author, remark)
	})
	ReasonBytesLost = coded.Declare2(reasonCode("bytes_lost"), func(bytes arg[uint64], holder arg[string]) string {
		return fmt.Sprintf("%s bytes of WAL that %s had reported", bytes, holder)
	})
	ReasonSyncSetUnknown = coded.Declare0(reasonCode("sync_set_unknown"),
		"the synchronous standbys are unknown because the cluster state was rebuilt: every member must answer, or an "+
			"operator must choose the node whose data to trust (matriarch failover --candidate NODE --trust)")
	ReasonVisibleWALMissing = coded.Declare1(reasonCode("visible_wal_missing"), func(epoch arg[Epoch]) string {
		return fmt.Sprintf("the members that answered are missing WAL from an earlier primary (lease epoch %s), and "+
			"clients may have read those changes", epoch)
	})
	ReasonNoSyncStandby = coded.Declare0(reasonCode("no_sync_standby"),
		"only the last primary is known to have every acknowledged commit, because no standby was synchronous")
	ReasonStandbysMissing = coded.Declare3(reasonCode("standbys_missing"), func(
		quorum arg[coded.Quorum], standbys arg[coded.Total], missing arg[string],
	) string {
		return fmt.Sprintf("a commit may exist on only %s of the %s, and %s did not answer", quorum,
			FormatCount(standbys, "synchronous standby"), missing)
	})
	ReasonAwaitingAsyncPrimary = coded.Declare2(reasonCode("awaiting_async_primary"), func(
		holder arg[string], left arg[time.Duration],
	) string {
		return fmt.Sprintf("replication is asynchronous: waiting for the last primary %s to return, for up to %s",
			holder, left)
	})
	ReasonNoCandidate   = coded.Declare0(reasonCode("no_candidate"), "no candidate has answered")
	ReasonCandidateLags = coded.Declare4(reasonCode("candidate_lags"), func(
		node arg[string], bytes arg[int64], holder arg[coded.Former[string]], limit arg[coded.Expected[int64]],
	) string {
		return fmt.Sprintf("replication is asynchronous, and %s is %s bytes behind the last known position of %s, "+
			"which exceeds maximum_lag (%s)", node, bytes, holder, limit)
	})
	ReasonOldTimeline = coded.Declare1(reasonCode("old_timeline"), func(timeline arg[Timeline]) string {
		return fmt.Sprintf("it is still on timeline %s, but the setting check_timeline requires the newest timeline",
			timeline)
	})
	ReasonNotEligible = coded.Declare0(reasonCode("not_eligible"),
		"the last primary is not aware that this member joined, and may still be accepting writes in failsafe mode")
	ReasonOlderCopy = coded.Declare0(reasonCode("older_copy"), "its data directory was replaced by an older copy, and "+
		"may be missing commits that it acknowledged; restore the newer directory if it still exists")
	ReasonReplayStalled = coded.Declare2(reasonCode("replay_stands_still"), func(
		replayed arg[LSN], readable arg[coded.Expected[LSN]],
	) string {
		return fmt.Sprintf("its replay stands still at %s, although its WAL continues to %s", replayed, readable)
	})
	ReasonWALDamaged = coded.Declare2(reasonCode("wal_damaged"), func(
		readable arg[LSN], expected arg[coded.Expected[LSN]],
	) string {
		return fmt.Sprintf("its WAL is damaged or missing: it is readable up to %s, but previously reached %s",
			readable, expected)
	})
	ReasonWALBehindReport = coded.Declare4(reasonCode("wal_behind_report"), func(
		lsn arg[LSN], timeline arg[Timeline], reportedLSN arg[coded.Former[LSN]],
		reportedTimeline arg[coded.Former[Timeline]],
	) string {
		return fmt.Sprintf("its WAL ends at %s on timeline %s, but it previously reported %s on timeline %s: its "+
			"data directory is an older copy, or its WAL is damaged or missing", lsn, timeline, reportedLSN,
			reportedTimeline)
	})
)

// These codes explain the end of a lease.
var (
	ReasonFailoverRequested = coded.Declare3(reasonCode("failover_requested"), func(
		operation arg[OperationKind], candidate arg[Reason], author arg[Author],
	) string {
		return fmt.Sprintf("%s to %s requested by %s", operation, candidate, author)
	})
	ReasonBestStandby  = coded.Declare0(reasonCode("best_standby"), "the best standby")
	ReasonHolderSilent = coded.Declare3(reasonCode("holder_silent"), func(
		node arg[string], silence arg[time.Duration], probes arg[Reason],
	) string {
		return fmt.Sprintf("primary %s has not responded for %s, and its standbys cannot reach it (%s)", node, silence,
			probes)
	})
	ReasonHolderCutOff = coded.Declare2(reasonCode("holder_cut_off"), func(
		node arg[string], probes arg[Reason],
	) string {
		return fmt.Sprintf("commits on primary %s wait, and its standbys reach each other but not its PostgreSQL (%s)",
			node, probes)
	})
	ReasonHolderRebooted = coded.Declare1(reasonCode("holder_rebooted"), func(node arg[string]) string {
		return fmt.Sprintf("the host of %s has rebooted since that node became primary", node)
	})
	ReasonHolderUnhealthy = coded.Declare2(reasonCode("holder_unhealthy"), func(
		node arg[string], fault arg[Condition],
	) string {
		return fmt.Sprintf("%s is unhealthy: %s", node, fault)
	})
	ReasonHolderNotStopping = coded.Declare3(reasonCode("holder_not_stopping"), func(
		node arg[string], operation arg[OperationKind], elapsed arg[time.Duration],
	) string {
		return fmt.Sprintf("%s was asked to shut down for a %s, but is still running after %s", node, operation,
			elapsed)
	})
	ReasonPortAnswers = coded.Declare0(reasonCode("port_answers"), "the primary's port responds")
	ReasonPortTimeout = coded.Declare1(reasonCode("port_timeout"), func(ms arg[int64]) string {
		return fmt.Sprintf("the primary's port did not respond within %s ms", ms)
	})
	ReasonPortError = coded.Declare1(reasonCode("port_error"), func(err arg[error]) string {
		return "could not connect to the primary's port: " + string(err)
	})
	ReasonReceiverActive = coded.Declare1(reasonCode("receiver_active"), func(ms arg[int64]) string {
		return fmt.Sprintf("received a message from the primary %s ms ago", ms)
	})
	ReasonNodeStopping   = coded.Declare0(reasonCode("node_stopping"), "the node is being stopped")
	ReasonServerEnded    = coded.Declare0(reasonCode("server_ended"), "PostgreSQL has exited")
	ReasonStoppedCleanly = coded.Declare0(reasonCode("stopped_cleanly"), "PostgreSQL was shut down cleanly")

	ReasonStandbysStopped = coded.Declare0(reasonCode("standbys_stopped"),
		"it was shut down, because its standbys had stopped and no Raft leader answered")
)

// These codes are sent by the sentinel, and say how a server has ended.
var (
	ReasonExited   = coded.Declare0(reasonCode("exited"), "the postmaster exited without a stop request from Matriarch")
	ReasonShutDown = coded.Declare1(reasonCode("shut_down"), func(mode arg[string]) string {
		return fmt.Sprintf("Matriarch stopped PostgreSQL (%s shutdown)", mode)
	})
	ReasonLeaseEnds = coded.Declare2(reasonCode("lease_ends"), func(epoch arg[Epoch], left arg[time.Duration]) string {
		return fmt.Sprintf("the lease of epoch %s expires in %s", epoch, left)
	})
	ReasonLeaseEnded = coded.Declare2(reasonCode("lease_ended"), func(
		epoch arg[Epoch], since arg[time.Duration],
	) string {
		return fmt.Sprintf("the lease of epoch %s expired %s ago", epoch, since)
	})
	ReasonNoDeadline = coded.Declare0(reasonCode("no_deadline"),
		"the adopted primary did not receive a lease within the grace period")
	ReasonPromotedOutside = coded.Declare0(reasonCode("promoted_outside"), "PostgreSQL was promoted outside Matriarch")
)

// These codes explain a change of the synchronous set.
var (
	ReasonSyncStep = coded.Declare3(reasonCode("sync_step"), func(
		quorum arg[coded.Quorum], nodes arg[string], why arg[Reason],
	) string {
		return fmt.Sprintf("as an intermediate step, commits wait for %s of the standbys %s: %s", quorum, nodes, why)
	})
	ReasonSyncOff = coded.Declare2(reasonCode("sync_off"), func(quorum arg[coded.Quorum], nodes arg[string]) string {
		return fmt.Sprintf("synchronous replication was turned off: commits no longer wait for %s of the standbys %s",
			quorum, nodes)
	})
	ReasonSyncCount = coded.Declare4(reasonCode("sync_count"), func(
		quorum arg[coded.Quorum], nodes arg[string], formerQuorum arg[coded.Former[int]], replication arg[Replication],
	) string {
		return fmt.Sprintf("commits now wait for %s of the standbys %s instead of %s (replication: %s)", quorum, nodes,
			formerQuorum, replication)
	})
	ReasonSyncInherited = coded.Declare2(reasonCode("sync_inherited"), func(
		quorum arg[coded.Quorum], nodes arg[string],
	) string {
		return fmt.Sprintf("commits wait for %s of the standbys %s instead of Patroni's standby names", quorum, nodes)
	})
	ReasonSyncJoin = coded.Declare2(reasonCode("sync_join"), func(node arg[string], bytes arg[int64]) string {
		return fmt.Sprintf("%s becomes a synchronous standby: it is streaming, and is %s behind", node,
			FormatCount(bytes, "byte"))
	})
	ReasonSyncLeave = coded.Declare2(reasonCode("sync_leave"), func(node arg[string], why arg[Reason]) string {
		return fmt.Sprintf("%s is no longer a synchronous standby: %s", node, why)
	})
	ReasonNotMember      = coded.Declare0(reasonCode("not_member"), "it is not a member")
	ReasonStandbyMissing = coded.Declare1(reasonCode("standby_missing"), func(duration arg[time.Duration]) string {
		return "it has not been streaming for " + string(duration)
	})
	ReasonStandbyLags = coded.Declare2(reasonCode("standby_lags"), func(
		bytes arg[int64], limit arg[coded.Expected[int64]],
	) string {
		return fmt.Sprintf("it is %s bytes behind, which exceeds maximum_lag_on_syncnode (%s)", bytes, limit)
	})
	ReasonStandbyBehind = coded.Declare1(reasonCode("standby_behind"), func(duration arg[time.Duration]) string {
		return fmt.Sprintf("it has flushed (or, for remote_apply, replayed) no further WAL for %s", duration)
	})
	ReasonNoSyncTag = coded.Declare0(reasonCode("no_sync_tag"),
		"it is being removed, shutting down, tagged nosync, or at the standby site")
	ReasonCascades = coded.Declare1(reasonCode("cascades"), func(upstream arg[string]) string {
		return fmt.Sprintf("it is configured to stream from %s (replicatefrom)", upstream)
	})
	ReasonDelayed = coded.Declare0(reasonCode("delayed"),
		"it is a delayed standby, and enough other standbys acknowledge commits")
	ReasonPrimaryZone = coded.Declare0(reasonCode("primary_zone"),
		"it is in the primary's zone, and enough standbys in other zones acknowledge commits")
)

// These codes explain the end of an operation, a backup, a restore or a restore test.
var (
	ReasonRestart = coded.Declare1(reasonCode("restart"), func(node arg[string]) string {
		return "restart of " + string(node)
	})
	ReasonSwitchover = coded.Declare2(reasonCode("switchover"), func(node arg[string], candidate arg[Reason]) string {
		return fmt.Sprintf("switchover %s -> %s", node, candidate)
	})
	ReasonRestarted = coded.Declare3(reasonCode("restarted"), func(
		node arg[string], group arg[GroupLabel], pause arg[Reason],
	) string {
		return fmt.Sprintf("restarted %s, the primary%s%s", node, GroupLabel(group).Of(), pause)
	})
	ReasonSwitchedOver = coded.Declare4(reasonCode("switched_over"), func(
		group arg[GroupLabel], from arg[string], to arg[Reason], pause arg[coded.Remark[Reason]],
	) string {
		return fmt.Sprintf("switched over %s: %s -> %s%s", GroupLabel(group), from, to, pause)
	})
	ReasonWritesPaused = coded.Declare1(reasonCode("writes_paused"), func(ms arg[int64]) string {
		return fmt.Sprintf(", writes paused %s ms", ms)
	})
	ReasonBlockersEnded = coded.Declare1(reasonCode("blockers_ended"), func(transactions arg[Reason]) string {
		return "terminated blocking transactions: " + string(transactions)
	})
	ReasonSessionsHeld = coded.Declare1(reasonCode("sessions_held"), func(ms arg[int64]) string {
		return fmt.Sprintf("the proxies held new transactions for %s ms while open ones finished", ms)
	})
	ReasonSessionsEnded = coded.Declare1(reasonCode("sessions_ended"), func(count arg[int]) string {
		return "sessions that could not move: " + string(count)
	})
	ReasonSessionEnded = coded.Declare4(reasonCode("session_ended"), func(
		pid arg[uint32], user arg[coded.Role], database arg[coded.Database], obstacle arg[string],
	) string {
		return fmt.Sprintf("process %s (user \"%s\", database \"%s\"): %s", pid, user, database, obstacle)
	})
	ReasonShardMove   = coded.Declare0(reasonCode("shard_move"), "shard move, ")
	ReasonNoSuccessor = coded.Declare1(reasonCode("no_successor"), func(err arg[error]) string {
		return "no standby can take over: " + string(err)
	})
	ReasonSlotsUnprotected = coded.Declare1(reasonCode("slots_unprotected"), func(slots arg[string]) string {
		return fmt.Sprintf("these logical slots would be lost, and their consumers would miss changes: %s; keep each "+
			"with 'matriarch slots add NAME', or accept the loss with 'matriarch switchover --force'", slots)
	})
	ReasonSlotsNotCopied = coded.Declare2(reasonCode("slots_not_copied"), func(
		node arg[string], missing arg[Condition],
	) string {
		return fmt.Sprintf("%s: %s; retry later, or use --force to switch over without the slot", node, missing)
	})
	ReasonTablesSyncing = coded.Declare1(reasonCode("tables_syncing"), func(slots arg[string]) string {
		return fmt.Sprintf("a subscriber is copying tables with these slots: %s; retry when it has finished, or use "+
			"--force to switch over without the slots", slots)
	})
	ReasonExcessSlots = coded.Declare1(reasonCode("excess_slots"), func(slots arg[string]) string {
		return describeExcessSlots(string(slots)) + ", or use --force to switch over without them"
	})
	ReasonMetadataPending = coded.Declare1(reasonCode("metadata_pending"), func(why arg[Reason]) string {
		return "could not update all rows of pg_dist_node while clients were paused (Matriarch will retry): " +
			string(why)
	})
	ReasonOverdue = coded.Declare1(reasonCode("overdue"), func(delay arg[time.Duration]) string {
		return fmt.Sprintf("it was scheduled for %s ago, but there was no Raft leader to start it", delay)
	})
	ReasonPhaseTimeout = coded.Declare2(reasonCode("phase_timeout"), func(
		phase arg[OperationPhase], limit arg[time.Duration],
	) string {
		return fmt.Sprintf(`the step "%s" timed out after %s`, OperationPhase(phase).Describe(Switchover), limit)
	})
	ReasonCandidateLeft = coded.Declare1(reasonCode("candidate_left"), func(node arg[string]) string {
		return fmt.Sprintf("candidate %s is no longer a synchronous standby", node)
	})
	ReasonCandidateBehind = coded.Declare3(reasonCode("candidate_behind"), func(
		candidate arg[string], best arg[coded.Expected[string]], remark arg[Reason],
	) string {
		return fmt.Sprintf("%s is behind %s%s", candidate, best, remark)
	})
	ReasonCandidateSilent = coded.Declare2(reasonCode("candidate_silent"), func(
		node arg[string], remark arg[Reason],
	) string {
		return fmt.Sprintf("%s did not take part in the election%s", node, remark)
	})
	ReasonOutage = coded.Declare4(reasonCode("outage"), func(
		operation arg[coded.Subject[Reason]], duration arg[time.Duration], why arg[Reason],
		remark arg[coded.Remark[Reason]],
	) string {
		return fmt.Sprintf("%s: there has been no primary for %s: %s%s; the election continues as a failover",
			operation, duration, why, remark)
	})
	ReasonCancelled = coded.Declare1(reasonCode("cancelled"), func(author arg[Author]) string {
		return "cancelled by " + string(author)
	})
	ReasonReplaced = coded.Declare1(reasonCode("replaced"), func(author arg[Author]) string {
		return fmt.Sprintf("replaced by a failover that %s requested", author)
	})
	ReasonBackupsOff   = coded.Declare0(reasonCode("backups_off"), "backups are turned off (setting backup)")
	ReasonTesterSilent = coded.Declare1(reasonCode("tester_silent"), func(node arg[string]) string {
		return fmt.Sprintf("node %s, which was running the restore test, is not responding", node)
	})
	ReasonRestoreAborted = coded.Declare1(reasonCode("restore_aborted"), func(author arg[Author]) string {
		return "aborted by " + string(author)
	})
	ReasonRestoreOvertaken = coded.Declare1(reasonCode("restore_overtaken"), func(group arg[GroupLabel]) string {
		return fmt.Sprintf("%s elected a primary during the restore; run the restore again", GroupLabel(group))
	})

	ReasonSession = coded.Declare10(reasonCode("session"), func(
		database arg[coded.Database], group arg[GroupID], address arg[coded.Address], move arg[Reason], pid arg[int],
		user arg[coded.Role], application arg[string], state arg[coded.State], age arg[time.Duration],
		command arg[coded.Remark[Reason]],
	) string {
		return fmt.Sprintf("database %s of group %s at %s: %spid %s, user %s, application %s, %s for %s%s", database,
			group, address, move, pid, user, application, state, age, command)
	})
)

// These codes explain why Matriarch waits for an operator. Their messages name the command to run.
//
// The ByHand codes get the node twice, and ReasonFailoverOff gets the group twice. That only keeps their stored form,
// whose arguments are read by position.
var (
	ReasonAcceptLossByHand = coded.Declare3(reasonCode("accept_loss_by_hand"), func(
		group arg[GroupLabel], candidate arg[coded.Node], node arg[string],
	) string {
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch failover%s --candidate "+
			"%s --accept-data-loss' to continue with the data of %s", GroupLabel(group).Flag(), candidate, node)
	})
	ReasonTrustByHand = coded.Declare3(reasonCode("trust_by_hand"), func(
		group arg[GroupLabel], candidate arg[coded.Node], node arg[string],
	) string {
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch failover%s --candidate "+
			"%s --trust' to continue with the data of %s", GroupLabel(group).Flag(), candidate, node)
	})
	ReasonRecoverByHand = coded.Declare3(reasonCode("recover_by_hand"), func(
		group arg[GroupLabel], candidate arg[coded.Node], node arg[string],
	) string {
		return fmt.Sprintf("; only if the other members are permanently lost, run 'matriarch recover' and then "+
			"'matriarch failover%s --candidate %s --trust' to continue with the data of %s", GroupLabel(group).Flag(),
			candidate, node)
	})
	ReasonCandidateReadOnly = coded.Declare0(reasonCode("candidate_read_only"),
		"it would not accept writes, because of a parameter such as default_transaction_read_only; 'matriarch status' "+
			"shows the fix")
	ReasonEndWithLoss = coded.Declare3(reasonCode("end_with_loss"), func(
		node arg[string], group arg[GroupLabel], primary arg[coded.Node],
	) string {
		return fmt.Sprintf("To continue with the data of %s and lose such commits, run 'matriarch maintenance end%s "+
			"--primary %s --accept-data-loss'", node, GroupLabel(group).Flag(), primary)
	})
	ReasonOtherHistory = coded.Declare0(reasonCode("other_history"),
		"this node needs 'matriarch reinit', because its WAL history differs from that of")
	ReasonFailoverOff = coded.Declare3(reasonCode("failover_off"), func(
		subject arg[coded.Subject[GroupLabel]], holder arg[string], group arg[GroupLabel],
	) string {
		return fmt.Sprintf("%s has no primary, and automatic_failover is off; bring %s back, enable automatic "+
			"failover (matriarch config set%s automatic_failover=true), or fail over manually", GroupLabel(subject),
			holder, GroupLabel(group).Flag())
	})
	ReasonOtherSystemID = coded.Declare3(reasonCode("other_system_id"), func(
		found arg[string], group arg[GroupLabel], expected arg[coded.Expected[string]],
	) string {
		return fmt.Sprintf("the data directory belongs to a different database cluster (system identifier %s, but %s "+
			"has %s), for example after pg_upgrade or initdb; restore the former directory to end maintenance mode, "+
			"or create a new cluster from this one with 'matriarch bootstrap --adopt'", found, GroupLabel(group),
			expected)
	})
	ReasonMaintenanceEnding = coded.Declare1(reasonCode("maintenance_ending"), func(group arg[GroupLabel]) string {
		return fmt.Sprintf("; maintenance mode ends when the primary's agent responds. If that node is lost, choose "+
			"another primary with 'matriarch maintenance end%s --primary NODE'", GroupLabel(group).Flag())
	})
	ReasonRewindStopped = coded.Declare2(reasonCode("rewind_stopped"), func(
		unfinished arg[string], node arg[coded.Node],
	) string {
		return fmt.Sprintf("%s; rewind_failure is set to stop, so the data directory stays unchanged until you run "+
			"'matriarch reinit %s'", unfinished, node)
	})
	ReasonAwaitingSwap = coded.Declare1(reasonCode("awaiting_swap"), func(node arg[string]) string {
		return fmt.Sprintf("waiting for %s to replace its data directory with the restored one; run 'matriarch "+
			"restore --abort' to keep the former data", node)
	})
)

// These reasons say why a major upgrade was aborted.
var (
	ReasonUpgradeCancelled  = coded.Declare0(reasonCode("upgrade_cancelled"), "an operator cancelled it")
	ReasonUpgradeNodeSilent = coded.Declare1(reasonCode("upgrade_node_silent"), func(node arg[string]) string {
		return string(node) + " stopped responding"
	})
	ReasonUpgradeOvertaken = coded.Declare1(reasonCode("upgrade_overtaken"), func(node arg[string]) string {
		return string(node) + " was elected primary in the meantime"
	})
	ReasonUpgradeUncleanStop = coded.Declare1(reasonCode("upgrade_unclean_stop"), func(node arg[string]) string {
		return string(node) + " did not record a clean shutdown"
	})
)

// These codes explain a clone.
var (
	ReasonCloning = coded.Declare2(reasonCode("cloning"), func(why arg[Reason], source arg[string]) string {
		return fmt.Sprintf("%s: cloning from %s", why, source)
	})
	ReasonTimelineUnrecorded = coded.Declare2(reasonCode("cloning_unrecorded_timeline"), func(
		timeline arg[Timeline], source arg[string],
	) string {
		return fmt.Sprintf("Matriarch has no record of this node's timeline %s, and cannot verify that it is in the "+
			"primary's history: cloning from %s; the old data directory is renamed, not deleted", timeline, source)
	})
	ReasonTimelineForeign = coded.Declare3(reasonCode("cloning_foreign_timeline"), func(
		timeline arg[Timeline], epoch arg[Epoch], source arg[string],
	) string {
		return fmt.Sprintf("this node's timeline %s (created in lease epoch %s) is not in the primary's history: "+
			"cloning from %s; the old data directory is renamed, not deleted", timeline, epoch, source)
	})
	ReasonWALRemoved = coded.Declare2(reasonCode("cloning_for_removed_wal"), func(
		primary arg[string], source arg[coded.Node],
	) string {
		return fmt.Sprintf("%s has removed the WAL this node needs: cloning from %s", primary, source)
	})
	ReasonCloneInterrupted = coded.Declare0(reasonCode("clone_interrupted"), "a clone was interrupted")
	ReasonNoDataDirectory  = coded.Declare0(reasonCode("no_data_directory"), "no data directory")
	ReasonFormerData       = coded.Declare0(reasonCode("former_data"), "the data is from before the major upgrade")
)
