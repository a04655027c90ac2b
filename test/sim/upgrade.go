package sim

import (
	"context"
	"errors"

	"matriarch/fsm"
)

// VerifyStop requires a clean shutdown, and a running standby that has the shutdown checkpoint.
func (h executor) VerifyStop(ctx context.Context, s *fsm.State) error {
	if err := h.enter(ctx, 10, 300); err != nil {
		return err
	}
	defer h.leave()
	g := s.Groups[h.s.m.group]
	for _, n := range s.ElectableStandbys(g) {
		o := h.s.w.byID(n.ID).server
		if h.s.dir.cleanShutdownAt != 0 && o.proc != nil &&
			g.Shutdown.IsContainedIn(o.dir.tl, o.lineage[o.dir.tl], lsn(len(o.dir.wal))) {
			return nil
		}
	}
	return errors.New("no clean shutdown, or no standby has its checkpoint")
}

// Convert moves all commits to timeline 1 of a new directory, and destroys them in the old one.
func (h executor) Convert(ctx context.Context, u fsm.MajorUpgrade) error {
	if err := h.enter(ctx, 0, 100); err != nil {
		return err
	}
	if h.s.convertingTo != "" {
		defer h.leave()
		if h.s.converted == nil {
			return errors.New("the conversion was interrupted")
		}
		return nil
	}
	if h.s.proc != nil {
		h.s.w.violate("%s: the data of a running server is converted", h.s.m.name)
	}
	h.s.unfinished, h.s.convertingTo = "unfinished upgrade", u.Groups[h.s.m.group].Target.SystemID
	next := &dataDir{systemID: h.s.convertingTo, tl: 1, maxTimeline: 1}
	for i, r := range h.s.dir.wal {
		next.wal = append(next.wal, record{id: r.id, tl: 1, value: r.value})
		h.s.dir.wal[i].value = 0
	}
	h.leave()
	if err := h.enter(ctx, 200, 2000); err != nil {
		return err
	}
	defer h.leave()
	h.s.converted = next
	return nil
}

// Relink builds the directory of the new version, if the standby has all WAL of the old one.
func (h executor) Relink(ctx context.Context, s *fsm.State, claim func() error) error {
	if err := h.enter(ctx, 50, 500); err != nil {
		return err
	}
	g, old := s.Groups[h.s.m.group], h.s.dir
	hasAllWAL := g.Former.Shutdown.IsContainedIn(old.tl, h.s.lineage[old.tl], lsn(len(old.wal)))
	h.leave()
	if !hasAllWAL {
		return errors.New("the standby has not replayed the shutdown checkpoint")
	}
	if err := claim(); err != nil {
		return err
	}
	if err := h.enter(ctx, 0, 50); err != nil {
		return err
	}
	defer h.leave()
	if h.s.proc != nil {
		h.s.w.violate("%s: the data of a running server is relinked", h.s.m.name)
	}
	h.s.unfinished, h.s.convertingTo = "unfinished upgrade", g.SystemID
	h.s.converted = &dataDir{systemID: g.SystemID, tl: 1, maxTimeline: 1}
	for _, r := range old.wal {
		h.s.converted.wal = append(h.s.converted.wal, record{id: r.id, tl: 1, value: r.value})
	}
	return nil
}

// Install replaces the data directory with the result of Convert.
func (h executor) Install(ctx context.Context, lineage map[fsm.Timeline]fsm.Epoch) error {
	if err := h.enter(ctx, 0, 300); err != nil {
		return err
	}
	defer h.leave()
	h.replaceDataDir(h.s.converted, lineage)
	return nil
}
