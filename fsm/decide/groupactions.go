package decide

import "matriarch/fsm"

// ClusterAction is an action that the Raft leader takes for a group. Only the types in this file implement it.
type ClusterAction interface{ clusterAction() }

type (
	// ClaimGroup lets a node create the group's first data directory.
	ClaimGroup struct{ Node fsm.NodeID }
	// RevokeLease revokes the lease of Epoch, so that the lease is no longer renewed.
	RevokeLease struct {
		Epoch  fsm.Epoch
		Reason fsm.Reason
		Early  bool // The next lease may be granted before this lease expires.
	}
	// ReleaseLease frees the lease of Epoch on behalf of its holder.
	ReleaseLease struct {
		Epoch  fsm.Epoch
		Reason fsm.Reason
	}
	// ProbeHolder has the standbys in Witnesses check whether they can still reach the lease holder's PostgreSQL.
	ProbeHolder struct{ Witnesses []fsm.NodeID }
	// RecruitAll requests from every member the end of its WAL and the promise to follow no older epoch. Reason is set
	// only when an election begins.
	RecruitAll struct{ Reason fsm.Reason }
	// CopyWAL has the member To fetch the WAL that only From has, and answer again.
	CopyWAL struct{ From, To Recruit }
	// GrantLease grants the lease to the election's winner To, with its first synchronous standby set.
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
	// StartWork starts the work of a switchover's or restart's phase in the background, such as pausing clients.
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
func (ReleaseLease) clusterAction()   {}
func (ProbeHolder) clusterAction()    {}
func (RecruitAll) clusterAction()     {}
func (CopyWAL) clusterAction()        {}
func (GrantLease) clusterAction()     {}
func (DropOperation) clusterAction()  {}
func (BeginOperation) clusterAction() {}
func (StartWork) clusterAction()      {}
func (MoveOperation) clusterAction()  {}
