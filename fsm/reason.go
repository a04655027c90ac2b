package fsm

import (
	"encoding/json"
	"slices"
)

// Reason says why a decision was made or why work has failed. It is either a code with arguments, which package wording
// turns into a sentence, or a plain string value. Reasons are only displayed: no decision depends on their content.
type Reason struct {
	Code ReasonCode `json:"code,omitempty"`
	Args []Reason   `json:"args,omitempty"`
	// Value is set instead of Code. It is a name, a number, or the message of an error.
	Value string `json:"value,omitempty"`
}

// ReasonCode identifies the kind of a Reason. The comment of each code lists its arguments.
type ReasonCode string

// These codes are parts of other reasons.
const (
	ReasonList    ReasonCode = "list"     // reasons that are shown one after another
	ReasonRemark  ReasonCode = "remark"   // a reason that is appended in parentheses
	ReasonAbout   ReasonCode = "about"    // subject, reason
	ReasonPair    ReasonCode = "pair"     // two items of an enumeration
	ReasonAndMore ReasonCode = "and_more" // items, number of omitted items
	ReasonAuthor  ReasonCode = "author"   // the fields of an Author

	ReasonNodeState ReasonCode = "node_state" // a NodeState
	ReasonRefused   ReasonCode = "refused"    // Result.Reason, Result.By, and optionally the fields of Result.Hint
)

// These codes explain an election.
const (
	ReasonRecruiting           ReasonCode = "recruiting" // group, epoch, number of members
	ReasonElected              ReasonCode = "elected"    // node, LSN, timeline, choice, number of answers, K, size of S
	ReasonBestRecruit          ReasonCode = "best_recruit"
	ReasonLastPrimary          ReasonCode = "last_primary"
	ReasonLossAccepted         ReasonCode = "loss_accepted" // author, remark
	ReasonBytesLost            ReasonCode = "bytes_lost"    // bytes, last holder
	ReasonSyncSetUnknown       ReasonCode = "sync_set_unknown"
	ReasonVisibleWALMissing    ReasonCode = "visible_wal_missing" // epoch
	ReasonNoSyncStandby        ReasonCode = "no_sync_standby"
	ReasonStandbysMissing      ReasonCode = "standbys_missing"       // K, size of S, nodes
	ReasonAwaitingAsyncPrimary ReasonCode = "awaiting_async_primary" // last holder, time left
	ReasonNoCandidate          ReasonCode = "no_candidate"
	ReasonCandidateLags        ReasonCode = "candidate_lags" // node, bytes, last holder, maximum_lag
	ReasonOldTimeline          ReasonCode = "old_timeline"   // timeline
	ReasonNotEligible          ReasonCode = "not_eligible"
	ReasonOlderCopy            ReasonCode = "older_copy"
	ReasonReplayStalled        ReasonCode = "replay_stands_still" // replayed LSN, readable LSN
	ReasonWALDamaged           ReasonCode = "wal_damaged"         // readable LSN, expected LSN
	ReasonWALBehindReport      ReasonCode = "wal_behind_report"   // LSN, timeline, reported LSN, reported timeline
)

// These codes explain the end of a lease.
const (
	ReasonFailoverRequested ReasonCode = "failover_requested" // operation, candidate, author
	ReasonBestStandby       ReasonCode = "best_standby"
	ReasonHolderSilent      ReasonCode = "holder_silent"       // node, duration, probes
	ReasonHolderUnhealthy   ReasonCode = "holder_unhealthy"    // node, fault
	ReasonHolderNotStopping ReasonCode = "holder_not_stopping" // node, operation, duration
	ReasonPortAnswers       ReasonCode = "port_answers"
	ReasonPortTimeout       ReasonCode = "port_timeout"    // milliseconds
	ReasonPortError         ReasonCode = "port_error"      // error
	ReasonReceiverActive    ReasonCode = "receiver_active" // milliseconds
	ReasonNodeStopping      ReasonCode = "node_stopping"
	ReasonServerEnded       ReasonCode = "server_ended"
	ReasonStoppedCleanly    ReasonCode = "stopped_cleanly"
)

