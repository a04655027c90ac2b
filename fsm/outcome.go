package fsm

// Outcome says how an operation, a backup, a restore or a restore test ended. It is empty while the work is in
// progress.
type Outcome string

// These are the outcomes.
const (
	Succeeded   Outcome = "succeeded"
	Failed      Outcome = "failed"
	Cancelled   Outcome = "cancelled"   // An operator cancelled the operation.
	Interrupted Outcome = "interrupted" // A change of primary ended the backup. Matriarch repeats it.
)

// Cause is a machine-readable reason for an event or an outcome. Code may depend on a Cause, whereas a Reason is only
// displayed.
type Cause string

// These causes say why a switchover or restart has failed.
const (
	CauseOtherPrimary  Cause = "other_primary"  // Ending.Primary was elected instead of the operation's candidate.
	CauseLeaseReleased Cause = "lease_released" // Ending.Primary released its lease in Ending.InPhase.
	CauseLeaseExpired  Cause = "lease_expired"  // The lease of Ending.Primary expired in Ending.InPhase.
	CauseLeaseRevoked  Cause = "lease_revoked"
)

// These causes add a detail to a history event.
const (
	// The primary had all WAL of its predecessor, and opened at its promotion.
	CauseHasAllWAL    Cause = "has_all_wal"
	CauseFirstCommit  Cause = "first_commit"  // The primary opened after its first synchronous commit.
	CauseLossAccepted Cause = "loss_accepted" // The operator who began the operation accepts the loss of data.
)

// These causes say what an aborted restore leaves behind.
const (
	CauseDataUnchanged  Cause = "data_unchanged"
	CauseMaybeSwapped   Cause = "maybe_swapped"   // A node may have replaced its data directory already.
	CausePartlyRestored Cause = "partly_restored" // Some groups have been restored, and others have not.
)

// Ending records how an operation, a backup, a restore or a restore test ended. Code may depend only on Outcome and
// Cause. view.EndingText formats an Ending for operators.
type Ending struct {
	Outcome Outcome        `json:"outcome,omitempty"`
	Cause   Cause          `json:"cause,omitempty"`
	Primary string         `json:"primary,omitempty"` // Primary is the name of the node that Cause refers to.
	InPhase OperationPhase `json:"in_phase,omitempty"`
	Reason  Reason         `json:"reason,omitzero"`
}

// EndingOf returns a failed Ending with the given reason, or a successful Ending if the reason is zero.
func EndingOf(failure Reason) Ending {
	if failure.IsZero() {
		return Ending{Outcome: Succeeded}
	}
	return Ending{Outcome: Failed, Reason: failure}
}

// Succeeded reports whether the outcome is a success.
func (e Ending) Succeeded() bool { return e.Outcome == Succeeded }
