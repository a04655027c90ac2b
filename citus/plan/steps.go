package plan

import "matriarch/fsm"

// Step is one change of the metadata, safe to repeat. The set is closed.
type Step interface {
	// On is the group on whose primary the step runs.
	On() fsm.GroupID
	// Difference is the difference that the step corrects.
	Difference() Finding
}

// CreateExtension creates the database, the extension and the schema matriarch on a group's primary.
type CreateExtension struct{ Group fsm.GroupID }

// SetCoordinatorHost makes the coordinator's own row when there is none.
type SetCoordinatorHost struct{ Addr Addr }

// AddNode registers a worker group's primary. Citus copies all metadata there.
type AddNode struct {
	Group fsm.GroupID
	Addr  Addr
}

// AdvanceGroupSequence moves pg_dist_groupid_seq past the cluster's group numbers. Citus draws from that sequence for
// a clone, and for a node that is added by hand.
type AdvanceGroupSequence struct{ Highest fsm.GroupID }

// On is the coordinator.
func (AdvanceGroupSequence) On() fsm.GroupID { return 0 }

// Difference implements Step.
func (s AdvanceGroupSequence) Difference() Finding { return GroupSequenceBehind.With(s.Highest) }

// AddSecondary registers a standby. Citus does not connect to it.
type AddSecondary struct {
	Group       fsm.GroupID
	Addr        Addr
	NodeCluster string
}

// ActivateNode activates a worker that is inactive or has no metadata. Citus copies all metadata to it.
type ActivateNode struct{ Row Row }

// RemoveNode unregisters a node. Citus refuses this while the group has the only placement of a shard.
type RemoveNode struct{ Row Row }

// UpdateNode changes a worker's address on the coordinator with citus_update_node. Citus' daemon copies the change to
// the workers.
type UpdateNode struct {
	NodeID   int
	Group    fsm.GroupID
	From, To Addr
}

// UpdateRow changes an address directly in pg_dist_node, without blocking statements. It is used in a worker's copy,
// and for the coordinator's own row. The coordinator needs no address to reach its own shards, and citus_update_node
// would wait for all writers to reference tables.
type UpdateRow struct {
	Node     fsm.GroupID // whose copy, or table
	NodeID   int
	From, To Addr
}

// CopyRow inserts a coordinator's row into a worker's copy, or restores a row on the coordinator from a worker's copy.
type CopyRow struct {
	Node fsm.GroupID // whose copy
	Row  Row
}

// DropRow takes a row that the coordinator does not have out of a worker's copy.
type DropRow struct {
	Node fsm.GroupID // whose copy
	Row  Row
}

// FixRow corrects the group, role, node cluster and flags of a row on the coordinator.
type FixRow struct{ Was, Row Row }

// SetPool routes one node's connections to another node through that node's connection pooler.
type SetPool struct {
	Node   fsm.GroupID // whose pg_dist_poolinfo
	NodeID int
	Info   string
}

// DropPool deletes an entry that SetPool made.
type DropPool struct {
	Node   fsm.GroupID // whose pg_dist_poolinfo
	NodeID int
}

// RecoverPrepared finishes the distributed transactions that a node left prepared elsewhere.
type RecoverPrepared struct{ Node fsm.GroupID }

// On is the group whose primary gets the extension.
func (s CreateExtension) On() fsm.GroupID { return s.Group }

// On is the coordinator.
func (SetCoordinatorHost) On() fsm.GroupID { return 0 }

// On is the coordinator.
func (AddNode) On() fsm.GroupID { return 0 }

// On is the coordinator.
func (RemoveNode) On() fsm.GroupID { return 0 }

// On is the coordinator.
func (UpdateNode) On() fsm.GroupID { return 0 }

// On is the group whose copy it is.
func (s UpdateRow) On() fsm.GroupID { return s.Node }

// On is the worker whose copy it is.
func (s CopyRow) On() fsm.GroupID { return s.Node }

