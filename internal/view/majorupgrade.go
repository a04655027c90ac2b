package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

var upgradePhases = map[fsm.UpgradePhase]string{
	fsm.UpgradePreparing:  "is creating the new data directories",
	fsm.UpgradePausing:    "is pausing the clients",
	fsm.UpgradeStopping:   "is stopping PostgreSQL",
	fsm.UpgradeConverting: "is running pg_upgrade",
	fsm.UpgradeAnalyzing:  "is final, and is collecting statistics",
	fsm.UpgradeFinished:   "is final",
	fsm.UpgradeAborted:    "was aborted",
}

// DescribeMajorUpgrade says how far a major upgrade has come, and what has failed.
func DescribeMajorUpgrade(u fsm.MajorUpgrade) string {
	return fmt.Sprintf("the upgrade to PostgreSQL %d %s", u.To, upgradePhases[u.Phase]) +
		when(!u.Failure.IsZero(), "; "+u.Failure.String())
}

// DescribeUpgradedBackups says where the backups of both versions are. It is empty unless the last upgrade has ended,
// and had backups.
func DescribeUpgradedBackups(s *fsm.State) string {
	u, old := s.Cluster.Upgrade, s.Cluster.Upgrade.OldBackups
	if u.Phase == fsm.UpgradeAborted && !u.OfStandby && s.Cluster.Settings.Backups.Tool == fsm.PgBackRest {
		return "Stanzas whose names begin with " + u.RepositoryPrefix() + " are unused.\n"
	}
	return when(old.Names != "" && s.Cluster.UpgradedTo > old.Version, fmt.Sprintf(
		"New backups have the name %s. To restore the old version as it was shortly before the outage:\n"+
			"  matriarch bootstrap --from-backup %s --to %s --pg-bin DIRECTORY_OF_VERSION_%d\n",
		formatNames(s, s.JoinRepositoryNames()), formatNames(s, old.Names), old.Point, old.Version))
}

// formatNames returns a value of the setting backup_name as an operator finds it in the repository. With Citus, %g
// remains, and stands for each group's number.
func formatNames(s *fsm.State, names string) string {
	if s.Cluster.Settings.Citus {
		return names
	}
	return fsm.Source{Name: names}.NameOf(0)
}

// checkMajorUpgrade reports an unfinished upgrade, and removes the problems that merely follow from its outage.
func (f *problemFinder) checkMajorUpgrade() {
	u := f.st.State.Cluster.Upgrade
	f.found = slices.DeleteFunc(f.found, func(p *Problem) bool {
		return p.Code == "not-streaming" && u.StopsGroup(p.Group) || p.Runbook == "citus-metadata" && u.StopsGroup(0)
	})
	if u.IsRunning() || u.Phase == fsm.UpgradeAnalyzing {
		f.addForCluster("postgres-upgrade", "%s", DescribeMajorUpgrade(u)).Since = u.At
	}
}

// explainUpgradeOutage replaces the advice for a group that has no primary because of a major upgrade: its data is
// being converted, or the only node with converted data is gone.
func (f *problemFinder) explainUpgradeOutage(p *Problem, g fsm.Group) {
	s := f.st.State
	if s.Cluster.Upgrade.StopsGroup(g.ID) {
		p.Reaction = "elects a primary when the upgrade of PostgreSQL is final"
		p.Step = NextStep{"wait, or", "matriarch upgrade postgres --abort"}
		if s.Cluster.Upgrade.OfStandby { // An abort could destroy the last copy of the data.
			p.Step = NextStep{"wait, and watch", "matriarch upgrade status"}
		}
		return
	}
	standbys := slices.DeleteFunc(s.ElectableStandbys(g), func(n fsm.Node) bool {
		_, isSilent := f.st.Silence(n.ID)
		return isSilent
	})
	old := slices.IndexFunc(standbys, func(n fsm.Node) bool { return n.Report.RuleClass == decide.ClassFormerData })
	if old < 0 {
		return
	}
	last := s.Name(g.LastHolder)
	p.Reaction = "waits for " + last + ", because not all standbys have been upgraded"
	copies := s.ListUpgradedCopies(g)
	p.Step.Advice = "start " + last + "; only if its data is lost permanently"
	if len(copies) > 1 {
		p.Step.Advice = "start " + strings.Join(copies, " or ") + "; only if their data is lost permanently"
	}
	p.Step.Command = "matriarch upgrade postgres --convert " + standbys[old].Name +
		when(g.HasOpenedSinceUpgrade(), " --accept-data-loss")
	if i := slices.IndexFunc(s.Members(g.ID), f.st.MayHideUpgradedData); i >= 0 {
		name := s.Members(g.ID)[i].Name
		p.Step.Advice = "start " + strings.Join(append(copies, name), " or ") +
			"; only if their data is lost permanently"
		p.Step.Command = "matriarch remove " + name
	}
	for _, n := range s.Members(g.ID) { // Any clone has newer data, and only the election knows which has the most.
		if _, isSilent := f.st.Silence(n.ID); !isSilent && decide.MayHaveCommits(n.Report) {
			p.Step = NextStep{"start " + last + ", or see which node can take over", "matriarch explain" +
				s.Label(g.ID).Flag()}
		}
	}
}

// explainUpgradeWait replaces the advice for a group whose first commit after a major upgrade waits, because a
// standby is being relinked, or because the standby that has given up its old data is down or fails.
func (f *problemFinder) explainUpgradeWait(p *Problem, g fsm.Group) {
	s := f.st.State
	for _, id := range g.Sync.Target().S {
		if _, isSilent := f.st.Silence(id); !isSilent && decide.IsExpectedToRelink(s, g, s.Nodes[id]) {
			p.Reaction = "upgrades " + s.Name(id) + ", which reuses its files"
			p.Step = NextStep{"wait, and watch", "matriarch upgrade status"}
			return
		}
	}
	first, isClaimed := s.Nodes[g.Former.ClaimedBy]
	if _, isSilent := f.st.Silence(first.ID); !isClaimed || !isSilent && !decide.IsUpgradeFailing(first.Report) {
		return
	}
	set := "matriarch config set" + s.Label(g.ID).Flag() + " strict=false"
	p.Step = NextStep{"repair " + first.Name + ", or commit on one host", set}
	for _, n := range s.Members(g.ID) {
		if n.ID == first.ID || n.ID == g.LastHolder {
			continue
		}
		p.Reaction = "clones another standby, whose data from before the upgrade is kept until a standby streams"
		if s.Cluster.Upgrade.OneCopy && n.Report.Conditions.Has(fsm.ActionFailed) {
			p.Step = NextStep{
				"repair " + first.Name + ", or run '" + set + "'; if " + n.Name +
					" has no room for a clone, and may delete its old data",
				"matriarch reinit " + n.Name + " --one-copy",
			}
		}
	}
}

// MayHideUpgradedData reports whether a node must be started or removed before a standby converts its old data. The
// node is down, and may have been cloned since its last report.
func (st Status) MayHideUpgradedData(n fsm.Node) bool {
	g := st.State.Groups[n.Group]
	_, isSilent := st.Silence(n.ID)
	return isSilent && g.HasOpenedSinceUpgrade() && !g.MayHaveOnlyCopy(n.ID)
}
