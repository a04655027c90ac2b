package wording

import (
	"cmp"

	"matriarch/fsm"
)

// statePhrases holds the phrase for each node state whose value is not meant for display.
var statePhrases = map[fsm.NodeState]string{
	fsm.StateFencing:              "stopping PostgreSQL at once",
	fsm.StateKilling:              "killing PostgreSQL",
	fsm.StateStopping:             "stopping PostgreSQL",
	fsm.StateSteppingDown:         "stopping for planned work",
	fsm.StateRepairingRoles:       "repairing the roles",
	fsm.StateReleasing:            "giving the lease back",
	fsm.StatePromising:            "recording the promise for an election",
	fsm.StateConfiguring:          "configuring PostgreSQL",
	fsm.StateUnblockingReplay:     "unblocking replay",
	fsm.StateReconcilingSlots:     "updating replication slots",
	fsm.StateRecordingSystemID:    "recording the system identifier",
	fsm.StateTrimmingWAL:          "setting WAL aside",
	fsm.StateInstallingRestore:    "putting restored data in place",
	fsm.StateAdopting:             "adopting the server",
	fsm.StateRecordingTimeline:    "recording the timeline",
	fsm.StateConfirmingSync:       "confirming the synchronous standbys",
	fsm.StateProvisioning:         "creating roles and databases",
	fsm.StateProposingSync:        "changing the synchronous set",
	fsm.StateRestoringSync:        "restoring synchronous_standby_names",
	fsm.StateMakingEligible:       "making members eligible",
	fsm.StateBeginningMaintenance: "beginning the maintenance",
	fsm.StateEndingMaintenance:    "ending the maintenance",
	fsm.StateWatching:             "watching the server",
	fsm.StateReplacingSentinel:    "starting another sentinel",
	fsm.StateUnknownAction:        "an unknown action",
}

// NodeState returns the phrase for a node's state. A state without a phrase, such as "streaming", is returned as it is.
func NodeState(s fsm.NodeState) string { return cmp.Or(statePhrases[s], string(s)) }
