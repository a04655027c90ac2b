package plan

import (
	"slices"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Step is one change of the Citus metadata, and is safe to repeat. Only the types of this package implement it.
type Step interface {
	// RunsOn returns the group on whose primary the step runs.
	RunsOn() fsm.GroupID
	// Difference describes the metadata mismatch that the step corrects.
	Difference() Finding
}

// CreateExtension is the step that creates the database, the Citus extension and the schema matriarch on a group's
// primary.
type CreateExtension struct {
	Group    fsm.GroupID
	NewOwner *string // the role that must get the existing extension, if any; empty means Matriarch's role
}

// SetCoordinatorHost is the step that creates the coordinator's own row in pg_dist_node.
type SetCoordinatorHost struct{ Addr Addr }

// AddNode is the step that registers a worker group's primary with citus_add_node. Citus copies all metadata to that
// server.
type AddNode struct {
	Group fsm.GroupID
	Addr  Addr
	// AwaitsStandbys registers the worker with shouldhaveshards off, and with the mark RackAwaitsStandbys.
	AwaitsStandbys bool
}

// AdvanceGroupSequence is the step that moves pg_dist_groupid_seq past the cluster's highest group number. Citus takes
// a group number from that sequence for a clone or a manually added node, which must not collide with a managed group.
type AdvanceGroupSequence struct{ Highest fsm.GroupID }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (AdvanceGroupSequence) RunsOn() fsm.GroupID { return 0 }

// Difference describes the metadata mismatch that the step corrects.
func (s AdvanceGroupSequence) Difference() Finding { return GroupSequenceBehind.With(s.Highest) }

// AddSecondary is the step that registers a standby in pg_dist_node. Citus does not connect to the standby during this
// step.
type AddSecondary struct {
	Group       fsm.GroupID
	Addr        Addr
	NodeCluster string
}

// ActivateNode is the step that activates a worker which is inactive or has no metadata. Citus copies all metadata to
// the worker.
type ActivateNode struct{ Row Row }

// RemoveNode is the step that unregisters a node with citus_remove_node. Citus refuses this while the node's group has
// the only placement of a shard.
type RemoveNode struct{ Row Row }

// UpdateNode is the step that changes a worker's address on the coordinator with citus_update_node. Citus' maintenance
// daemon copies the change to the workers.
type UpdateNode struct {
	NodeID   int
	Group    fsm.GroupID
	From, To Addr
}

// UpdateRow is the step that changes an address with a plain UPDATE of pg_dist_node, which blocks no client statement.
// It is used for all rows on workers. On the coordinator it is used only for the coordinator's own row. That is safe
// because the coordinator reaches its own shards without an address, and it avoids citus_update_node, which would wait
// for all writers to reference tables.
type UpdateRow struct {
	Node     fsm.GroupID // the group on whose primary the row is changed
	NodeID   int
	From, To Addr
}

// CopyRow is the step that inserts a missing row into pg_dist_node. On a worker, the row comes from the coordinator. On
// the coordinator, it is a deleted row that a worker still had.
type CopyRow struct {
	Node fsm.GroupID // the group on whose primary the row is changed
	Row  Row
}

// DropRow is the step that deletes a row from a worker's pg_dist_node because the coordinator does not have that row.
type DropRow struct {
	Node fsm.GroupID // the group on whose primary the row is changed
	Row  Row
}

// FixRow is the step that corrects the group, role, node cluster and flags of a row in the coordinator's pg_dist_node.
// Was is the observed row, and Row is the corrected row.
type FixRow struct{ Was, Row Row }

// SetPool is the step that writes a pg_dist_poolinfo entry on one primary. The primary then reaches the node NodeID
// through that node's connection pooler.
type SetPool struct {
	Node   fsm.GroupID // the group on whose primary pg_dist_poolinfo is changed
	NodeID int
	Info   string
}

// DropPool is the step that deletes one of Matriarch's entries from pg_dist_poolinfo on one primary.
type DropPool struct {
	Node   fsm.GroupID // the group on whose primary pg_dist_poolinfo is changed
	NodeID int
}

// RecoverPrepared is the step that commits or rolls back the distributed transactions which the primary of the group
// Node left prepared on other nodes.
type RecoverPrepared struct{ Node fsm.GroupID }

// RunsOn returns the group whose primary gets the extension.
func (s CreateExtension) RunsOn() fsm.GroupID { return s.Group }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (SetCoordinatorHost) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (AddNode) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (RemoveNode) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (UpdateNode) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns the group on whose primary pg_dist_node is changed.
func (s UpdateRow) RunsOn() fsm.GroupID { return s.Node }

// RunsOn returns the group on whose primary pg_dist_node is changed.
func (s CopyRow) RunsOn() fsm.GroupID { return s.Node }

// RunsOn returns the group on whose primary pg_dist_node is changed.
func (s DropRow) RunsOn() fsm.GroupID { return s.Node }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (AddSecondary) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (ActivateNode) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (FixRow) RunsOn() fsm.GroupID { return 0 }

// RunsOn returns the group on whose primary pg_dist_poolinfo is changed.
func (s SetPool) RunsOn() fsm.GroupID { return s.Node }

// RunsOn returns the group on whose primary pg_dist_poolinfo is changed.
func (s DropPool) RunsOn() fsm.GroupID { return s.Node }

// RunsOn returns the group whose primary began the prepared transactions.
func (s RecoverPrepared) RunsOn() fsm.GroupID { return s.Node }

// Difference describes the metadata mismatch that the step corrects.
func (s CreateExtension) Difference() Finding { return ExtensionMissing.With(s.Group) }

// Difference describes the metadata mismatch that the step corrects.
func (s SetCoordinatorHost) Difference() Finding { return CoordinatorRowMissing.With(s.Addr) }

// Difference describes the metadata mismatch that the step corrects.
func (s AddNode) Difference() Finding { return PrimaryRowMissing.With(s.Group, s.Addr) }

// Difference describes the metadata mismatch that the step corrects.
func (s RemoveNode) Difference() Finding {
	return RowSurplus.With(s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

// Difference describes the metadata mismatch that the step corrects.
func (s UpdateNode) Difference() Finding {
	return AddressWrong.With(s.NodeID, s.Group, s.From, coded.AsExpected(s.To))
}

// Difference describes the metadata mismatch that the step corrects.
func (s UpdateRow) Difference() Finding {
	return CopyAddressWrong.With(s.NodeID, OnGroup(s.Node), s.From, coded.AsExpected(s.To))
}

// Difference describes the metadata mismatch that the step corrects.
func (s CopyRow) Difference() Finding {
	if s.Node == 0 {
		return RowDeleted.With(s.Row.NodeID, s.Row.Addr)
	}
	return CopyRowMissing.With(s.Row.NodeID, OnGroup(s.Node), s.Row.Addr)
}

// Difference describes the metadata mismatch that the step corrects.
func (s DropRow) Difference() Finding {
	return CopyRowSurplus.With(s.Row.NodeID, OnGroup(s.Node), s.Row.Addr)
}

// Difference describes the metadata mismatch that the step corrects.
func (s RecoverPrepared) Difference() Finding { return RecoveryDue.With(s.Node) }

// Difference describes the metadata mismatch that the step corrects.
func (s AddSecondary) Difference() Finding { return StandbyRowMissing.With(s.Group, s.Addr) }

// Difference describes the metadata mismatch that the step corrects.
func (s ActivateNode) Difference() Finding {
	return RowInactive.With(s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

// Difference describes the metadata mismatch that the step corrects.
func (s FixRow) Difference() Finding {
	f := RowWrong.With(s.Row.NodeID)
	f.Rows = []Row{s.Was, s.Row}
	return f
}

// Difference describes the metadata mismatch that the step corrects.
func (s SetPool) Difference() Finding { return PoolEntryWrong.With(s.NodeID, OnGroup(s.Node), s.Info) }

// Difference describes the metadata mismatch that the step corrects.
func (s DropPool) Difference() Finding { return PoolEntrySurplus.With(s.NodeID, OnGroup(s.Node)) }

// AsRowUpdates replaces each step that calls citus_update_node with a plain UPDATE of pg_dist_node. It modifies the
// slice and returns it. A switchover uses plain updates while clients are paused, because it already holds the needed
// locks and updates every node itself. citus_update_node would make Citus' daemon update the nodes a second time, just
// when clients resume.
func AsRowUpdates(steps []Step) []Step {
	for i, step := range steps {
		if u, ok := step.(UpdateNode); ok {
			steps[i] = UpdateRow{NodeID: u.NodeID, From: u.From, To: u.To}
		}
	}
	return steps
}

// LimitLocks returns the steps with plain updates for the rows of standbys, because citus_update_node would lock the
// shards of their groups. It also reports whether clients cannot reach a primary without one of the steps.
func LimitLocks(steps []Step, actual map[fsm.GroupID]Actual) (out []Step, isUrgent bool) {
	out = slices.Clone(steps)
	for i, step := range steps {
		if CorrectsRouting(step, actual) {
			isUrgent = true
		} else {
			AsRowUpdates(out[i : i+1])
		}
	}
	return out, isUrgent
}

// RecordSequenceBlocks is the step that stores on the coordinator how far a worker group's sequences have advanced.
// Citus restarts a worker's sequences when the group is registered again, and this record prevents repeated values.
//
// Each worker group has its own range of sequence values, which Matriarch divides into 256 blocks. The field Blocks
// gives the highest used block of each sequence. Sequences that exist only on the worker are skipped, because Citus
// never restarts them.
type RecordSequenceBlocks struct {
	Group  fsm.GroupID
	Blocks SequenceBlocks
}

// RunsOn returns 0, because the step runs on the primary of the coordinator group.
func (RecordSequenceBlocks) RunsOn() fsm.GroupID { return 0 }

// Difference describes the metadata mismatch that the step corrects.
func (s RecordSequenceBlocks) Difference() Finding { return BlocksUnrecorded.With(s.Group) }

// SequenceBlocks says how far the sequences of a worker group have advanced. The group's range of sequence values is
// divided into 256 equal blocks, and the map gives a block number for each quoted, schema-qualified sequence name. The
// key "" gives the default for all sequences. A sequence that is further ahead, for example after a user's setval, has
// its own entry, so that the other sequences need not skip values too.
type SequenceBlocks map[string]int
