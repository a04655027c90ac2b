package decide

import "matriarch/fsm"

// ClusterAction is one step of the leader; the set is closed.
type ClusterAction interface{ clusterAction() }

type (
	// ClaimGroup lets a node create the group's first data directory.
	ClaimGroup struct{ Node fsm.NodeID }
	// RevokeLease ends the renewals of a lease.
	RevokeLease struct {
		Epoch  fsm.Epoch
		Reason string
		Early  bool // the next Grant does not wait for its end
		Sick   bool // the holder is taken off for sickness
	}
	// ProbeHolder asks members whether the holder lives.
	ProbeHolder struct{ Witnesses []fsm.NodeID }
	// RecruitAll asks every member for its promise and position.
	RecruitAll struct{}
	// GrantLease gives the lease away.
	GrantLease struct {
		To   Recruit
		Pair fsm.Pair
	}
	// DropOperation gives planned work up.
	DropOperation struct{ ID, Reason string }
	// BeginOperation asks for planned work in Matriarch's own name.
	BeginOperation struct{ Operation fsm.Operation }
	// StartWork begins what a phase of planned work consists of, beside the loop.
	StartWork struct{ Phase string }
	// MoveOperation takes planned work to its next phase: from "" when its time has come, to "" at its end.
	MoveOperation struct {
		ID, From, To string
		Node         fsm.NodeID
		Text         string // of the outcome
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
