package decide

import "matriarch/fsm"

// Action is an action that the agent takes on its node. Only the types in this file implement it.
type Action interface{ action() }

// These are the actions that an agent can take on its node. A dangerous action carries the epoch for which it was
// chosen. The agent runs such an action only if that epoch is still current.
type (
	// Exit stops the agent, because the node was removed from the cluster.
	Exit struct{}
	// Fence stops PostgreSQL immediately. Late means that the sentinel should already have killed the server, so the
	// agent waits only briefly for the sentinel.
	Fence struct{ Late bool }
	// KillAll kills every PostgreSQL process of the data directory without the sentinel's help, and starts a new
	// sentinel.
	KillAll struct{}
	// Release releases the lease of Epoch. No PostgreSQL process may be left.
	Release struct{ Epoch fsm.Epoch }
	// StopPG stops PostgreSQL cleanly.
	StopPG struct{}
	// StepDown stops the primary cleanly for a planned operation. Clients are waiting, so the agent soon terminates
	// processes that delay the shutdown.
	StepDown struct{ Epoch fsm.Epoch }
	// RepairRoles stops the last primary and repairs Matriarch's superuser roles, so that the agent can log in again.
	RepairRoles struct{ Epoch fsm.Epoch }
	// InitDB creates the group's first data directory.
	InitDB struct{}
	// RecordSystemID records the group's system identifier.
	RecordSystemID struct{}
	// Clone copies the data directory of the node From. An existing data directory is renamed and kept.
	Clone struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
	}
	// Rewind saves a copy of the WAL that the primary From does not have, and runs pg_rewind against that primary.
	Rewind struct {
		From  fsm.NodeID
		Epoch fsm.Epoch
		Fork  fsm.LSN
	}
	// TrimWAL moves a timeline's WAL from the position Fork onwards out of pg_wal. This standby has not replayed that
	// WAL yet, and the primary of Epoch does not have it.
	TrimWAL struct {
		Epoch    fsm.Epoch
		Timeline fsm.Timeline
		Fork     fsm.LSN
	}
	// InstallRestoredCopy replaces the data directory with the result of the point-in-time restore ID. The old data
	// directory is renamed and kept.
	InstallRestoredCopy struct{ ID string }
	// RunUpgradePhase does the node's work in a phase of the major upgrade ID, while PostgreSQL is stopped.
	RunUpgradePhase struct {
		ID    string
		Phase fsm.UpgradePhase
	}
	// InstallUpgrade replaces the data directory with the result of a major upgrade.
	InstallUpgrade struct{}
	// Relink builds a standby's data directory of the new major version from its old files, while the primary has the
	// lease of Epoch. In the epoch of timeline 1, which has no lease, its last step waits for the first promotion.
	Relink struct{ Epoch fsm.Epoch }
	// StartPG starts PostgreSQL, always as a standby.
	StartPG struct{}
	// Adopt makes the sentinel supervise and fence a running server that the sentinel did not start, under the lease of
	// Epoch.
	Adopt struct{ Epoch fsm.Epoch }
	// Configure writes and reloads the configuration. A Conf with an upstream makes the server follow it.
	Configure struct{ Conf Conf }
	// ConfigureStarting writes and reloads the configuration of a server that is still starting. It does not wait for
	// the server to confirm the reload.
	ConfigureStarting struct{ Conf Conf }
	// UnblockReplay removes whatever blocks the replay of an elected standby.
	UnblockReplay struct{}
	// DeclineGrant releases the lease of Epoch without a promotion, because the node does not have the WAL for which it
	// was elected. Replay has ended before ElectedLSN, or on a timeline that the epoch From did not create.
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
		Armed bool // Armed means that commits will wait for the synchronous standbys from the start.
		// IsPrepared means that the server is promoted with its present configuration, and gets Conf afterwards.
		IsPrepared bool
	}
	// RecordTimeline creates the members' replication slots, and then records the promotion's new timeline in the Raft
	// log.
	RecordTimeline struct{ Epoch fsm.Epoch }
	// ConfirmSync applies Conf, waits until the standbys of SyncSet have flushed all earlier WAL, and then confirms the
	// set in the Raft log. A new primary also makes its first synchronous commit before the confirmation.
	ConfirmSync struct {
		Epoch   fsm.Epoch
		SyncSet fsm.SyncSet
		Conf    Conf
		// Arm means that commits may not have waited for standbys so far, so the agent first verifies that they now
		// wait.
		Arm bool
	}
	// RestoreSync records in the Raft log that synchronous_standby_names was overridden, and applies Conf to the
	// primary again.
	RestoreSync struct {
		Epoch fsm.Epoch
		Conf  Conf
	}
	// RecordLineage stores on this node which epoch created each of the primary's timelines.
	RecordLineage struct{}
	// CompareWAL asks the primary of Epoch whether it has all WAL of this standby, which is on Timeline. If it has,
	// the node records which epoch created each of the primary's timelines.
	CompareWAL struct {
		Epoch    fsm.Epoch
		Timeline fsm.Timeline
	}
	// ReconcileSlots creates missing replication slots for members, and drops the slots of former members.
	ReconcileSlots struct{}
	// EnsureRolesAndDatabases creates the roles and databases that every group has.
	EnsureRolesAndDatabases struct{ Epoch fsm.Epoch }
	// MakeEligible adds Nodes to the members that may be granted the lease in failsafe mode (fsm.Group.Eligible).
	MakeEligible struct {
		Epoch fsm.Epoch
		Nodes []fsm.NodeID
	}
	// BeginMaintenance stops managing the server.
	BeginMaintenance struct{ Maintenance uint64 }
	// EndMaintenanceAsHolder arms the fencing deadline of the lease holder's server again, and then ends the group's
	// maintenance.
	EndMaintenanceAsHolder struct{ Maintenance uint64 }
	// EndMaintenance resumes managing a server that does not hold the lease, and stops it if it is writable.
	EndMaintenance struct{}
	// WatchUnmanaged makes the sentinel monitor, but not manage, a server that was started manually. For a primary,
	// Epoch is the epoch of the node's lease.
	WatchUnmanaged struct{ Epoch fsm.Epoch }
	// ReplaceSentinel starts a new sentinel without stopping or starting PostgreSQL.
	ReplaceSentinel struct{}
	// ProposeSync proposes a new synchronous standby set to the Raft log.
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
func (RunUpgradePhase) action()         {}
func (InstallUpgrade) action()          {}
func (Relink) action()                  {}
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
func (RecordLineage) action()           {}
func (CompareWAL) action()              {}
func (ReconcileSlots) action()          {}
func (EnsureRolesAndDatabases) action() {}
func (MakeEligible) action()            {}
func (ProposeSync) action()             {}
func (BeginMaintenance) action()        {}
func (EndMaintenanceAsHolder) action()  {}
func (EndMaintenance) action()          {}
func (WatchUnmanaged) action()          {}
func (ReplaceSentinel) action()         {}
