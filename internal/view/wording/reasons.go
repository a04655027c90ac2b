package wording

import (
	"cmp"
	"fmt"
	"strings"

	"matriarch/fsm"
)

// reasonFormats holds the message format for each reason code. Each %s is replaced by the reason's next argument.
var reasonFormats = map[fsm.ReasonCode]string{
	fsm.ReasonRemark: " (%s)",
	fsm.ReasonAbout:  "%s: %s",

	fsm.ReasonRecruiting:   "the lease of group %s is free since epoch %s: recruiting %s members",
	fsm.ReasonElected:      "%s stands at %s on timeline %s, %s of %s recruited; %s of %s will confirm",
	fsm.ReasonBestRecruit:  "best",
	fsm.ReasonLossAccepted: "named by %s, who accepts the loss of what it lacks%s, one",
	fsm.ReasonBytesLost:    "%s bytes of what %s had reported",
	fsm.ReasonSyncSetUnknown: "the synchronous set is unknown since the control plane was rebuilt: every member of " +
		"the group must answer, or an operator must name the data directory to trust (matriarch failover --group G " +
		"--candidate N --trust)",
	fsm.ReasonVisibleWALMissing: "clients may have read all that the primary of epoch %s had when it stopped; the " +
		"members that answered lack some of that WAL",
	fsm.ReasonNoSyncStandby:        "only the last primary has every acknowledged commit: no standby was synchronous",
	fsm.ReasonStandbysMissing:      "any %s of %s standbys could have acknowledged a commit; %s did not answer",
	fsm.ReasonAwaitingAsyncPrimary: "asynchronous group: giving %s %s to come back",
	fsm.ReasonNoCandidate:          "no candidate has answered",
	fsm.ReasonCandidateLags: "asynchronous group: %s is %s bytes behind the last position known of %s, more than " +
		"maximum_lag %s",
	fsm.ReasonOldTimeline: "has not reached the newest timeline, which the setting check_timeline asks for: it is " +
		"on timeline %s",
	fsm.ReasonNotEligible: "joined without the last primary's knowledge, which may stay up by failsafe",
	fsm.ReasonOlderCopy: "its data directory was replaced by an older copy, and may lack commits that it " +
		"confirmed: put the newer one back, if it is there",
	fsm.ReasonWALDamaged: "its WAL is damaged or missing: it is readable up to %s, but once reached %s",
	fsm.ReasonWALBehindReport: "its WAL ends at %s on timeline %s, but it once reported %s on timeline %s: it is an " +
		"older copy of the node, or its WAL is damaged or missing",

	fsm.ReasonFailoverRequested: "%s to %s asked for by %s",
	fsm.ReasonBestStandby:       "the best standby",
	fsm.ReasonHolderSilent:      "%s has been silent for %s, and %s",
	fsm.ReasonHolderUnhealthy:   "%s is unhealthy: %s",
	fsm.ReasonHolderNotStopping: "%s was asked to stop for a %s and has not for %s",
	fsm.ReasonPortAnswers:       "its port answers",
	fsm.ReasonPortTimeout:       "its port: no answer within %s ms",
	fsm.ReasonPortError:         "its port: %s",
	fsm.ReasonReceiverActive:    "heard from it %s ms ago",
	fsm.ReasonNodeStopping:      "the node is being stopped",
	fsm.ReasonServerEnded:       "its PostgreSQL has ended",

	fsm.ReasonExited:          "the postmaster ended by itself",
	fsm.ReasonShutDown:        "Matriarch stopped PostgreSQL (%s shutdown)",
	fsm.ReasonKilled:          "Matriarch killed PostgreSQL",
	fsm.ReasonLeaseEnds:       "the lease of epoch %s ends in %s",
	fsm.ReasonLeaseEnded:      "the lease of epoch %s ended %s ago",
	fsm.ReasonNoDeadline:      "no deadline came for the adopted primary",
	fsm.ReasonPromotedOutside: "the server became writable without a promotion by the sentinel",

	fsm.ReasonSyncStep:       "by way of %s of %s: %s",
	fsm.ReasonSyncOff:        "commits wait for no standby any more, not for %s of %s: mode off",
	fsm.ReasonSyncCount:      "commits wait for %s of %s, not %s: %s",
	fsm.ReasonSyncJoin:       "%s joins the synchronous set: streams, %s bytes behind",
	fsm.ReasonSyncLeave:      "%s leaves the synchronous set: %s",
	fsm.ReasonNotMember:      "it is not a member",
	fsm.ReasonStandbyMissing: "missing for %s",
	fsm.ReasonStandbyLags:    "%s bytes behind, more than maximum_lag_on_syncnode %s",
	fsm.ReasonNoSyncTag:      "it confirms no commits any more (nosync)",
	fsm.ReasonCascades:       "it is to stream from %s (replicatefrom)",
	fsm.ReasonDelayed:        "it is delayed, and enough other standbys confirm commits",
	fsm.ReasonPrimaryZone:    "it is in the primary's zone, and enough standbys in other zones confirm commits",

	fsm.ReasonRestart:        "restart of %s",
	fsm.ReasonSwitchover:     "switchover %s -> %s",
	fsm.ReasonRestarted:      "restarted %s, primary of group %s%s",
	fsm.ReasonSwitchedOver:   "switched over group %s: %s -> %s%s",
	fsm.ReasonWritesPaused:   ", writes paused %s ms",
	fsm.ReasonBlockersEnded:  "ended blocking transactions: %s",
	fsm.ReasonPair:           "%s, %s",
	fsm.ReasonAndMore:        "%s, and %s more",
	fsm.ReasonSession:        "database %s of group %s at %s: %spid %s, user %s, application %s, %s for %s%s",
	fsm.ReasonShardMove:      "shard move, ",
	fsm.ReasonSlotsNotCopied: "%s: %s; it is copied once its consumer has moved on; --force goes without",
	fsm.ReasonMetadataPending: "not all rows of pg_dist_node could be written in the pause, Matriarch writes them " +
		"later: %s",
	fsm.ReasonOverdue:          "its time was %s ago, and no leader was there to begin it",
	fsm.ReasonPhaseTimeout:     "phase %s took longer than %s",
	fsm.ReasonCandidateLeft:    "%s has left the synchronous set since the check",
	fsm.ReasonCandidateBehind:  "%s does not have everything that %s has%s",
	fsm.ReasonCandidateSilent:  "%s cannot be asked%s",
	fsm.ReasonOutage:           "%s: no primary for %s: %s%s; the group waits on without it",
	fsm.ReasonCancelled:        "cancelled by %s",
	fsm.ReasonReplaced:         "a failover that %s asked for takes its place",
	fsm.ReasonBackupsOff:       "the setting backup is off",
	fsm.ReasonTesterSilent:     "%s, which was running it, does not answer",
	fsm.ReasonRestoreAborted:   "given up by %s",
	fsm.ReasonRestoreOvertaken: "group %s has elected a primary meanwhile; restore again",

	fsm.ReasonAcceptLossByHand: "; only if the others never come back: " +
		"'matriarch failover --group %s --candidate %s --accept-data-loss' goes on with what %s has",
	fsm.ReasonTrustByHand: "; only if the others never come back: " +
		"'matriarch failover --group %s --candidate %s --trust' goes on with what %s has",
	fsm.ReasonRecoverByHand: "; only if the others never come back: 'matriarch recover', and then " +
		"'matriarch failover --group %s --candidate %s --trust' goes on with what %s has",
	fsm.ReasonCandidateReadOnly: "it would take no writes, as default_transaction_read_only is on there: " +
		"'matriarch status' shows the fix",
	fsm.ReasonEndWithLoss: "To go on with the data of %s and lose such commits: " +
		"'matriarch maintenance end --group %s --primary %s --accept-data-loss'",
	fsm.ReasonOtherHistory: "its data has another history ('matriarch reinit' clones it) than that of",
	fsm.ReasonFailoverOff: "group %s has no primary, and automatic_failover is off: bring %s back, " +
		"switch it on (matriarch config set --group %s automatic_failover=true), or fail over by hand",
	fsm.ReasonOtherSystemID: "the data directory here is of another database cluster (system identifier %s, " +
		"that of group %s is %s), as after pg_upgrade or initdb: put the former one back, and the maintenance " +
		"ends; or make a new cluster of this one with 'matriarch bootstrap --adopt'",
	fsm.ReasonMaintenanceEnding: "; it ends once the primary's node answers. If that is lost, " +
		"'matriarch maintenance end --group %s --primary NODE' goes on with another",
	fsm.ReasonRewindStopped: "%s: the setting rewind_failure says stop; its data stays as it is until " +
		"'matriarch reinit %s' clones it again",
	fsm.ReasonAwaitingSwap: "waiting until %s has put the restored copy in the place of its data; " +
		"'matriarch restore --abort' goes on with the former data",
}

// Describe returns the English message for an fsm.Reason or an fsm.Condition. It returns "" for a zero value.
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
	}
	args := make([]any, strings.Count(format, "%s")) // A compromised node may send the wrong number of arguments.
	for i := range args {
		if args[i] = ""; i < len(texts) {
			args[i] = texts[i]
		}
	}
	return fmt.Sprintf(format, args...)
}
