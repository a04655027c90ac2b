package decide

import "matriarch/fsm"

// These rules complete a point-in-time restore. With installCopyRule, a node replaces its data directory with the
// restored copy. With awaitCopyRule, the Raft leader holds no election until then.
var (
	installCopyRule = NodeRule{
		ID: "R138", Name: "a restore replaces the data directory",
		Why: "an operator requested the restore; the old data directory is renamed, not deleted",
		When: func(f Facts) bool {
			r := f.Group.Restore
			return r != nil && r.Final && r.Node == f.Self && !f.NamedAsHolder && !f.StateIsStale
		},
		Then: func(f Facts) (Action, fsm.Reason) {
			if f.Running {
				return StopPG{}, becausef("the restored data directory is ready: stopping PostgreSQL to switch to it")
			}
			if !f.State.MayInstallCopy(f.Group.ID) {
				return nil, becausef("the restored data directory is ready; waiting until every primary has stopped")
			}
			return InstallRestoredCopy{f.Group.Restore.ID},
				becausef("switching to the restored data directory; the former one is renamed, not deleted")
		},
	}

	awaitCopyRule = ClusterRule{
		ID: "C060", Name: "a restore replaces the data directory",
		Why: "an operator requested the restore",
		When: func(f GroupFacts) bool {
			return f.Group.Restore != nil && f.Group.Restore.Final && !f.Group.HasHolder()
		},
		Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, fsm.ReasonAwaitingSwap.With(f.State.Name(f.Group.Restore.Node))
		},
	}
)

// AbortOvertakenRestores returns the commands that abort each point-in-time restore whose group has elected a new
// primary since the restore began. The Raft leader aborts these restores itself, because the node that was running the
// restore may be down.
func AbortOvertakenRestores(s *fsm.State) (out []fsm.Command) {
	for _, id := range s.GroupIDs() {
		if g := s.Groups[id]; g.Restore != nil && !g.Restore.Final && g.Restore.Epoch != g.Epoch {
			out = append(out, fsm.RestoreMove{
				Group: id, ID: g.Restore.ID,
				Failed: fsm.ReasonRestoreOvertaken.With(s.Label(id)),
			})
		}
	}
	return out
}
