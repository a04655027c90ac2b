package archive

import (
	"context"
	"errors"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/backup"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

// missingSegment is a segment that recovery requested and that the archive does not have.
type missingSegment struct {
	start, end fsm.LSN
	name       string
	isRepeated bool // the segment was requested a second time
}

// findStandbyStore returns the archive from which a standby fetches WAL.
func (a *Archiver) findStandbyStore() (store Store, canFetch bool, err error) {
	store, canFetch, err = a.cfg.Store(a.cfg.State())
	if store != nil || err != nil || a.cfg.RestoreStore == nil {
		return store, canFetch, err
	}
	store = a.cfg.RestoreStore()
	return store, store != nil, nil
}

// findFormerStore returns the archive from before the last site failover, if this node's record shows that the file's
// timeline is older than that failover. Otherwise it returns nil.
func (a *Archiver) findFormerStore(lineage map[fsm.Timeline]fsm.Epoch, f fsm.WALFile) Store {
	epoch, isKnown := lineage[f.Timeline]
	if former := a.cfg.State().FindFormerArchive(epoch); isKnown && former != nil {
		if store, canFetch, err := a.cfg.Store(former); canFetch && err == nil {
			return store
		}
	}
	return nil
}

// get handles a request from the restore_command of a standby.
func (a *Archiver) get(ctx context.Context, r request) response {
	f, err := a.parseFileName(ctx, r.Name)
	to, perr := a.cfg.WAL.ResolvePath(r.Path)
	if err := errors.Join(err, perr); err != nil {
		return response{exitFailure, err.Error()}
	}
	store, canFetch, err := a.findStandbyStore()
	local, lerr := a.cfg.Local()
	if err := errors.Join(err, lerr); err != nil {
		return response{exitFailure, err.Error()}
	}
	mayFetch := func() bool { return decide.MayFetchFromArchive(a.cfg.State(), a.cfg.Self, local.Promise, f) }
	former := a.findFormerStore(local.Lineage, f)
	// Only pg_rewind omits the restartpoint. It reads this node's own history, even where that is abandoned.
	if r.Restart == "" && former != nil && former.Get(ctx, r.Name, to) == nil {
		return response{}
	}
	// A rewind records the primary's timelines only when it has finished.
	isRewinding := local.Unfinished != nil && local.Unfinished.Kind == "rewind"
	isUnrecorded := !isRewinding && decide.IsTimelineUnrecorded(a.cfg.State(), a.cfg.Self, local.Lineage, f)
	if store == nil || !canFetch || !mayFetch() || isUnrecorded {
		return response{exitFailure, r.Name + " was not fetched: this server may not read it from the WAL archive"}
	}
	ctx, cancel := a.contextWhile(ctx, mayFetch) // A promotion must not wait for an archive that hangs.
	defer cancel()
	err = store.Get(ctx, r.Name, to)
	if errors.Is(err, backup.ErrMissing) && former != nil && former.Get(ctx, r.Name, to) == nil {
		err = nil
	}
	switch {
	case ctx.Err() != nil:
		return response{exitFailure, r.Name + " was not fetched: the primary or the timeline changed"}
	case err == nil:
		a.withLock(func() { a.missing = missingSegment{} })
		return response{}
	case errors.Is(err, backup.ErrMissing):
		a.recordMissing(r.Name, f)
	default: // The archive has failed. Without a delay PostgreSQL would ask ten times a second.
		a.cfg.Log.Warn("could not fetch a WAL file from the archive", "file", r.Name, "error", err)
		poll.Sleep(ctx, checkInterval)
	}
	return response{exitFailure, err.Error()}
}

// These are the numbers of attempts to fetch a file from a failing archive. A clone gives up sooner than a restore,
// because it can copy from another member instead.
const restoreTries, cloneTries = 24, 3

// getForRestore handles a request from the restore_command of a backup that is being recovered, for a point-in-time
// restore or a clone. It serves only WAL from the group's own timeline history.
func (a *Archiver) getForRestore(ctx context.Context, r request) response {
	f, err := a.parseFileName(ctx, r.Name)
	to, perr := a.cfg.Staging.ResolveInCopy(r.Path)
	if err := errors.Join(err, perr); err != nil {
		return response{exitFailure, err.Error()}
	}
	s := a.cfg.State()
	store, canFetch, err := a.cfg.Store(s)
	g := s.Groups[s.Nodes[a.cfg.Self].Group].UpToLastPromotion()
	last, _ := g.LastGrant()
	begins, all := g.InHistory(f)
	// The recovering server must see the history files of newer timelines to choose an unused timeline number.
	newer := f.Kind == fsm.TimelineHistory && f.Timeline > last.Timeline
	// The next timeline's first segment may be lost with its server. Up to the fork, the parent's segment has the same
	// content.
	needsTrim := r.Operation == opRestore && f.Kind == fsm.Segment && begins && !all &&
		!g.Archived.Has(g.TimelineOf(f.End), f.End)
	if err != nil || store == nil || !canFetch || !all && !newer && !needsTrim {
		return response{exitFailure, r.Name + " is not part of the timeline history being restored"}
	}
	test := g.Backups.RunningTest
	isTest := r.Operation == opRestore && test != nil && test.Node == a.cfg.Self
	if tool, ok := store.(backup.Tool); ok && isTest {
		store = tool.Select(test.Repo) // A restore test checks one repository, so the WAL must come from there.
	}
	err = a.fetchWithRetries(ctx, store, r, to)
	if errors.Is(err, backup.ErrMissing) {
		// Every restore needs the history file of the newest timeline, which its creator may not have archived yet.
		isPending := f.Timeline == last.Timeline && g.Archived.Timeline < last.Timeline && last.Holder == a.cfg.Self
		if f.Kind == fsm.TimelineHistory && isPending && !isTest && a.cfg.WAL.CopyHistory(f.Timeline, to) == nil {
			return response{}
		}
		if all && f.Kind == fsm.Segment && g.Archived.Has(f.Timeline, f.End) {
			a.withLock(func() { a.missed = missingSegment{end: f.End, name: r.Name} })
		}
		return response{exitFailure, err.Error()}
	}
	if err == nil && needsTrim {
		err = a.cfg.WAL.TrimSegment(to, g.ForkPoint(f.Timeline)-f.Start)
	}
	if err == nil && f.Kind == fsm.Segment {
		err = a.cfg.Staging.RedirectTablespaces(f.Start, to)
	}
	if err != nil { // Abort, because PostgreSQL would treat an ordinary failure as the end of the WAL.
		return response{exitAbort, err.Error()}
	}
	a.withLock(func() {
		a.fetched = max(a.fetched, f.Start)
		if f.End == a.missed.end { // PostgreSQL tries newer timelines first
			a.missed = missingSegment{}
		}
	})
	return response{}
}

// fetchTimeout limits the time for fetching one file, including retries. Without it, a hung repository would block a
// restore test forever, and no alert would be raised.
const fetchTimeout = 10 * time.Minute

// fetchWithRetries fetches a file from the archive, and retries after errors to survive a short outage of the
// repository. A damaged file fails every attempt. A missing file is not retried.
func (a *Archiver) fetchWithRetries(ctx context.Context, store Store, r request, path string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, fetchTimeout,
		message.Errorf("the repository did not respond within %s:\nHINT: check that it is reachable",
			fsm.FormatDuration(fetchTimeout)))
	defer cancel()
	defer a.withLock(func() { a.fetchError = nil })
	for try := 1; ; try++ {
		err := a.cfg.Staging.FetchWAL(ctx, r.Name, path, a.cfg.State().Cluster.Settings.ArchiveJobs(), store.Get)
		if err == nil || errors.Is(err, backup.ErrMissing) || ctx.Err() != nil || try == restoreTries ||
			r.Operation == opClone && try == cloneTries {
			return err
		}
		a.withLock(func() { a.fetchError = err })
		a.cfg.Log.Warn("could not fetch a WAL file for a restore; retrying", "file", r.Name, "error", err)
		poll.Sleep(ctx, checkInterval)
	}
}