// These codes are sent by the sentinel, and say how a server has ended.
const (
	ReasonExited          ReasonCode = "exited"
	ReasonShutDown        ReasonCode = "shut_down"   // mode
	ReasonLeaseEnds       ReasonCode = "lease_ends"  // epoch, time left
	ReasonLeaseEnded      ReasonCode = "lease_ended" // epoch, time since
	ReasonNoDeadline      ReasonCode = "no_deadline"
	ReasonPromotedOutside ReasonCode = "promoted_outside"
)

// These codes explain a change of the synchronous set.
const (
	ReasonSyncStep       ReasonCode = "sync_step"      // K, nodes, reason
	ReasonSyncOff        ReasonCode = "sync_off"       // former K, former nodes
	ReasonSyncCount      ReasonCode = "sync_count"     // K, nodes, former K, replication
	ReasonSyncInherited  ReasonCode = "sync_inherited" // K, nodes
	ReasonSyncJoin       ReasonCode = "sync_join"      // node, bytes
	ReasonSyncLeave      ReasonCode = "sync_leave"     // node, reason
	ReasonNotMember      ReasonCode = "not_member"
	ReasonStandbyMissing ReasonCode = "standby_missing" // duration
	ReasonStandbyLags    ReasonCode = "standby_lags"    // bytes, maximum_lag_on_syncnode
	ReasonStandbyBehind  ReasonCode = "standby_behind"  // duration
	ReasonNoSyncTag      ReasonCode = "no_sync_tag"
	ReasonCascades       ReasonCode = "cascades" // upstream
	ReasonDelayed        ReasonCode = "delayed"
	ReasonPrimaryZone    ReasonCode = "primary_zone"
)

// These codes explain the end of an operation, a backup, a restore or a restore test.
const (
	ReasonRestart          ReasonCode = "restart"        // node
	ReasonSwitchover       ReasonCode = "switchover"     // node, candidate
	ReasonRestarted        ReasonCode = "restarted"      // node, group, pause
	ReasonSwitchedOver     ReasonCode = "switched_over"  // group, former primary, new primary, pause
	ReasonWritesPaused     ReasonCode = "writes_paused"  // milliseconds
	ReasonBlockersEnded    ReasonCode = "blockers_ended" // transactions
	ReasonSessionsHeld     ReasonCode = "sessions_held"  // milliseconds
	ReasonSessionsEnded    ReasonCode = "sessions_ended" // number
	ReasonSessionEnded     ReasonCode = "session_ended"  // PID, user, database, obstacle
	ReasonShardMove        ReasonCode = "shard_move"
	ReasonNoSuccessor      ReasonCode = "no_successor"      // error
	ReasonSlotsUnprotected ReasonCode = "slots_unprotected" // slots
	ReasonSlotsNotCopied   ReasonCode = "slots_not_copied"  // node, condition
	ReasonMetadataPending  ReasonCode = "metadata_pending"  // error
	ReasonOverdue          ReasonCode = "overdue"           // duration
	ReasonPhaseTimeout     ReasonCode = "phase_timeout"     // phase, limit
	ReasonCandidateLeft    ReasonCode = "candidate_left"    // node
	ReasonCandidateBehind  ReasonCode = "candidate_behind"  // node, best recruit, remark
	ReasonCandidateSilent  ReasonCode = "candidate_silent"  // node, remark
	ReasonOutage           ReasonCode = "outage"            // operation, duration, reason, remark
	ReasonCancelled        ReasonCode = "cancelled"         // author
	ReasonReplaced         ReasonCode = "replaced"          // author
	ReasonBackupsOff       ReasonCode = "backups_off"
	ReasonTesterSilent     ReasonCode = "tester_silent"     // node
	ReasonRestoreAborted   ReasonCode = "restore_aborted"   // author
	ReasonRestoreOvertaken ReasonCode = "restore_overtaken" // group

	// The arguments of ReasonSession are database, group, address, shard move, PID, user, application, state, age and
	// remark.
	ReasonSession ReasonCode = "session"
)

