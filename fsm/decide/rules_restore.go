package decide

import "matriarch/fsm"

// installCopyRule and awaitCopyRule bring a restored copy into force.
var (
	installCopyRule = rule(
		"R138", "restored data takes its place", "an operator requested the restore; the former data is set aside",
		func(f Facts) bool {
			r := f.Group.Restore
			return r != nil && r.Final && r.Node == f.Self && !f.NamedAsHolder && !f.StateIsStale
		},
		func(f Facts) (Action, fsm.Reason) {
			if f.Running {
				return StopPG{}, because("stopping_for_swap")
			}
			if !f.State.MayInstallCopy(f.Group.ID) {
				return nil, because("awaiting_stopped_primaries")
			}
			return InstallRestoredCopy{f.Group.Restore.ID}, because("installing_copy")
		},
	)

	awaitCopyRule = rule(
		"C060", "restored data takes its place", "an operator requested the restore",
		func(f GroupFacts) bool {
			return f.Group.Restore != nil && f.Group.Restore.Final && !f.Group.HasHolder()
		},
		func(f GroupFacts) (ClusterAction, fsm.Reason) {
			return nil, fsm.ReasonAwaitingSwap.With(f.State.Name(f.Group.Restore.Node))
		},
	)
)

// AbortOvertakenRestores aborts restores whose group has elected a primary since. The node with the copy may be gone,
// and so cannot abort the restore itself.
func AbortOvertakenRestores(s *fsm.State) (out []fsm.Command) {
	for _, id := range s.GroupIDs() {
		if g := s.Groups[id]; g.Restore != nil && !g.Restore.Final && g.Restore.Epoch != g.Epoch {
			out = append(out, fsm.RestoreMove{
				Group: id, ID: g.Restore.ID,
				Failed: fsm.ReasonRestoreOvertaken.With(id),
			})
		}
	}
	return out
}
