package wording

import (
	"cmp"
	"regexp"
	"strings"

	"matriarch/fsm"
)

// electedSyncSet is the end of the format for fsm.ReasonElected. Describe replaces it if no standby is synchronous.
const electedSyncSet = "commits will wait for %s of %s standby{s}"

// reasonFormats holds the message format for each reason code. Each %s is replaced by the reason's next argument. {s}
// is a plural ending, which is left out if the preceding argument is 1. A placeholder such as {group} takes the next
// argument as an fsm.GroupLabel.
var reasonFormats = map[fsm.ReasonCode]string{
	fsm.ReasonRemark: " (%s)",
	fsm.ReasonAbout:  "%s: %s",

	fsm.ReasonRecruiting: "{group} has no primary (last lease epoch: %s): starting an election among %s " +
		"member{s}",
	fsm.ReasonElected: "%s was elected at LSN %s on timeline %s: %s; %s member{s} " +
		"answered; " + electedSyncSet,
	fsm.ReasonLastPrimary:  "it was the primary until its clean shutdown",
	fsm.ReasonBestRecruit:  "it is the best candidate",
	fsm.ReasonLossAccepted: "%s chose it and accepts the loss of any commits that it is missing%s",
	fsm.ReasonBytesLost:    "%s bytes of WAL that %s had reported",
	fsm.ReasonSyncSetUnknown: "the synchronous standbys are unknown because the cluster state was rebuilt: " +
		"every member must answer, or an operator must choose the node whose data to trust (matriarch failover " +
		"--candidate NODE --trust)",
	fsm.ReasonVisibleWALMissing: "the members that answered are missing WAL from an earlier primary " +
		"(lease epoch %s), and clients may have read those changes",
	fsm.ReasonNoSyncStandby: "only the last primary is known to have every acknowledged commit, because no " +
		"standby was synchronous",
	fsm.ReasonStandbysMissing: "a commit may exist on only %s of the %s synchronous standby{s}, and %s did not " +
		"answer",
	fsm.ReasonAwaitingAsyncPrimary: "replication is asynchronous: waiting for the last primary %s to return, for up " +
		"to %s",
	fsm.ReasonNoCandidate: "no candidate has answered",
	fsm.ReasonCandidateLags: "replication is asynchronous, and %s is %s bytes behind the last known position " +
		"of %s, which exceeds maximum_lag (%s)",
	fsm.ReasonOldTimeline: "it is still on timeline %s, but the setting check_timeline requires the newest " +
		"timeline",
	fsm.ReasonNotEligible: "the last primary is not aware that this member joined, and may still be " +
		"accepting writes in failsafe mode",
	fsm.ReasonOlderCopy: "its data directory was replaced by an older copy, and may be missing commits " +
		"that it acknowledged; restore the newer directory if it still exists",
	fsm.ReasonReplayStalled: "its replay stands still at %s, although its WAL continues to %s",
	fsm.ReasonWALDamaged:    "its WAL is damaged or missing: it is readable up to %s, but previously reached %s",
	fsm.ReasonWALBehindReport: "its WAL ends at %s on timeline %s, but it previously reported %s on timeline " +
		"%s: its data directory is an older copy, or its WAL is damaged or missing",

	fsm.ReasonFailoverRequested: "%s to %s requested by %s",
	fsm.ReasonBestStandby:       "the best standby",
	fsm.ReasonHolderSilent:      "primary %s has not responded for %s, and its standbys cannot reach it (%s)",
	fsm.ReasonHolderUnhealthy:   "%s is unhealthy: %s",
	fsm.ReasonHolderNotStopping: "%s was asked to shut down for a %s, but is still running after %s",
	fsm.ReasonPortAnswers:       "the primary's port responds",
	fsm.ReasonPortTimeout:       "the primary's port did not respond within %s ms",
	fsm.ReasonPortError:         "could not connect to the primary's port: %s",
	fsm.ReasonReceiverActive:    "received a message from the primary %s ms ago",
	fsm.ReasonNodeStopping:      "the node is being stopped",
	fsm.ReasonServerEnded:       "PostgreSQL has exited",
	fsm.ReasonStoppedCleanly:    "PostgreSQL was shut down cleanly",

	fsm.ReasonExited:          "the postmaster exited without a stop request from Matriarch",
	fsm.ReasonShutDown:        "Matriarch stopped PostgreSQL (%s shutdown)",
	fsm.ReasonLeaseEnds:       "the lease of epoch %s expires in %s",
	fsm.ReasonLeaseEnded:      "the lease of epoch %s expired %s ago",
	fsm.ReasonNoDeadline:      "the adopted primary did not receive a lease within the grace period",
	fsm.ReasonPromotedOutside: "PostgreSQL was promoted outside Matriarch",

	fsm.ReasonSyncStep: "as an intermediate step, commits wait for %s of the standbys %s: %s",
	fsm.ReasonSyncOff: "synchronous replication was turned off: commits no longer wait for %s of the standbys " +
		"%s",
	fsm.ReasonSyncCount:      "commits now wait for %s of the standbys %s instead of %s (replication: %s)",
	fsm.ReasonSyncInherited:  "commits wait for %s of the standbys %s instead of Patroni's standby names",
	fsm.ReasonSyncJoin:       "%s becomes a synchronous standby: it is streaming, and is %s byte{s} behind",
	fsm.ReasonSyncLeave:      "%s is no longer a synchronous standby: %s",
	fsm.ReasonNotMember:      "it is not a member",
	fsm.ReasonStandbyMissing: "it has not been streaming for %s",
	fsm.ReasonStandbyLags:    "it is %s bytes behind, which exceeds maximum_lag_on_syncnode (%s)",
	fsm.ReasonStandbyBehind:  "it has not flushed (or, for remote_apply, replayed) WAL that was written %s ago",
	fsm.ReasonNoSyncTag:      "it is shutting down, tagged nosync, or at the standby site",
	fsm.ReasonCascades:       "it is configured to stream from %s (replicatefrom)",
	fsm.ReasonDelayed:        "it is a delayed standby, and enough other standbys acknowledge commits",
	fsm.ReasonPrimaryZone:    "it is in the primary's zone, and enough standbys in other zones acknowledge commits",

	fsm.ReasonRestart:       "restart of %s",
	fsm.ReasonSwitchover:    "switchover %s -> %s",
	fsm.ReasonRestarted:     "restarted %s, the primary{ of group}%s",
	fsm.ReasonSwitchedOver:  "switched over {group}: %s -> %s%s",
	fsm.ReasonWritesPaused:  ", writes paused %s ms",
	fsm.ReasonBlockersEnded: "terminated blocking transactions: %s",
	fsm.ReasonSessionsHeld:  "the proxies held new transactions for %s ms while open ones finished",
	fsm.ReasonSessionsEnded: "sessions that could not move: %s",
	fsm.ReasonSessionEnded:  `process %s (user "%s", database "%s"): %s`,
	fsm.ReasonPair:          "%s, %s",
	fsm.ReasonAndMore:       "%s, and %s more",
	fsm.ReasonSession:       "database %s of group %s at %s: %spid %s, user %s, application %s, %s for %s%s",
	fsm.ReasonShardMove:     "shard move, ",
	fsm.ReasonNoSuccessor:   "no standby can take over: %s",
	fsm.ReasonSlotsUnprotected: "these logical slots would be lost, and their consumers would miss changes: %s; keep " +
		"each with 'matriarch slots add NAME', or accept the loss with 'matriarch switchover --force'",
	fsm.ReasonSlotsNotCopied: "%s: %s; retry later, or use --force to switch over without the slot",
	fsm.ReasonMetadataPending: "could not update all rows of pg_dist_node while clients were paused (Matriarch will " +
		"retry): %s",
	fsm.ReasonOverdue:          "it was scheduled for %s ago, but there was no Raft leader to start it",
	fsm.ReasonPhaseTimeout:     "phase %s timed out after %s",
	fsm.ReasonCandidateLeft:    "candidate %s is no longer a synchronous standby",
	fsm.ReasonCandidateBehind:  "%s is behind %s%s",
	fsm.ReasonCandidateSilent:  "%s did not take part in the election%s",
	fsm.ReasonOutage:           "%s: there has been no primary for %s: %s%s; the election continues as a failover",
	fsm.ReasonCancelled:        "cancelled by %s",
	fsm.ReasonReplaced:         "replaced by a failover that %s requested",
	fsm.ReasonBackupsOff:       "backups are turned off (setting backup)",
	fsm.ReasonTesterSilent:     "node %s, which was running the restore test, is not responding",
	fsm.ReasonRestoreAborted:   "aborted by %s",
	fsm.ReasonRestoreOvertaken: "{group} elected a primary during the restore; run the restore again",

	fsm.ReasonAcceptLossByHand: "; only if the other members are permanently lost, run 'matriarch failover{ --group} " +
		"--candidate %s --accept-data-loss' to continue with the data of %s",
	fsm.ReasonTrustByHand: "; only if the other members are permanently lost, run 'matriarch failover{ --group} " +
		"--candidate %s --trust' to continue with the data of %s",
	fsm.ReasonRecoverByHand: "; only if the other members are permanently lost, run 'matriarch recover' and then " +
		"'matriarch failover{ --group} --candidate %s --trust' to continue with the data of %s",
	fsm.ReasonCandidateReadOnly: "it would not accept writes, because of a parameter such as " +
		"default_transaction_read_only; 'matriarch status' shows the fix",
	fsm.ReasonEndWithLoss: "To continue with the data of %s and lose such commits, run 'matriarch maintenance " +
		"end{ --group} --primary %s --accept-data-loss'",
	fsm.ReasonOtherHistory: "this node needs 'matriarch reinit', because its WAL history differs from that of",
	fsm.ReasonFailoverOff: "{group} has no primary, and automatic_failover is off; bring %s back, enable " +
		"automatic failover (matriarch config set{ --group} automatic_failover=true), or fail over manually",
	fsm.ReasonOtherSystemID: "the data directory belongs to a different database cluster (system identifier %s, " +
		"but {group} has %s), for example after pg_upgrade or initdb; restore the former directory to end " +
		"maintenance mode, or create a new cluster from this one with 'matriarch bootstrap --adopt'",
	fsm.ReasonMaintenanceEnding: "; maintenance mode ends when the primary's agent responds. If that node is lost, " +
		"choose another primary with 'matriarch maintenance end{ --group} --primary NODE'",
	fsm.ReasonRewindStopped: "%s; rewind_failure is set to stop, so the data directory stays unchanged until you " +
		"run 'matriarch reinit %s'",
	fsm.ReasonUpgradeCancelled:   "an operator cancelled it",
	fsm.ReasonUpgradeNodeSilent:  "%s stopped responding",
	fsm.ReasonUpgradeOvertaken:   "%s was elected primary in the meantime",
	fsm.ReasonUpgradeUncleanStop: "%s did not record a clean shutdown",
	fsm.ReasonAwaitingSwap: "waiting for %s to replace its data directory with the restored one; run 'matriarch " +
		"restore --abort' to keep the former data",
}

