package wording

import (
	"cmp"

	"matriarch/fsm"
)

// statePhrases holds the phrase for each node state whose value is not meant for display.
var statePhrases = map[fsm.NodeState]string{
	fsm.StateFencing:              "stopping PostgreSQL immediately",
	fsm.StateKilling:              "killing PostgreSQL",
	fsm.StateStopping:             "stopping PostgreSQL",
	fsm.StateSteppingDown:         "stopping for a switchover or restart",
	fsm.StateRepairingRoles:       "repairing Matriarch's database roles",
	fsm.StateReleasing:            "releasing the lease",
	fsm.StatePromising:            "taking part in an election",
	fsm.StateConfiguring:          "configuring PostgreSQL",
	fsm.StateUnblockingReplay:     "unblocking replay",
	fsm.StateReconcilingSlots:     "updating replication slots",
	fsm.StateRecordingSystemID:    "recording the system identifier",
	fsm.StateTrimmingWAL:          "moving diverged WAL out of pg_wal",
	fsm.StateInstallingRestore:    "installing the restored data directory",
	fsm.StateUpgrading:            "upgrading the data directory",
	fsm.StateAdopting:             "adopting the server",
	fsm.StateRecordingTimeline:    "recording the timeline",
	fsm.StateConfirmingSync:       "waiting for the synchronous standbys",
	fsm.StateProvisioning:         "creating roles and databases",
	fsm.StateProposingSync:        "changing the synchronous standbys",
	fsm.StateRestoringSync:        "restoring synchronous_standby_names",
	fsm.StateMakingEligible:       "making members eligible for failover",
	fsm.StateBeginningMaintenance: "entering maintenance mode",
	fsm.StateEndingMaintenance:    "leaving maintenance mode",
	fsm.StateWatching:             "monitoring a manually started server",
	fsm.StateReplacingSentinel:    "starting a new sentinel",
	fsm.StateUnknownAction:        "an unknown action",
}

// NodeState returns the display text for a node's state. Some states, such as "streaming", need no translation and are
// returned unchanged.
func NodeState(s fsm.NodeState) string { return cmp.Or(statePhrases[s], string(s)) }
