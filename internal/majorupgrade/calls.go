// Package majorupgrade is a node's part in a major upgrade of PostgreSQL (design/backups.md#major-upgrades). It checks
// the node, and does the work of each phase. The rules of package decide stop the server, and order its conversion.
package majorupgrade

import (
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/convert"
	"matriarch/pgmanager/datadir"
	"matriarch/transport/rpc"
)

// Check is the RPC that finds what would keep a node from being upgraded. It changes no data.
var Check = rpc.Declare(rpc.Call[CheckRequest, CheckResult]{
	Name: "upgrade_check", Timeout: 6 * time.Hour, WrapError: rpc.NameNode,
	Purpose: "check a node for a major upgrade of PostgreSQL", Allowed: rpc.AdminLevel,
})

// ReadDelta is the RPC by which a standby fetches what a conversion has added to the old files. Its request is an
// offset in bytes, and its answer is empty at the end.
var ReadDelta = rpc.Declare(rpc.Call[int64, []byte]{
	Name: "upgrade_read_delta", Timeout: 10 * time.Second,
	Purpose: "read the new catalogs after a major upgrade", Allowed: rpc.DatabaseNode,
})

// Unregister is the RPC that keeps the removal of older versions from deleting a node's data. Its request is the new
// major version.
var Unregister = rpc.Declare(rpc.Call[int, rpc.None]{
	Name: "upgrade_unregister", Timeout: time.Minute, WrapError: rpc.NameNode,
	Purpose: "remove a server from Debian's list of clusters", Allowed: rpc.AdminLevel,
})

// CheckRequest is the request of Check. A standby gets Libraries and Footprint from its primary's answer.
type CheckRequest struct {
	fsm.UpgradeOptions

	Libraries map[string]string `json:"library_users,omitempty"`
	Footprint datadir.Footprint `json:"footprint,omitzero"`

	HasChecksums bool `json:"has_checksums,omitempty"` // See CheckResult.HasChecksums.
}

// CheckResult is the answer of Check.
type CheckResult struct {
	convert.Findings

	Footprint  datadir.Footprint `json:"footprint,omitzero"`    // Footprint is the size of a primary's data.
	DeletesOld bool              `json:"deletes_old,omitempty"` // The node has no room for a clone beside its old data.

	HasChecksums bool   `json:"has_checksums,omitempty"` // HasChecksums is a primary's data_checksums.
	CloneReason  string `json:"clone_reason,omitempty"`  // CloneReason says why a standby cannot be relinked.
}
