package fsm

import (
	"strings"
	"time"
)

// The proxies hold their sessions from UpgradePausing on, and move them to each group's next primary. To a proxy, a
// major upgrade is therefore one long restart of all groups.

// UpgradeResuming is no phase of its own. The Raft leader reports it when the groups of a Citus cluster can serve
// clients again, after the upgrade has become final or was aborted.
const UpgradeResuming UpgradePhase = "resuming"

const upgradeOperationPrefix = "upgrade-"

// OperationID returns the ID that stands for the upgrade where others name a switchover, a restart or a failover.
func (u MajorUpgrade) OperationID() string { return upgradeOperationPrefix + u.ID }

// IsUpgradeOperation reports whether an ID is the result of MajorUpgrade.OperationID.
func IsUpgradeOperation(id string) bool { return strings.HasPrefix(id, upgradeOperationPrefix) }

// ClientWaitLimit returns how long a client of the proxy waits for the upgrade. It exceeds MaxPause, so that an
// estimate which was a little too low does not end all sessions.
func (u MajorUpgrade) ClientWaitLimit() time.Duration { return 2 * u.MaxPause }

// Demotes reports whether the upgrade has ordered the group's lease holder to stop. An abort does not withdraw that
// order. The shutdown may have begun, and the proxies must know whether to release their sessions or to move them.
func (u MajorUpgrade) Demotes(g Group) bool {
	part, takesPart := u.Groups[g.ID]
	return u.HasOrderedStop && takesPart && g.HasHolder() && g.Epoch == part.Epoch
}

// SuspendsGroup reports whether the upgrade has ordered the group's primary to stop, and clients cannot return yet.
func (u MajorUpgrade) SuspendsGroup(g Group) bool { return u.AwaitsResume || u.awaitsPrimary(g) }

func (u MajorUpgrade) awaitsPrimary(g Group) bool {
	part, takesPart := u.Groups[g.ID]
	return u.HasOrderedStop && takesPart && !part.Epoch.Less(g.Sync.Confirmed)
}

// recordUpgradeSuccessor lets the paused sessions continue on the holder of a new lease, if it is certain to have all
// that they have written or read. The argument g already has the new epoch.
func recordUpgradeSuccessor(e transition, g Group, c GrantLease) {
	u := &e.Cluster.Upgrade
	part := u.Groups[g.ID]
	hasAllWAL := g.Shutdown != nil && g.Shutdown.Epoch == part.Epoch && c.From == part.Epoch && c.LSN > g.Shutdown.LSN
	if u.awaitsPrimary(g) && (u.Phase != UpgradeAborted || hasAllWAL) {
		part.Successor = g.Epoch
		u.Groups = cloneWith(u.Groups, g.ID, part)
	}
}