// On is the worker whose copy it is.
func (s DropRow) On() fsm.GroupID { return s.Node }

// On is the coordinator.
func (AddSecondary) On() fsm.GroupID { return 0 }

// On is the coordinator.
func (ActivateNode) On() fsm.GroupID { return 0 }

// On is the coordinator.
func (FixRow) On() fsm.GroupID { return 0 }

// On is the node whose connections they are.
func (s SetPool) On() fsm.GroupID { return s.Node }

// On is the node whose connections they are.
func (s DropPool) On() fsm.GroupID { return s.Node }

// On is the node that began the transactions.
func (s RecoverPrepared) On() fsm.GroupID { return s.Node }

// Difference implements Step.
func (s CreateExtension) Difference() Finding { return ExtensionMissing.With(s.Group) }

// Difference implements Step.
func (s SetCoordinatorHost) Difference() Finding { return CoordinatorRowMissing.With(s.Addr) }

// Difference implements Step.
func (s AddNode) Difference() Finding { return PrimaryRowMissing.With(s.Group, s.Addr) }

// Difference implements Step.
func (s RemoveNode) Difference() Finding {
	return RowSurplus.With(s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

// Difference implements Step.
func (s UpdateNode) Difference() Finding { return AddressWrong.With(s.NodeID, s.Group, s.From, s.To) }

// Difference implements Step.
func (s UpdateRow) Difference() Finding { return CopyAddressWrong.With(s.NodeID, s.Node, s.From, s.To) }

// Difference implements Step.
func (s CopyRow) Difference() Finding {
	if s.Node == 0 {
		return RowDeleted.With(s.Row.NodeID, s.Row.Addr)
	}
	return CopyRowMissing.With(s.Row.NodeID, s.Node, s.Row.Addr)
}

// Difference implements Step.
func (s DropRow) Difference() Finding { return CopyRowSurplus.With(s.Row.NodeID, s.Node, s.Row.Addr) }

// Difference implements Step.
func (s RecoverPrepared) Difference() Finding { return RecoveryDue.With(s.Node) }

// Difference implements Step.
func (s AddSecondary) Difference() Finding { return StandbyRowMissing.With(s.Group, s.Addr) }

// Difference implements Step.
func (s ActivateNode) Difference() Finding {
	return RowInactive.With(s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

// Difference implements Step.
func (s FixRow) Difference() Finding {
	f := RowWrong.With(s.Row.NodeID)
	f.Rows = []Row{s.Was, s.Row}
	return f
}

// Difference implements Step.
func (s SetPool) Difference() Finding { return PoolEntryWrong.With(s.NodeID, s.Node, s.Info) }

// Difference implements Step.
func (s DropPool) Difference() Finding { return PoolEntrySurplus.With(s.NodeID, s.Node) }

// AsRowUpdates replaces each UpdateNode in steps by an UpdateRow, in place. A pause already holds the locks that
// citus_update_node would take, and writes all copies itself. Citus' daemon would only repeat that work while clients
// reconnect.
func AsRowUpdates(steps []Step) []Step {
	for i, step := range steps {
		if u, ok := step.(UpdateNode); ok {
			steps[i] = UpdateRow{NodeID: u.NodeID, From: u.From, To: u.To}
		}
	}
	return steps
}

// RecordSequenceBlocks is the step that marks the blocks of a group up to the given ones as used. It skips the
// sequences that exist only on the worker, because Citus never restarts them.
type RecordSequenceBlocks struct {
	Group  fsm.GroupID
	Blocks SequenceBlocks
}

// On is the coordinator.
func (RecordSequenceBlocks) On() fsm.GroupID { return 0 }

// Difference implements Step.
func (s RecordSequenceBlocks) Difference() Finding { return BlocksUnrecorded.With(s.Group) }

// SequenceBlocks maps the quoted, schema-qualified names of sequences to blocks. A sequence that has run ahead of its
// group has an entry of its own, so that a user who calls setval uses up the values of that sequence only.
type SequenceBlocks map[string]int
