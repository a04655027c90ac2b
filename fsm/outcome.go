package fsm

// Outcome says how an operation, a backup, a restore or a restore test ended. It is empty while the work is under way.
type Outcome string

// These are the outcomes.
const (
	Succeeded   Outcome = "succeeded"
	Failed      Outcome = "failed"
	Cancelled   Outcome = "cancelled"   // An operator cancelled the operation.
	Interrupted Outcome = "interrupted" // A change of primary ended the backup. Matriarch repeats it.
)

// Cause is a reason for an event or an outcome that is known to the code.
type Cause string

// These causes end an operation before its goal.
const (
	CauseOtherPrimary  Cause = "other_primary"  // Ending.Primary was elected instead of the operation's candidate.
	CauseLeaseReleased Cause = "lease_released" // Ending.Primary released its lease in Ending.InPhase.
	CauseLeaseExpired  Cause = "lease_expired"  // The lease of Ending.Primary expired in Ending.InPhase.
	CauseLeaseRevoked  Cause = "lease_revoked"
)

// These causes qualify an event.
const (
	CauseHasAllWAL    Cause = "has_all_wal"   // The primary opened at its promotion.
	CauseFirstCommit  Cause = "first_commit"  // The primary opened after its first synchronous commit.
	CauseLossAccepted Cause = "loss_accepted" // The operator who began the operation accepts the loss of data.
)

// These causes say what an aborted restore leaves behind.
const (
	CauseDataUnchanged  Cause = "data_unchanged"
	CauseMaybeSwapped   Cause = "maybe_swapped"   // A node may have replaced its data directory already.
	CausePartlyRestored Cause = "partly_restored" // Some groups have been restored, and others have not.
)

// Ending records how a piece of work ended. Code decides by Outcome and Cause; view.EndingText words an Ending.
type Ending struct {
	Outcome Outcome        `json:"outcome,omitempty"`
	Cause   Cause          `json:"cause,omitempty"`
	Primary string         `json:"primary,omitempty"` // Primary is the name of the node that Cause refers to.
	InPhase OperationPhase `json:"in_phase,omitempty"`
	Reason  Reason         `json:"reason,omitzero"`
	// Hint is the remedy if Reason quotes a refusal.
	Hint Hint `json:"hint,omitzero"`
}

// EndingOf returns a failure with the given reason, or a success if there is none.
func EndingOf(failure Reason) Ending {
	if failure.IsZero() {
		return Ending{Outcome: Succeeded}
	}
	return Ending{Outcome: Failed, Reason: failure}
}

// Succeeded reports whether the work has ended and reached its goal.
func (e Ending) Succeeded() bool { return e.Outcome == Succeeded }
