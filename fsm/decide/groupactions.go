package decide

import "matriarch/fsm"

// ClusterAction is one step of the leader; the set is closed.
type ClusterAction interface{ clusterAction() }

type (
	// ClaimGroup lets a node create the group's first data directory.
	ClaimGroup struct{ Node fsm.NodeID }
	// RevokeLease ends the renewals of a lease.
	RevokeLease struct {
		Epoch     fsm.Epoch
		Reason    fsm.Reason
		Early     bool // The next grant does not wait for the end of the lease.
		Unhealthy bool // The lease is revoked because its holder is unhealthy.
	}
	// ProbeHolder asks members whether the holder lives.
	ProbeHolder struct{ Witnesses []fsm.NodeID }
	// RecruitAll asks every member for its promise and position. Reason is set only when an election begins.
	RecruitAll struct{ Reason fsm.Reason }
	// GrantLease gives the lease away.
	GrantLease struct {
		To      Recruit
		SyncSet fsm.SyncSet
		Reason  fsm.Reason
	}
	// DropOperation aborts an operation.
	DropOperation struct {
		ID     string
		Reason fsm.Reason
	}
	// BeginOperation begins an operation that no operator has requested.
	BeginOperation struct{ Operation fsm.Operation }
	// StartWork starts the work of an operation's phase, outside the leader's loop.
	StartWork struct{ Phase fsm.OperationPhase }
	// MoveOperation takes an operation to its next phase. From is empty when a scheduled operation begins, and To is
	// empty when an operation ends.
	MoveOperation struct {
		ID       string
		From, To fsm.OperationPhase
		Node     fsm.NodeID
		Reason   fsm.Reason // Reason describes the result, at the end.
	}
)

func (ClaimGroup) clusterAction()     {}
func (RevokeLease) clusterAction()    {}
func (ProbeHolder) clusterAction()    {}
func (RecruitAll) clusterAction()     {}
func (GrantLease) clusterAction()     {}
func (DropOperation) clusterAction()  {}
func (BeginOperation) clusterAction() {}
func (StartWork) clusterAction()      {}
func (MoveOperation) clusterAction()  {}
