package agent

import (
	"context"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/util/poll"
)

// Converter carries out the steps of a major upgrade from the stop of this node's PostgreSQL on.
type Converter interface {
	// DrainSlots ends the sessions of the running primary, and lets the consumers of its logical slots catch up. The
	// server must be stopped afterwards. VerifyStop reports the result.
	DrainSlots(ctx context.Context, s *fsm.State)
	// VerifyStop returns an error unless the data can be converted, and an abort would lose no commit.
	VerifyStop(ctx context.Context, s *fsm.State) error
	// Convert moves the data into the prepared directory of the new version. It first sets decide.Local.ConvertingTo,
	// after which the old directory never starts again. A repeated call succeeds only if the first was completed.
	Convert(ctx context.Context, u fsm.MajorUpgrade) error
	// Relink builds the directory of the new version from a stopped standby's old files. Its last step sets
	// decide.Local.ConvertingTo. Until then, the old directory is unchanged. That step is omitted if claim fails.
	Relink(ctx context.Context, s *fsm.State, claim func() error) error
	// Install replaces the data directory with the converted one, whose timeline has the given lineage.
	Install(ctx context.Context, lineage map[fsm.Timeline]fsm.Epoch) error
}

// runUpgradePhase does this node's work in one phase of a major upgrade, and reports the result. A failure aborts the
// upgrade in all groups.
func (a *Agent) runUpgradePhase(ctx context.Context, v decide.View, x decide.RunUpgradePhase) error {
	self := v.State.Nodes[a.self]
	isDue := func(s *fsm.State, _ fsm.Group) bool {
		u := s.Cluster.Upgrade
		return u.ID == x.ID && u.Phase == x.Phase && u.Awaits(self)
	}
	if err := a.control.confirmDecision(ctx, self.Group, isDue); err != nil {
		return err
	}
	workCtx, cancel := poll.While(ctx, func() bool { return isDue(a.control.State(), fsm.Group{}) })
	defer cancel()
	var err error
	if x.Phase == fsm.UpgradeStopping {
		err = a.cfg.Converter.VerifyStop(workCtx, v.State)
	} else {
		err = a.cfg.Converter.Convert(workCtx, v.State.Cluster.Upgrade)
	}
	switch {
	case workCtx.Err() != nil:
		return errRetry
	case err != nil:
		why := fsm.ReasonAbout.With(self.Name, fsm.Quote(err.Error()))
		return a.control.submit(ctx, fsm.UpgradeFail{ID: x.ID, Reason: why})
	}
	return a.control.submit(ctx, fsm.UpgradeAdvance{ID: x.ID, Phase: x.Phase, Group: self.Group})
}
