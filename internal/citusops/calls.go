package citusops

import (
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/citus/upgrade"
	"matriarch/fsm"
	"matriarch/transport/rpc"
)

// Call is the type of the RPCs that read or change the Citus metadata. The result has one answer for each
// database.
type Call = rpc.Call[Request, []Answer]

// citusWorkTimeout limits the RPCs that change the Citus metadata in one database after another. Those that plan shard
// moves have no limit.
const citusWorkTimeout = 3 * time.Minute

const citusDrainName, citusUndrainName = "citus_drain", "citus_undrain"

// These RPCs only read from Citus. Any node with a PostgreSQL can answer them.
var (
	ReadStatus = rpc.Declare(Call{
		Name: "citus_status", Timeout: 15 * time.Second, Purpose: "read the status of Citus", Allowed: rpc.ViewerLevel,
		ViewersAskLeader: true,
	})
	ReadProgress = rpc.Declare(Call{
		Name: "citus_progress", Timeout: 15 * time.Second,
		Purpose: "read the progress of a rebalance", Allowed: rpc.ViewerLevel, ViewersAskLeader: true,
	})
	PlanMoves = rpc.Declare(Call{
		Name: "citus_plan", Timeout: rpc.NoTimeout,
		Purpose: "dry run of a worker group's removal", Allowed: rpc.AdminLevel,
		Exceptions: []rpc.Exception[Request]{{
			Purpose: "dry run of a rebalance", Allowed: rpc.OperatorLevel,
			If: func(_ rpc.Request, r Request) bool {
				return len(r.LostGroups) == 0 &&
					(r.DryRunOf == "" || r.DryRunOf == citusDrainName || r.DryRunOf == citusUndrainName)
			},
		}},
	})
)

// These RPCs change the Citus metadata. Only the Raft leader answers them, because each change of nodes or shards is
// fenced by the leader's Raft term.
var (
	StartRebalance = declareCitusChange("citus_rebalance", "start a rebalance", rpc.OperatorLevel,
		fsm.AuditCitusRebalance, rpc.NoTimeout)
	StopMoves = declareCitusChange("citus_stop", "stop a rebalance", rpc.OperatorLevel, fsm.AuditCitusStop,
		citusWorkTimeout)
	DrainGroup = declareCitusChange(citusDrainName, "drain a worker group", rpc.OperatorLevel, fsm.AuditCitusDrain,
		rpc.NoTimeout)
	UndrainGroup = declareCitusChange(citusUndrainName, "allow shards on a drained worker group again",
		rpc.OperatorLevel, fsm.AuditCitusUndrain, citusWorkTimeout)
	RemoveGroup = declareCitusChange("citus_remove_group", "remove a worker group", rpc.AdminLevel,
		fsm.AuditCitusRemove, citusWorkTimeout)
	StorePassword = declareCitusChange("citus_set_password", "store a role's password for Citus", rpc.AdminLevel,
		fsm.AuditCitusPassword, citusWorkTimeout)
)

func declareCitusChange(name, purpose string, allowed rpc.Caller, audit fsm.AuditKind, timeout time.Duration) *Call {
	return rpc.Declare(Call{
		Name: name, Timeout: timeout, Purpose: purpose, Allowed: allowed, Audit: audit,
		NoAnswerHint: "'matriarch citus status' and 'matriarch citus rebalance --watch'",
		HasFailed: func(answers []Answer) bool {
			return slices.ContainsFunc(answers, func(a Answer) bool { return a.Error != "" })
		},
	})
}

// Request holds the arguments of the RPCs for Citus, such as a rebalance or the removal of a worker group.
type Request struct {
	Database string                 `json:"database,omitempty"` // empty: all managed databases
	Group    fsm.GroupID            `json:"group,omitempty"`
	Options  citus.RebalanceOptions `json:"options,omitzero"`
	// OtherGroups are drained together with Group, or accept shards again with it.
	OtherGroups []fsm.GroupID `json:"other_groups,omitempty"`
	// DropCopies allows the removal of a group to drop those of its shard placements that have a replica in another
	// group.
	DropCopies bool `json:"drop_copies,omitempty"`
	// LostGroups makes RemoveGroup remove these groups without their data.
	LostGroups []fsm.GroupID `json:"lost_groups,omitempty"`
	// DryRunOf makes PlanMoves run the checks of DrainGroup, UndrainGroup or RemoveGroup, instead of planning a
	// rebalance. It holds the name of that RPC.
	DryRunOf string `json:"dry_run_of,omitempty"`

	Role     string `json:"role,omitempty"` // only for StorePassword
	Password string `json:"password,omitempty"`
}

// ListGroups returns Group and OtherGroups.
func (r Request) ListGroups() []fsm.GroupID { return append([]fsm.GroupID{r.Group}, r.OtherGroups...) }

// Answer is the result of an RPC for Citus in one database. Each RPC sets only the fields that apply to it.
type Answer struct {
	Database string                `json:"database"`
	Error    string                `json:"error,omitempty"`
	Job      int64                 `json:"job,omitempty"` // the job that was started or stopped; 0: none
	Moves    []citus.Move          `json:"moves,omitempty"`
	Progress *citus.Progress       `json:"progress,omitempty"`
	Status   *citus.DatabaseStatus `json:"status,omitempty"`
	Loss     *citus.Loss           `json:"loss,omitempty"`
}

// ReadVersions is the RPC that reads the versions of Citus on a node's server, and on a primary in every database.
var ReadVersions = rpc.Declare(rpc.Call[rpc.None, upgrade.Installation]{
	Name: "citus_versions", Timeout: time.Minute, WrapError: rpc.NameNode,
	Purpose: "read the versions of Citus for an upgrade", Allowed: rpc.AdminLevel,
})

// UpdateExtensions is the RPC that makes a primary update the extensions of Citus to the installed package's version,
// in every database. The request is the version that the package must have.
var UpdateExtensions = rpc.Declare(rpc.Call[fsm.CitusVersion, rpc.None]{
	Name: "citus_update", Timeout: 30 * time.Minute, WrapError: rpc.NameNode,
	NoAnswerHint: "'matriarch upgrade citus --dry-run'",
	Purpose:      "update the Citus extension", Allowed: rpc.AdminLevel,
	Audit: fsm.AuditCitusUpdate, AuditNamesNode: true,
})

// FinishUpgrade is the RPC that makes the coordinator's primary call citus_finish_citus_upgrade in every database.
var FinishUpgrade = rpc.Declare(rpc.Call[rpc.None, rpc.None]{
	Name: "citus_finish_upgrade", Timeout: 30 * time.Minute, WrapError: rpc.NameNode,
	Purpose: "finish an upgrade of Citus", Allowed: rpc.AdminLevel, Audit: fsm.AuditCitusUpdate, AuditNamesNode: true,
})