// These codes explain why Matriarch waits for an operator. Their messages name the command to run.
const (
	ReasonAcceptLossByHand  ReasonCode = "accept_loss_by_hand" // group, node, node
	ReasonTrustByHand       ReasonCode = "trust_by_hand"       // group, node, node
	ReasonRecoverByHand     ReasonCode = "recover_by_hand"     // group, node, node
	ReasonCandidateReadOnly ReasonCode = "candidate_read_only"
	ReasonEndWithLoss       ReasonCode = "end_with_loss" // node, group, node
	ReasonOtherHistory      ReasonCode = "other_history"
	ReasonFailoverOff       ReasonCode = "failover_off"       // group, last holder, group
	ReasonOtherSystemID     ReasonCode = "other_system_id"    // local system identifier, group, its system identifier
	ReasonMaintenanceEnding ReasonCode = "maintenance_ending" // group
	ReasonRewindStopped     ReasonCode = "rewind_stopped"     // unfinished work, node
	ReasonAwaitingSwap      ReasonCode = "awaiting_swap"      // node
)

// These reasons say why a major upgrade was aborted.
const (
	ReasonUpgradeCancelled   ReasonCode = "upgrade_cancelled"
	ReasonUpgradeNodeSilent  ReasonCode = "upgrade_node_silent"  // node
	ReasonUpgradeOvertaken   ReasonCode = "upgrade_overtaken"    // node
	ReasonUpgradeUncleanStop ReasonCode = "upgrade_unclean_stop" // node
)

// Describable is a typed value that package wording can turn into a sentence.
type Describable interface{ AsReason() Reason }

// AsReason implements Describable.
func (r Reason) AsReason() Reason { return r }

// AsReason implements Describable.
func (c Condition) AsReason() Reason {
	return ReasonCode(c.Code).With(c.Args[0], c.Args[1], c.Args[2], c.Args[3])
}

// AsReason implements Describable.
func (a Author) AsReason() Reason { return ReasonAuthor.With(a.Kind, a.Name, a.Host, a.Comment) }

// Quote returns a Reason that is displayed as the given text, such as an error message. An empty text gives the zero
// Reason.
func Quote(message string) Reason { return Reason{Value: message} }

// With returns a reason with the given arguments. An argument that is not Describable becomes a plain value.
func (code ReasonCode) With(args ...any) Reason {
	r := Reason{Code: code}
	for _, arg := range args {
		typed, ok := arg.(Describable)
		if !ok {
			typed = Quote(formatArgument(arg))
		}
		r.Args = append(r.Args, typed.AsReason())
	}
	return r
}

// IsZero reports whether the reason is empty.
func (r Reason) IsZero() bool { return r.Code == "" && r.Value == "" }

// Has reports whether the reason, or any reason within its arguments, has one of the codes.
func (r Reason) Has(codes ...ReasonCode) bool {
	return slices.Contains(codes, r.Code) ||
		slices.ContainsFunc(r.Args, func(arg Reason) bool { return arg.Has(codes...) })
}

// Or returns r, or the fallback if r is empty.
func (r Reason) Or(fallback Reason) Reason {
	if r.IsZero() {
		return fallback
	}
	return r
}

// sanitize replaces control characters in the reason's strings, and truncates the strings until the reason's JSON fits
// into maxReason bytes. If truncation is not enough, it drops the arguments.
func (r *Reason) sanitize() {
	for limit := maxMessage; limit >= minReasonString; limit /= 2 {
		r.sanitizeStrings(textRule{maxBytes: limit})
		if data, _ := json.Marshal(r); len(data) <= maxReason { // Strings always encode.
			return
		}
	}
	r.Args = nil
}

func (r *Reason) sanitizeStrings(rule textRule) {
	r.Code = ReasonCode(rule.sanitize(string(r.Code)))
	r.Value = rule.sanitize(r.Value)
	r.Args = slices.Clone(r.Args)
	for i := range r.Args {
		r.Args[i].sanitizeStrings(rule)
	}
}
