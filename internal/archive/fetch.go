package archive

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/backup"
	"matriarch/internal/poll"
)

// missingSegment is a segment that recovery requested and that the archive does not have.
type missingSegment struct {
	start, end fsm.LSN
	name       string
	again      bool // It was requested a second time.
}

// get serves the restore_command of a standby.
func (a *Archiver) get(ctx context.Context, r request) answer {
	f, err := a.parseFileName(ctx, r.Name)
	to, perr := a.cfg.WAL.ResolvePath(r.Path)
	if err := errors.Join(err, perr); err != nil {
		return answer{exitFailure, err.Error()}
	}
	keeper, gives, err := a.cfg.Store(a.cfg.State())
	local, lerr := a.cfg.Local()
	if err := errors.Join(err, lerr); err != nil {
		return answer{exitFailure, err.Error()}
	}
	serves := func() bool { return decide.MayFetchFromArchive(a.cfg.State(), a.cfg.Self, local.Promise, f) }
	if keeper == nil || !gives || !serves() || decide.IsTimelineUnrecorded(a.cfg.State(), a.cfg.Self, local.Lineage, f) {
		return answer{exitFailure, r.Name + " is not for this server"}
	}
	ctx, cancel := a.contextWhile(ctx, serves) // a promotion does not wait for an archive that hangs
	defer cancel()
	err = keeper.Get(ctx, r.Name, to)
	switch {
	case ctx.Err() != nil:
		return answer{exitFailure, r.Name + " is not for this server any more"}
	case err == nil:
		a.locked(func() { a.missing = missingSegment{} })
		return answer{}
	case errors.Is(err, backup.ErrMissing):
		a.recordMissing(r.Name, f)
	default: // The archive has failed. Without a delay PostgreSQL would ask ten times a second.
		a.cfg.Log.Warn("could not look up a file in the archive", "file", r.Name, "error", err)
		poll.Sleep(ctx, checkInterval)
	}
	return answer{exitFailure, err.Error()}
}

// A restore and a clone try a failing archive this many times. A clone gives up sooner, because it can copy from a
// member instead.
const restoreTries, cloneTries = 24, 3

// getForRestore serves the restore_command of a restored copy, which follows the group's own history.
func (a *Archiver) getForRestore(ctx context.Context, r request) answer {
	f, err := a.parseFileName(ctx, r.Name)
	to, perr := a.cfg.Staging.ResolveInCopy(r.Path)
	if err := errors.Join(err, perr); err != nil {
		return answer{exitFailure, err.Error()}
	}
	s := a.cfg.State()
	keeper, gives, err := a.cfg.Store(s)
	g := s.Groups[s.Nodes[a.cfg.Self].Group].UpToLastPromotion()
	last, _ := g.LastGrant()
	begins, all := g.InHistory(f)
	newer := f.Kind == fsm.TimelineHistory && f.Timeline > last.Timeline // The copy must see these to choose an unused timeline.
	// The next timeline's first segment may be lost with its server. Up to the fork, the parent's segment has the same
	// content.
	cut := r.Do == past && f.Kind == fsm.Segment && begins && !all && !g.Archived.Has(g.TimelineOf(f.End), f.End)
	if err != nil || keeper == nil || !gives || !all && !newer && !cut {
		return answer{exitFailure, r.Name + " is not part of the group's history"}
	}
	if tool, ok := keeper.(backup.Tool); ok && r.Do == past {
		if test := g.Backups.RunningTest; test != nil && test.Node == a.cfg.Self {
			keeper = tool.Select(test.Repo) // A test proves one repository, so the WAL must come from there.
		}
	}
	err = a.fetchWithRetries(ctx, keeper, r, to)
	if errors.Is(err, backup.ErrMissing) {
		if all && f.Kind == fsm.Segment && g.Archived.Has(f.Timeline, f.End) {
			a.locked(func() { a.missed = missingSegment{end: f.End, name: r.Name} })
		}
		return answer{exitFailure, err.Error()}
	}
	if err == nil && cut {
		err = a.cfg.WAL.TrimSegment(to, g.ForkPoint(f.Timeline)-f.Start)
	}
	if err == nil && f.Kind == fsm.Segment {
		err = a.cfg.Staging.ScreenWAL(f.Start, to)
	}
	if err != nil { // PostgreSQL would take a mere failure for the end of the WAL
		return answer{exitAbort, err.Error()}
	}
	a.locked(func() {
		a.fetched = max(a.fetched, f.Start)
		if f.End == a.missed.end { // PostgreSQL tries newer timelines first
			a.missed = missingSegment{}
		}
	})
	return answer{}
}

// fetchLimit is for one file. Without it a restore test would hang with the repository, and raise no alert.
const fetchLimit = 10 * time.Minute

// fetchWithRetries fetches a file despite a short outage of the repository. A damaged file fails every time.
func (a *Archiver) fetchWithRetries(ctx context.Context, keeper Store, r request, to string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, fetchLimit,
		errors.New("no answer for "+fetchLimit.String()+": check the repository"))
	defer cancel()
	for try := 1; ; try++ {
		err := keeper.Get(ctx, r.Name, to)
		if err == nil || errors.Is(err, backup.ErrMissing) || ctx.Err() != nil || try == restoreTries || r.Do == clone && try == cloneTries {
			return err
		}
		a.cfg.Log.Warn("could not fetch WAL for a restore: trying again", "file", r.Name, "error", err)
		poll.Sleep(ctx, checkInterval)
	}
}

// Missed returns and clears the name of an archived segment that a restored copy did not find, or "".
func (a *Archiver) Missed() (name string) {
	a.locked(func() { name, a.missed = a.missed.name, missingSegment{} })
	return name
}

// Fetched returns and clears the start of the newest segment that a restored copy has received, or 0.
func (a *Archiver) Fetched() (at fsm.LSN) {
	a.locked(func() { at, a.fetched = a.fetched, 0 })
	return at
}

// recordMissing notes a segment that the archive does not have. PostgreSQL tries each timeline, newest first, and then
// starts again, so the second request for a name shows that no timeline has the segment.
func (a *Archiver) recordMissing(name string, f fsm.WALFile) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case f.Kind != fsm.Segment:
	case a.missing.start != f.Start || a.missing.name == "":
		a.missing = missingSegment{f.Start, f.End, name, false}
	case a.missing.name == name:
		a.missing.again = true
	}
}

// CanFetchWAL reports whether this server can read WAL from the archive.
func (a *Archiver) CanFetchWAL() bool {
	keeper, gives, err := a.cfg.Store(a.cfg.State())
	return err == nil && keeper != nil && gives
}

// MissesWAL reports whether this standby has requested the WAL at a position, and the archive does not have it.
func (a *Archiver) MissesWAL(at fsm.LSN) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.missing.again && a.missing.start <= at && at < a.missing.end
}
