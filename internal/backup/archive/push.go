package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/backup"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

// push handles a request from archive_command. The cluster state determines what happens: push uploads the file, or
// reports success without an upload if this node need not archive the file, or waits until a change of the state
// settles the question. After a success PostgreSQL may recycle the file.
func (a *Archiver) push(ctx context.Context, r request) response {
	f, err := a.parseFileName(ctx, r.Name)
	if err != nil {
		return response{exitFailure, err.Error()}
	}
	// In a stale state archiving may be off or the timeline unknown, and the file would be dropped.
	if a.cfg.AwaitCurrentState(ctx) != nil {
		return response{Code: exitAbort}
	}
	a.withLock(func() { a.currentFile = r.Name })
	defer a.withLock(func() { a.uploadStart = time.Time{} })
	for {
		changed := a.nextChange()
		s := a.cfg.State()
		store, verdict, rule, err := a.decideFile(s, f)
		if err != nil {
			return a.failUpload(ctx, r.Name, err)
		}
		switch verdict {
		case decide.Discard:
			a.cfg.Log.Debug("WAL file does not need to be archived by this node", "file", r.Name, "rule", rule)
			a.withLock(func() {
				a.failure = ""
				if store == nil { // The status must not show an archive that is turned off.
					a.archived = fsm.Archived{Gap: a.archived.Gap}
				}
			})
			return response{}
		case decide.Upload:
			wanted, cancel := a.contextWhile(ctx, func() bool {
				now := a.cfg.State()
				_, verdict, _, err := a.decideFile(now, f)
				return err == nil && verdict == decide.Upload && a.keyOf(now) == a.keyOf(s)
			})
			out := a.upload(wanted, s, store, r.Name, f)
			verdictChanged := wanted.Err() != nil && ctx.Err() == nil
			cancel()
			if out.Code != 0 && verdictChanged { // For instance, a backup tool that hung was turned off.
				continue
			}
			return out
		}
		select {
		case <-ctx.Done():
			return response{Code: exitAbort}
		case <-changed:
		}
	}
}

func (a *Archiver) decideFile(
	s *fsm.State, f fsm.WALFile,
) (store Store, verdict decide.Verdict, rule string, err error) {
	store, canFetch, err := a.cfg.Store(s)
	verdict, rule = decide.ArchiveVerdict(decide.ArchiveView{
		State: s, Self: a.cfg.Self, File: f, Enabled: store != nil, CanCompare: canFetch,
		Lineage: func() map[fsm.Timeline]fsm.Epoch {
			local, _ := a.cfg.Local() // After an error the file waits, and maintainBacklog causes a retry.
			return local.Lineage
		},
	})
	return store, verdict, rule, err
}

func (a *Archiver) upload(ctx context.Context, s *fsm.State, store Store, name string, f fsm.WALFile) response {
	a.withLock(func() { a.uploadStart = time.Now() })
	if err := a.requeueEarlierTimelines(ctx, s, store); err != nil {
		return a.failUpload(ctx, name, err)
	}
	err := a.pushWithSuccessors(ctx, s, store, name, f)
	if errors.Is(err, backup.ErrDiffers) {
		err = a.handleConflict(s, name, f, err)
	}
	if err != nil {
		return a.failUpload(ctx, name, err)
	}
	a.recordUpload(ctx, f)
	return response{}
}