// Describe returns the English message for a coded value: the reason for a decision (fsm.Reason), or a fault that a
// node reports (fsm.Condition). It returns "" for a zero value.
func Describe(value fsm.Describable) string {
	r := value.AsReason()
	if r.Code == "" {
		return r.Value
	}
	var texts []string
	for _, arg := range r.Args {
		texts = append(texts, Describe(arg))
	}
	format := cmp.Or(reasonFormats[r.Code], decisionFormats[r.Code])
	var fields [4]string
	copy(fields[:], texts)
	switch {
	case r.Code == fsm.ReasonList:
		return strings.Join(texts, "; ")
	case r.Code == fsm.ReasonNodeState:
		return NodeState(fsm.NodeState(fields[0]))
	case r.Code == fsm.ReasonAuthor:
		by := fsm.Author{Kind: fsm.AuthorKind(fields[0]), Name: fields[1], Host: fields[2], Comment: fields[3]}
		return Author(by)
	case r.Code == fsm.ReasonRefused:
		hint := fsm.Hint{Code: fsm.HintCode(fields[2])}
		if len(r.Args) > 3 {
			hint.Arg = r.Args[3].Value // A hint may repeat its argument, so a nested reason is not expanded.
		}
		return strings.Replace(fields[0], "{by}", fields[1], 1) + Hint(hint)
	case format == "":
		// The code is that of a condition, whose arguments are plain text. Nested reasons are not expanded: a message
		// may quote its argument, and the escaping would double the text at each level.
		for i := range min(len(fields), len(r.Args)) {
			fields[i] = r.Args[i].Value
		}
		return Condition(fsm.Condition{Code: fsm.ConditionCode(r.Code), Args: fields}).Sentence
	case r.Code == fsm.ReasonElected && len(texts) > 5 && texts[5] == "0":
		format = strings.TrimSuffix(format, electedSyncSet) + "commits will not wait for a standby"
	}
	return expandFormat(format, texts)
}

// argumentPlaceholder matches a placeholder that consumes an argument: %s, or a placeholder of fsm.GroupLabel.
var argumentPlaceholder = regexp.MustCompile(`%s|\{[a-z -]*group\}`)

// expandFormat fills the arguments into the placeholders of a message format, such as %s and {group}. It tolerates a
// wrong number of arguments, because the arguments may come from a compromised node.
func expandFormat(format string, args []string) string {
	parts := argumentPlaceholder.Split(format, -1)
	var out strings.Builder
	out.WriteString(parts[0])
	for i, placeholder := range argumentPlaceholder.FindAllString(format, -1) {
		arg, ending := "", "s"
		if i < len(args) {
			arg = args[i]
		}
		if arg == "1" {
			ending = ""
		}
		if placeholder != "%s" {
			arg = fsm.GroupLabel(arg).Expand(placeholder)
		}
		out.WriteString(arg + strings.ReplaceAll(parts[i+1], "{s}", ending))
	}
	return out.String()
}