// FetchError returns the last error of a WAL fetch that is being retried for a restore or a clone, or nil.
func (a *Archiver) FetchError() (err error) {
	a.withLock(func() { err = a.fetchError })
	return err
}

// TakeMissedSegment returns the name of a WAL segment that a restore could not find in the archive, although the
// cluster state records the segment as archived. It returns "" if there is no such segment. The call clears the stored
// name, so each miss is reported once.
func (a *Archiver) TakeMissedSegment() (name string) {
	a.withLock(func() { name, a.missed = a.missed.name, missingSegment{} })
	return name
}

// TakeFetchedLSN returns the start of the newest WAL segment that a restore has fetched since the last call, or 0.
func (a *Archiver) TakeFetchedLSN() (segmentStart fsm.LSN) {
	a.withLock(func() { segmentStart, a.fetched = a.fetched, 0 })
	return segmentStart
}

// recordMissing records that a standby requested a segment that the archive does not have. PostgreSQL tries each
// timeline, newest first, and then starts over. A second request for the same name therefore shows that no timeline has
// the segment.
func (a *Archiver) recordMissing(name string, f fsm.WALFile) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case f.Kind != fsm.Segment:
	case a.missing.start != f.Start || a.missing.name == "":
		a.missing = missingSegment{f.Start, f.End, name, false}
	case a.missing.name == name:
		a.missing.isRepeated = true
	}
}

// CanFetchWAL reports whether this server can read WAL from the archive.
func (a *Archiver) CanFetchWAL() bool {
	store, canFetch, err := a.findStandbyStore()
	return err == nil && store != nil && canFetch
}

// IsMissingWAL reports whether this standby has tried to fetch the segment that contains lsn, and the archive does not
// have the segment on any timeline.
func (a *Archiver) IsMissingWAL(lsn fsm.LSN) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.missing.isRepeated && a.missing.start <= lsn && lsn < a.missing.end
}

// IsExhausted reports whether no timeline in the archive has the segment that this standby has requested last.
func (a *Archiver) IsExhausted() (is bool) {
	a.withLock(func() { is = a.missing.isRepeated })
	return is
}