// pushWithSuccessors uploads a file, unless it was uploaded ahead of PostgreSQL's request. At the same time it uploads
// the waiting segments that follow, up to the setting archive_jobs. Those count as archived only once PostgreSQL asks
// for them, so the archived position advances in order, and their errors are ignored (design/backups.md#parallel-wal).
func (a *Archiver) pushWithSuccessors(
	ctx context.Context, s *fsm.State, store Store, name string, f fsm.WALFile,
) error {
	key := a.keyOf(s)
	if a.uploadedAhead.CompareAndDelete(name, key) {
		return nil
	}
	push := func(name string) error {
		path, _ := a.cfg.WAL.FilePath(name)
		return store.Push(ctx, name, path)
	}
	var successors sync.WaitGroup
	jobs, current := s.Cluster.Settings.ArchiveJobs(), s.Groups[s.Nodes[a.cfg.Self].Group].LastPromotion().Timeline
	if jobs > 1 && f.Kind == fsm.Segment && f.Timeline == current {
		waiting, _ := a.cfg.WAL.Unarchived() // Without the list, only the requested file is uploaded.
		size := f.End - f.Start
		for start := f.End; start < f.Start+fsm.LSN(jobs)*size; start += size {
			next := pgformat.SegmentName(f.Timeline, start, uint64(size))
			if _, isUploaded := a.uploadedAhead.Load(next); isUploaded || !slices.Contains(waiting.Names, next) {
				continue
			}
			successors.Go(func() {
				if push(next) == nil {
					a.uploadedAhead.Store(next, key)
				}
			})
		}
	}
	err := push(name)
	successors.Wait()
	if err != nil { // An operator may repair this by replacing the repository.
		a.uploadedAhead.Clear()
	}
	return err
}

// requeueEarlierTimelines marks the unarchived WAL segments of earlier timelines as .ready, so that PostgreSQL archives
// them. The archiver derives the archived position from the .ready files, so it would overlook an unmarked segment.
//
// The method also uploads the history files of earlier timelines. A restore needs these files, and they may have been
// created before archiving was turned on.
func (a *Archiver) requeueEarlierTimelines(ctx context.Context, s *fsm.State, store Store) error {
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	a.mu.Lock()
	done := a.requeued == a.keyOf(s)
	a.mu.Unlock()
	if done {
		return nil
	}
	a.uploadedAhead.Clear()
	size, err := a.segmentSize(ctx)
	if err != nil {
		return err
	}
	last, _ := g.LastGrant()
	err = a.cfg.WAL.MarkReady(func(name string) bool {
		f, err := pgformat.ParseWALFileName(name, size)
		_, all := g.InHistory(f)
		return err == nil && f.Kind == fsm.Segment && f.Timeline < last.Timeline &&
			all && !g.Archived.Has(f.Timeline, f.End)
	})
	if err != nil {
		return err
	}
	if _, canFetch, _ := a.cfg.Store(s); canFetch { // Such a store accepts the same file twice.
		isComplete := g.Backups.HasInventory() &&
			!slices.ContainsFunc(g.Backups.Repositories, func(r fsm.Repository) bool { return !r.IsUsable() })
		for _, tl := range ownTimelines(g) {
			name := pgformat.HistoryName(tl)
			path, written := a.cfg.WAL.FilePath(name)
			if written.IsZero() || tl < g.Archived.Timeline && isComplete { // An earlier primary has uploaded it.
				continue
			}
			if err := store.Push(ctx, name, path); err != nil && !errors.Is(err, backup.ErrDiffers) {
				return err
			}
		}
	}
	if last.Timeline != 0 { // A member with a full disk uploads before its promotion, which must requeue again.
		a.withLock(func() { a.requeued = a.keyOf(s) })
	}
	return nil
}

// handleConflict handles an upload that failed because the archive has a different file of the same name. The archived
// file is never replaced.
//
// If the file belongs to the current timeline, handleConflict returns an error. The operator can resolve it by
// restarting the primary, which always starts a new timeline and so changes the file names. If the file belongs to an
// earlier timeline, the conflict is only logged. It is also recorded as a gap in the archive if a restore would need
// the file.
func (a *Archiver) handleConflict(s *fsm.State, name string, f fsm.WALFile, err error) error {
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	last, _ := g.LastGrant()
	_, all := g.InHistory(f)
	switch {
	case f.Timeline == last.Timeline:
		return message.Errorf("%w:"+
			"\nDETAIL: another server is also archiving timeline %d to this repository:"+
			"\nHINT: give each server its own archive, then run 'matriarch restart%s' to start a new timeline",
			err, f.Timeline,
			s.Label(g.ID).Flag())
	case f.Kind == fsm.Segment && all:
		a.withLock(func() { a.archived.Gap = max(a.archived.Gap, f.End) })
		a.cfg.Log.Error("the archive has another server's WAL file of the same name: "+
			"earlier backups cannot be restored past this file",
			"file", name)
	default: // The valid part of the file is also in the next timeline's first segment.
		a.cfg.Log.Warn("WAL file of an abandoned timeline was not archived: "+
			"the archive already has a different file of the same name", "file", name)
	}
	return nil
}

