package plan

import (
	"fmt"

	"matriarch/fsm"
)

// Step is one change of the metadata, safe to repeat. The set is closed.
type Step interface {
	// On is the group on whose primary the step runs.
	On() fsm.GroupID
	String() string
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

func (s AdvanceGroupSequence) String() string {
	return fmt.Sprintf("pg_dist_groupid_seq is not past group %d", s.Highest)
}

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

func (s CreateExtension) String() string {
	return fmt.Sprintf("group %d lacks the database, the extension or table matriarch.conductor", s.Group)
}

func (s SetCoordinatorHost) String() string {
	return fmt.Sprintf("coordinator has no row; wanted %s", s.Addr)
}

func (s AddNode) String() string {
	return fmt.Sprintf("group %d has no row; wanted %s", s.Group, s.Addr)
}

func (s RemoveNode) String() string {
	return fmt.Sprintf("row %d of group %d at %s must be removed", s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

func (s UpdateNode) String() string {
	return fmt.Sprintf("row %d of group %d led to %s; wanted %s", s.NodeID, s.Group, s.From, s.To)
}

func (s UpdateRow) String() string {
	return fmt.Sprintf("row %d led to %s in the copy of group %d; wanted %s", s.NodeID, s.From, s.Node, s.To)
}

func (s CopyRow) String() string {
	if s.Node == 0 {
		return fmt.Sprintf("row %d at %s missing on the coordinator", s.Row.NodeID, s.Row.Addr)
	}
	return fmt.Sprintf("row %d at %s missing in the copy of group %d", s.Row.NodeID, s.Row.Addr, s.Node)
}

func (s DropRow) String() string {
	return fmt.Sprintf("row %d at %s left over in the copy of group %d", s.Row.NodeID, s.Row.Addr, s.Node)
}

func (s RecoverPrepared) String() string {
	return fmt.Sprintf("prepared transactions of group %d due for recovery", s.Node)
}

func (s AddSecondary) String() string {
	return fmt.Sprintf("standby %s of group %d has no row", s.Addr, s.Group)
}

func (s ActivateNode) String() string {
	return fmt.Sprintf("row %d of group %d at %s is inactive or without metadata",
		s.Row.NodeID, s.Row.Group, s.Row.Addr)
}

func (s FixRow) String() string {
	return fmt.Sprintf("row %d was %s; wanted %s", s.Row.NodeID, describeRow(s.Was), describeRow(s.Row))
}

// describeRow describes what FixRow can change.
func describeRow(r Row) string {
	active := "active"
	if !r.Active {
		active = "inactive"
	}
	if r.Group == 0 && r.IsPrimary() && !r.Synced {
		active += " and unsynced"
	}
	return fmt.Sprintf("%s %s of group %d in cluster %s", active, r.Role, r.Group, r.Cluster)
}

func (s SetPool) String() string {
	return fmt.Sprintf("pool entry of row %d missing or different on group %d; wanted %s", s.NodeID, s.Node, s.Info)
}

func (s DropPool) String() string {
	return fmt.Sprintf("pool entry of row %d left over on group %d", s.NodeID, s.Node)
}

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

func (s RecordSequenceBlocks) String() string {
	return fmt.Sprintf("record the used sequence blocks of group %d", s.Group)
}

// SequenceBlocks maps the quoted, schema-qualified names of sequences to blocks. A sequence that has run ahead of its
// group has an entry of its own, so that a user who calls setval uses up the values of that sequence only.
type SequenceBlocks map[string]int
