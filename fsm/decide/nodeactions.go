package decide

import "matriarch/fsm"

// Action is one step for the agent; the set is closed.
type Action interface{ action() }

// These are the actions. Dangerous actions carry the epoch for which they were decided, and the agent checks it again
// before it runs them.
type (
	// Exit ends the agent: the node was removed.
	Exit struct{}
	// Fence stops PostgreSQL at once. Late means that the sentinel should have killed it already, so the agent soon
	// proceeds without the sentinel.
	Fence struct{ Late bool }
	// KillAll kills every process of the data directory without the sentinel's help, and starts another sentinel.
	KillAll struct{}
	// Release gives the lease back; no process of PostgreSQL is left.
	Release struct{ Epoch fsm.Epoch }
	// StopPG stops PostgreSQL cleanly.
	StopPG struct{}
	// StepDown stops PostgreSQL cleanly while clients wait, and so escalates soon.
	StepDown struct{ Epoch fsm.Epoch }
	// RepairRoles restores the logins of Matriarch's superusers, while the last primary is stopped.
	RepairRoles struct{ Epoch fsm.Epoch }
	// InitDB creates the group's first data directory.
	InitDB struct{}
	// RecordSystemID records the group's system identifier.
	RecordSystemID struct{}
	// Clone copies another node's data directory; what was there is set aside.
	Clone struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
	}
	// Rewind sets aside the WAL that the new primary does not have, and runs pg_rewind.
	Rewind struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
		Fork  fsm.LSN
	}
	// TrimWAL sets aside a timeline's WAL from Fork on. That WAL is not replayed yet, and the primary of Epoch does not
	// have it.
	TrimWAL struct {
		Epoch    fsm.Epoch
		Timeline fsm.Timeline
		Fork     fsm.LSN
	}
	// InstallRestoredCopy puts the finished restored copy in the place of the data directory, which is set aside.
	InstallRestoredCopy struct{ ID string }
	// StartPG starts PostgreSQL, always as a standby.
	StartPG struct{}
	// Adopt puts a running server under the sentinel's watch.
	Adopt struct{ Epoch fsm.Epoch }
	// Configure writes and reloads the configuration. A Conf with an upstream makes the server follow it.
	Configure struct{ Conf Conf }
	// ConfigureStarting is Configure for a server that is still starting: it does not wait for an answer.
	ConfigureStarting struct{ Conf Conf }
	// UnblockReplay removes whatever blocks the replay of an elected standby.
	UnblockReplay struct{}
	// DeclineGrant releases the lease of Epoch, because replay ended before ElectedLSN or on a timeline that From did
	// not make.
	DeclineGrant struct {
		Epoch      fsm.Epoch
		ElectedLSN fsm.LSN
		From       fsm.Epoch
	}
	// Promote makes PostgreSQL writable under the lease of Epoch.
	Promote struct {
		Epoch fsm.Epoch
		From  fsm.Timeline // From is the timeline before the promotion.
		Conf  Conf
		Armed bool // See fsm.Promoted.
	}
	// RecordTimeline creates the members' slots, and then records the timeline that the promotion made.
	RecordTimeline struct{ Epoch fsm.Epoch }
	// ConfirmSync passes the barrier for Pair and makes the first synchronous commit.
	ConfirmSync struct {
		Epoch   fsm.Epoch
		SyncSet fsm.SyncSet
		Conf    Conf
		// Arm means that commits have not waited for standbys so far, so the agent first verifies that they do.
		Arm bool
	}
	// RestoreSync records that synchronous_standby_names was overridden, and sets the primary to Conf again.
	RestoreSync struct {
		Epoch fsm.Epoch
		Conf  Conf
	}
	// ReconcileSlots creates the members' slots and drops those of former members.
	ReconcileSlots struct{}
	// EnsureRolesAndDatabases creates the roles and databases that every group has.
	EnsureRolesAndDatabases struct{ Epoch fsm.Epoch }
	// MakeEligible adds all members that the state knows to those that may take over.
	MakeEligible struct {
		Epoch fsm.Epoch
		Nodes []fsm.NodeID
	}
	// BeginMaintenance stops managing the server.
	BeginMaintenance struct{ Maintenance uint64 }
	// EndMaintenanceAsHolder gives the lease holder's server a deadline again, and then ends the group's maintenance.
	EndMaintenanceAsHolder struct{ Maintenance uint64 }
	// EndMaintenance resumes managing a server that does not hold the lease, and stops it if it is writable.
	EndMaintenance struct{}
	// WatchUnmanaged makes a sentinel watch, but not manage, a server that was started by hand. For a primary, Epoch is
	// the epoch of the node's lease.
	WatchUnmanaged struct{ Epoch fsm.Epoch }
	// ReplaceSentinel starts another sentinel and touches no server.
	ReplaceSentinel struct{}
	// ProposeSync asks for another synchronous pair.
	ProposeSync struct {
		Epoch   fsm.Epoch
		SyncSet fsm.SyncSet
		Reason  fsm.Reason
	}
)

func (Exit) action()                    {}
func (Fence) action()                   {}
func (KillAll) action()                 {}
func (Release) action()                 {}
func (StopPG) action()                  {}
func (RepairRoles) action()             {}
func (StepDown) action()                {}
func (InitDB) action()                  {}
func (RecordSystemID) action()          {}
func (Clone) action()                   {}
func (Rewind) action()                  {}
func (TrimWAL) action()                 {}
func (InstallRestoredCopy) action()     {}
func (StartPG) action()                 {}
func (Adopt) action()                   {}
func (Configure) action()               {}
func (ConfigureStarting) action()       {}
func (UnblockReplay) action()           {}
func (DeclineGrant) action()            {}
func (Promote) action()                 {}
func (RecordTimeline) action()          {}
func (ConfirmSync) action()             {}
func (RestoreSync) action()             {}
func (ReconcileSlots) action()          {}
func (EnsureRolesAndDatabases) action() {}
func (MakeEligible) action()            {}
func (ProposeSync) action()             {}
func (BeginMaintenance) action()        {}
func (EndMaintenanceAsHolder) action()  {}
func (EndMaintenance) action()          {}
func (WatchUnmanaged) action()          {}
func (ReplaceSentinel) action()         {}
