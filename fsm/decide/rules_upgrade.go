package decide

import (
	"time"

	"matriarch/fsm"
)

// These rules carry out a major upgrade of PostgreSQL (decision 119).
var (
	convertRule = rule(
		"R125", "stop and convert for a major upgrade",
		"a clean shutdown sends all WAL to the standbys, which can take over until the upgrade is final",
		func(f Facts) bool {
			u := f.State.Cluster.Upgrade
			return u.StopsGroup(f.Group.ID) && u.Groups[f.Group.ID].Node == f.Self && !f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			u := f.State.Cluster.Upgrade
			why := because("upgrading", u.To, string(u.Phase))
			switch {
			case f.Primary:
				return StepDown{f.Epoch}, why
			case f.Running:
				return StopPG{}, why
			case f.Group.HasHolder() || !u.Awaits(f.Node):
				return nil, why
			}
			return RunUpgradePhase{u.ID, u.Phase}, why
		},
	)
	installUpgradeRule = rule(
		"R127", "the upgraded data directory replaces the old one", "the upgrade is final in all groups",
		func(f Facts) bool { return f.Local.ConvertingTo != "" && f.Local.ConvertingTo == f.Group.SystemID },
		fixedDecision(InstallUpgrade{}, because("installing_upgrade")),
	)
	formerDataRule = rule(
		"R129", "data directory is from before a major upgrade",
		"the standby is cloned, and its old data directory is renamed, not deleted",
		func(f Facts) bool { return f.Local.SystemID != "" && f.Local.SystemID == f.Group.Former.SystemID },
		func(f Facts) (Action, fsm.Reason) {
			switch {
			case f.Running:
				return StopPG{}, because("former_data")
			case f.CanClone:
				from := f.cloneSource()
				return Clone{from, f.Epoch}, because("cloning", because("former_data"), f.State.Name(from))
			}
			return nil, because("awaiting_clone_source", because("former_data"))
		},
	).withClass(ClassFormerData)
	awaitUpgradeRule = rule(
		"C065", "a major upgrade converts the data", "a write on a standby would be missing from the converted data",
		func(f GroupFacts) bool { return f.State.Cluster.Upgrade.StopsGroup(f.Group.ID) },
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			u := f.State.Cluster.Upgrade
			return nil, because("upgrading", u.To, string(u.Phase))
		},
	)
)

// AbortAbandonedUpgrade returns the command that aborts a major upgrade if a converting node has been silent for longer
// than a lease lasts. The function silence returns the time since a node's last keepalive. The conversion of a standby
// is exempt, because there is nothing to return to.
func AbortAbandonedUpgrade(s *fsm.State, silence func(fsm.NodeID) (time.Duration, bool)) []fsm.Command {
	u := s.Cluster.Upgrade
	if !u.IsRunning() || u.OfStandby {
		return nil
	}
	for _, id := range s.GroupIDs() {
		node := u.Groups[id].Node
		if ago, _ := silence(node); ago > s.Cluster.Settings.TTL {
			return []fsm.Command{fsm.UpgradeFail{ID: u.ID, Reason: fsm.ReasonUpgradeNodeSilent.With(s.Name(node))}}
		}
	}
	return nil
}
