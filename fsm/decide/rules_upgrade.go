package decide

import (
	"cmp"
	"slices"
	"time"

	"matriarch/fsm"
)

// These rules carry out a major upgrade of PostgreSQL (design/backups.md#major-upgrades).
var (
	convertRule = NodeRule{
		ID: "R125", Name: "stop and convert for a major upgrade",
		Why: "a clean shutdown sends all WAL to the standbys, which can take over until the upgrade is final",
		When: func(f Facts) bool {
			u := f.State.Cluster.Upgrade
			mustStop := u.StopsGroup(f.Group.ID) || u.Demotes(f.Group)
			return mustStop && u.Groups[f.Group.ID].Node == f.Self && !f.StateIsStale
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			u := f.State.Cluster.Upgrade
			why := becausef("the upgrade to PostgreSQL %d is in the phase %s", u.To, string(u.Phase))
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
	}
	installUpgradeRule = NodeRule{
		ID: "R127", Name: "the upgraded data directory replaces the old one",
		Why:    "the upgrade is final in all groups",
		When:   func(f Facts) bool { return f.Local.ConvertingTo != "" && f.Local.ConvertingTo == f.Group.SystemID },
		Action: InstallUpgrade{},
		Reason: becausef("switching to the upgraded data directory"),
	}
	formerDataRule = NodeRule{
		ID: "R129", Name: "data directory is from before a major upgrade",
		Why:   "one standby is relinked or cloned first, and the others keep their old data meanwhile",
		When:  Facts.hasFormerData,
		Then:  Facts.replaceFormerData,
		Class: ClassFormerData,
	}
	awaitUpgradeRule = ClusterRule{
		ID: "C065", Name: "a major upgrade converts the data",
		Why:  "a write on a standby would be missing from the converted data",
		When: func(f GroupFacts) bool { return f.State.Cluster.Upgrade.StopsGroup(f.Group.ID) },
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			u := f.State.Cluster.Upgrade
			return nil, becausef("the upgrade to PostgreSQL %d is in the phase %s", u.To, string(u.Phase))
		},
	}
)

func (f Facts) hasFormerData() bool {
	return f.Local.SystemID != "" && f.Local.SystemID == f.Group.Former.SystemID
}

// replaceFormerData returns the next step of a standby whose data is from before a final upgrade.
func (f Facts) replaceFormerData() (Action, fsm.Reason) {
	isSilent := func(id fsm.NodeID) bool { return slices.Contains(f.Unreachable, id) }
	rank := func(n fsm.Node) upgradeRank {
		switch {
		case n.ID != f.Self:
			return rankByReport(f.State, f.Group, n)
		case f.mayRelink(): // This node's own report may be outdated.
			return rankRelinks
		}
		return rankNeedsClone
	}
	switch first := findFirstStandby(f.State, f.Group, isSilent, rank); {
	case f.replaysBeforeRelink() && f.PG.ReplayObstacle != "":
		return UnblockReplay{}, becausef("unblocking the replay of the old version's WAL: %s", f.PG.ReplayObstacle)
	case f.replaysBeforeRelink():
		return nil, becausef("replaying the old version's WAL, at %s of %s", f.PG.LSN, f.Group.Former.Shutdown.LSN)
	case f.Running:
		return StopPG{}, fsm.ReasonFormerData.With()
	case !f.CanClone && (!f.CanFollow && !f.awaitsFirstPromotion() || !f.mayRelink()):
		return nil, becausef("this node has no usable data (%s); waiting for a primary", fsm.ReasonFormerData.With())
	case first != "" && first != f.Self:
		return nil, becausef("the data is from before the major upgrade; %s is upgraded first", f.State.Name(first))
	case f.mayRelink():
		return Relink{f.relinkEpoch()}, becausef("%s: linking its files into a data directory of the new version",
			fsm.ReasonFormerData.With())
	}
	from := f.cloneSource()
	return Clone{from, f.Epoch}, fsm.ReasonCloning.With(fsm.ReasonFormerData.With(), f.State.Name(from))
}

// mayRelink reports whether this standby should try to reuse its files. Relinking consumes the old data, unlike a
// clone.
func (f Facts) mayRelink() bool {
	return f.Group.Former.MayRelink && f.Local.HasUsableData() && f.FailedRelinkEpoch != f.relinkEpoch() &&
		!f.State.MustKeepFormerData(f.Group, f.Self)
}

// awaitsFirstPromotion reports whether the upgrade is final, and the converted directory is still on its timeline 1.
func (f Facts) awaitsFirstPromotion() bool {
	return !f.CanFollow && f.State.Cluster.Upgrade.AwaitsStatistics(f.Group.ID) && f.Group.LastPromotion().Timeline == 1
}

// relinkEpoch returns the epoch to which an attempt to relink belongs. An attempt before the first promotion has the
// epoch of timeline 1, so its failure does not prevent another attempt under the primary.
func (f Facts) relinkEpoch() fsm.Epoch {
	if f.awaitsFirstPromotion() {
		return f.Group.LastPromotion().Epoch
	}
	return f.Epoch
}

// ClonesToKeepFormerData reports whether a standby could be relinked, if another one had not given up its old data.
func ClonesToKeepFormerData(v View) bool {
	f := nodeFacts(v)
	return f.hasFormerData() && f.Local.HasUsableData() && f.FailedRelinkEpoch != f.Epoch &&
		f.State.MustKeepFormerData(f.Group, f.Self)
}

