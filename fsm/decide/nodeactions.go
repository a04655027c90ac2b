package decide

import "matriarch/fsm"

// Action is one step for the agent; the set is closed.
type Action interface{ action() }

// Actions. Those that can hurt carry the epoch they were decided under, and are checked again before they run.
type (
	// Exit ends the agent: the node was removed.
	Exit struct{}
	// Fence stops PostgreSQL at once. Late: the sentinel was to have killed it by now; without its help soon.
	Fence struct{ Late bool }
	// KillAll kills every process of the data directory without the sentinel's help, and starts another sentinel.
	KillAll struct{}
	// Release gives the lease back; no process of PostgreSQL is left.
	Release struct{ Epoch fsm.Epoch }
	// StopPG stops PostgreSQL cleanly.
	StopPG struct{}
	// StepDown does so while clients wait: soon it asks less kindly.
	StepDown struct{ Epoch fsm.Epoch }
	// RepairRoles gives our superusers back what they need to log in, while the last primary is stopped.
	RepairRoles struct{ Epoch fsm.Epoch }
	// InitDB creates the group's first data directory.
	InitDB struct{}
	// Announce records the group's system identifier.
	Announce struct{}
	// Clone copies another node's data directory; what was there is set aside.
	Clone struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
	}
	// Rewind takes back what the new primary does not have, after setting it aside.
	Rewind struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
		Fork  fsm.LSN
	}
	// TrimWAL sets aside the WAL of a timeline from Fork on, which is not replayed yet and which the primary of Epoch does not have.
	TrimWAL struct {
		Epoch    fsm.Epoch
		Timeline fsm.Timeline
		Fork     fsm.LSN
	}
	// PutRestored puts the finished restored copy in the place of the data directory, which is set aside.
	PutRestored struct{ ID string }
	// StartPG starts PostgreSQL, always as a standby.
	StartPG struct{}
	// Adopt puts a running server under the sentinel's watch.
	Adopt struct{ Epoch fsm.Epoch }
	// Configure writes and reloads the configuration. With an upstream it is what following means.
	Configure struct{ Conf Conf }
	// Preset is Configure for a server that is still starting: it does not wait for an answer.
	Preset struct{ Conf Conf }
	// FreeReplay ends what keeps a winner's replay from going on.
	FreeReplay struct{}
	// GiveBack returns the lease of Epoch: replay ended short of Stood, or on a timeline that another epoch than From made.
	GiveBack struct {
		Epoch fsm.Epoch
		Stood fsm.LSN
		From  fsm.Epoch
	}
	// Promote makes PostgreSQL writable under the lease of Epoch.
	Promote struct {
		Epoch fsm.Epoch
		From  fsm.Timeline // the one it leaves
		Conf  Conf
		Armed bool // see fsm.Promoted
	}
	// Record tells the state which timeline the promotion made; slots stand before.
	Record struct{ Epoch fsm.Epoch }
	// Confirm passes the barrier for Pair and makes the first synchronous commit.
	Confirm struct {
		Epoch fsm.Epoch
		Pair  fsm.Pair
		Conf  Conf
		Arm   bool // until now commits waited for no standby: make sure first that they do
	}
	// RestoreSync records that synchronous_standby_names was overridden, and sets the primary to Conf again.
	RestoreSync struct {
		Epoch fsm.Epoch
		Conf  Conf
	}
	// Slots creates the members' slots and drops those of strangers.
	Slots struct{}
	// Equip makes the roles and databases that every group has.
	Equip struct{ Epoch fsm.Epoch }
	// MakeEligible adds all members that the state knows to those that may take over.
	MakeEligible struct {
		Epoch fsm.Epoch
		Nodes []fsm.NodeID
	}
	// LetGo leaves the server alone from here on, for the maintenance that an entry began.
	LetGo struct{ Maintenance uint64 }
	// TakeBack ends that on the holder of the lease: its server gets a deadline, and then the maintenance is over.
	TakeBack struct{ Maintenance uint64 }
	// Guard ends it on any other node: a server that is writable there stops.
	Guard struct{}
	// Watch puts a server that a person started under the eyes of a sentinel that leaves it alone. A primary has the epoch of the node's lease.
	Watch struct{ Epoch fsm.Epoch }
	// ReplaceSentinel starts another sentinel and touches no server.
	ReplaceSentinel struct{}
	// ProposeSync asks for another synchronous pair.
	ProposeSync struct {
		Epoch  fsm.Epoch
		Pair   fsm.Pair
		Reason string
	}
)

func (Exit) action()            {}
func (Fence) action()           {}
func (KillAll) action()         {}
func (Release) action()         {}
func (StopPG) action()          {}
func (RepairRoles) action()     {}
func (StepDown) action()        {}
func (InitDB) action()          {}
func (Announce) action()        {}
func (Clone) action()           {}
func (Rewind) action()          {}
func (TrimWAL) action()         {}
func (PutRestored) action()     {}
func (StartPG) action()         {}
func (Adopt) action()           {}
func (Configure) action()       {}
func (Preset) action()          {}
func (FreeReplay) action()      {}
func (GiveBack) action()        {}
func (Promote) action()         {}
func (Record) action()          {}
func (Confirm) action()         {}
func (RestoreSync) action()     {}
func (Slots) action()           {}
func (Equip) action()           {}
func (MakeEligible) action()    {}
func (ProposeSync) action()     {}
func (LetGo) action()           {}
func (TakeBack) action()        {}
func (Guard) action()           {}
func (Watch) action()           {}
func (ReplaceSentinel) action() {}