// failUpload records a failed upload, and returns the response for archive_command. It logs only the first of
// consecutive failures. An upload does not count as failed if archive_command has disconnected, because that means that
// PostgreSQL is shutting down.
func (a *Archiver) failUpload(ctx context.Context, name string, err error) response {
	if ctx.Err() != nil {
		return response{Code: exitAbort}
	}
	a.mu.Lock()
	isFirstFailure := a.failure == ""
	a.failure = err.Error()
	a.mu.Unlock()
	if isFirstFailure {
		a.cfg.Log.Error("WAL archiving failed: pg_wal grows until archiving succeeds", "file", name, "error", err)
	}
	return response{exitFailure, fmt.Sprintf("%s: %v", name, err)}
}

// recordUpload advances the archived position after a successful upload. PostgreSQL usually archives segments in order,
// but may find an older one later. The position therefore never passes the oldest segment that still waits.
func (a *Archiver) recordUpload(ctx context.Context, f fsm.WALFile) {
	var last time.Time
	if f.Kind == fsm.Segment {
		last = a.cfg.WAL.LastTimestamp(f)
	}
	if last.After(time.Now().Add(a.cfg.State().Cluster.Settings.MaximumClockSkew)) {
		// Drop a future timestamp. Status reports repeat it, so the replicated state would accept it later.
		last = time.Time{}
	}
	u, err := a.cfg.WAL.Unarchived()
	size, serr := a.segmentSize(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failure = ""
	if f.Kind != fsm.Segment || err != nil || serr != nil {
		return
	}
	end := f.End
	for _, name := range u.Names {
		w, err := pgformat.ParseWALFileName(name, size)
		if err != nil || w.Kind != fsm.Segment || name == a.currentFile || w.Timeline > f.Timeline {
			continue
		}
		if w.Timeline < f.Timeline { // The position cannot advance until the earlier timeline is complete.
			return
		}
		end = min(end, w.Start)
	}
	if f.Timeline > a.archived.Timeline || f.Timeline == a.archived.Timeline && end > a.archived.LSN {
		a.archived.Timeline, a.archived.LSN = f.Timeline, end
		if end == f.End && !last.IsZero() {
			a.archived.To = last
		}
	}
}

// slowUploadThreshold is how long one upload may take before it is reported as hanging.
const slowUploadThreshold = time.Minute

var errToolHangs = message.Errorf(
	"the backup tool has been archiving one WAL file for more than a minute:" +
		"\nHINT: check that the repository is reachable")

// Report returns how far this primary has archived its WAL, and a condition if archiving fails.
func (a *Archiver) Report() (archived fsm.Archived, failing fsm.Condition) {
	off := false
	s := a.cfg.State()
	if s.Cluster.Settings.Backups.Tool == "" { // Setting up a tool may touch the disk.
		store, _, err := a.cfg.Store(s)
		off = store == nil && err == nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.repositoryPrefix != s.Cluster.RepositoryPrefix {
		a.repositoryPrefix = s.Cluster.RepositoryPrefix
		a.archived = fsm.Archived{}
	}
	if off { // No further upload will clear the failure.
		a.failure, a.archived = "", fsm.Archived{Gap: a.archived.Gap}
	}
	switch {
	case a.listenError != "":
		failing = fsm.ArchiveFailing.With(a.listenError)
	case a.failure != "":
		failing = fsm.ArchiveFailing.With(a.failure)
	case !a.uploadStart.IsZero() && time.Since(a.uploadStart) > slowUploadThreshold:
		failing = fsm.ArchiveFailing.With(errToolHangs.Error())
	}
	return a.archived, failing
}