// replaysBeforeRelink reports whether the server of the old version may still reach the shutdown checkpoint, which
// would spare this standby a clone.
func (f Facts) replaysBeforeRelink() bool {
	former := f.Group.Former
	isReplaying := f.Running && f.PG.Reachable && f.PG.InRecovery && f.Conf.Upstream == "" && !f.PG.ReplayComplete
	return former.MayRelink && former.Shutdown != nil && isReplaying && f.PG.LSN <= former.Shutdown.LSN &&
		!f.PG.Delayed && !f.PG.LimitsTooLow
}

// upgradeRank says how soon a standby can follow the upgraded primary. The lowest rank is best.
type upgradeRank int

const (
	rankRelinks      upgradeRank = iota
	rankReplaysFirst             // The standby has yet to reach the old version's shutdown checkpoint.
	rankNeedsClone
)

func rankByReport(s *fsm.State, g fsm.Group, n fsm.Node) upgradeRank {
	switch r := n.Report; {
	case !g.Former.MayRelink || s.MustKeepFormerData(g, n.ID) || r.Conditions.Has(fsm.RelinkFailed) ||
		r.RuleClass == ClassNoData || r.State == fsm.StateCloning:
		return rankNeedsClone
	case g.Former.Shutdown != nil && r.Role == fsm.RoleStandby && r.Replay <= g.Former.Shutdown.LSN:
		return rankReplaysFirst
	}
	return rankRelinks
}

// IsUpgradeFailing reports whether a standby does not advance towards following the upgraded primary.
func IsUpgradeFailing(r fsm.Report) bool {
	return r.IsUnhealthy() || r.RuleClass == ClassNeedsOperator || r.RuleClass == ClassDamagedData ||
		r.Conditions.Has(fsm.ActionFailed, fsm.StartFails, fsm.StartSlow, fsm.UpgradeStalled)
}

// findFirstStandby returns the standby for which the other standbys and the first backup wait after a major upgrade.
// That is the one which has given up its old data, or else one with the best rank. The result is empty once the group
// has a standby again, and if all standbys are silent or failing.
func findFirstStandby(
	s *fsm.State, g fsm.Group, isSilent func(fsm.NodeID) bool, rank func(fsm.Node) upgradeRank,
) fsm.NodeID {
	isFailing := func(n fsm.Node) bool { return isSilent(n.ID) || IsUpgradeFailing(n.Report) }
	first := chooseFirstStandby(s, g, func(n fsm.Node) bool { return isFailing(n) || n.ID != g.Former.ClaimedBy })
	for worst := rankRelinks; first == "" && worst <= rankNeedsClone; worst++ {
		first = chooseFirstStandby(s, g, func(n fsm.Node) bool { return isFailing(n) || rank(n) > worst })
	}
	return first
}

// hasAdvancingStandby reports whether a group still awaits its first standby after a major upgrade, and can expect one.
func hasAdvancingStandby(s *fsm.State, g fsm.Group, isSilent func(fsm.NodeID) bool) bool {
	return chooseFirstStandby(s, g, func(n fsm.Node) bool { return isSilent(n.ID) || IsUpgradeFailing(n.Report) }) != ""
}

// chooseFirstStandby prefers a standby that can be synchronous and can take over.
func chooseFirstStandby(s *fsm.State, g fsm.Group, isSkipped func(fsm.Node) bool) (first fsm.NodeID) {
	for _, n := range s.Members(g.ID) {
		if !g.Former.AwaitsFirstStandby || n.ID == g.LastHolder || isSkipped(n) {
			continue
		}
		if tags := s.EffectiveTags(n); !tags.NoFailover && !tags.NoSync && !tags.NoStream && tags.ReplicateFrom == "" {
			return n.ID
		}
		first = cmp.Or(first, n.ID)
	}
	return first
}

// mayAwaitRelink reports whether the first commit on the new version is still to come, and should wait for a standby
// that reuses its files, even if the group may commit alone.
func mayAwaitRelink(s *fsm.State, g fsm.Group) bool {
	return s.Cluster.Upgrade.AwaitsStatistics(g.ID) && g.Former.MayRelink && !g.StrictOff && !g.HasOpenedSinceUpgrade()
}

// IsExpectedToRelink reports whether the first commit on the new version is still to come, and a standby's report shows
// that it advances towards acknowledging that commit without a clone.
func IsExpectedToRelink(s *fsm.State, g fsm.Group, n fsm.Node) bool {
	return mayAwaitRelink(s, g) && !IsUpgradeFailing(n.Report) && rankByReport(s, g, n) != rankNeedsClone
}

// awaitsRelink reports whether a primary that may commit alone keeps a synchronous standby which is still missing after
// a major upgrade. Clients are paused, so the wait ends well before their sessions would.
func (f Facts) awaitsRelink(s Sender) bool {
	n, limit := f.State.Nodes[s.Node], cmp.Or(f.State.Cluster.Upgrade.MaxPause, time.Minute)/2
	return IsExpectedToRelink(f.State, f.Group, n) && f.minStandbys() == 0 && s.MissingFor < limit && !s.IsNodeMissing
}

// MayDeleteSupersededData reports whether a standby may make room for its clone after a major upgrade. Until the group
// has a standby again, only one fixed member may, so that failing clones cannot delete every old copy.
func MayDeleteSupersededData(s *fsm.State, g fsm.Group, self fsm.NodeID) bool {
	first := chooseFirstStandby(s, g, func(fsm.Node) bool { return false })
	return s.Cluster.Upgrade.OneCopy && !s.MustKeepFormerData(g, self) && (first == "" || first == self)
}

// HasSupersededData reports whether the data directory is of no use since a major upgrade, and the group's primary has
// all its commits. That holds for data from before a final upgrade, and for data whose conversion was aborted.
func HasSupersededData(g fsm.Group, l Local) bool {
	return l.SystemID != "" && l.SystemID == g.Former.SystemID || l.ConvertingTo != "" && l.ConvertingTo != g.SystemID
}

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
