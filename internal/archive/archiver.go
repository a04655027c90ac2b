package archive

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/backup"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/pgwal"
)

// Store keeps WAL files outside the cluster. Its errors are those of backup.Tool.
type Store interface {
	Push(ctx context.Context, name, path string) error
	Get(ctx context.Context, name, path string) error
}

// WALDir is the pg_wal directory of this node's server; *pgwal.Dir implements it.
type WALDir interface {
	Listen(path string) (net.Listener, error)
	SocketExists(path string) bool
	Unarchived() (pgwal.Unarchived, error)
	MarkArchived(names []string) error
	MarkReady(wanted func(name string) bool) error
	FilePath(name string) (path string, written time.Time)
	LastTimestamp(segment fsm.WALFile) time.Time
	ResolvePath(path string) (string, error)
	TrimSegment(path string, keep fsm.LSN) error
}

// Staging is the copy that is being built beside the data directory; *rebuild.Staging implements it.
type Staging interface {
	SegmentSize(ctx context.Context) (uint64, error)
	ResolveInCopy(path string) (string, error)
	ScreenWAL(start fsm.LSN, path string) error
}

// Config holds the dependencies of an Archiver.
type Config struct {
	Self    fsm.NodeID
	Socket  string // the path of the Unix socket that the client calls
	State   func() *fsm.State
	WAL     WALDir
	Staging Staging
	Local   func() (host.LocalState, error)
	// Current returns once State has caught up with the Raft log after the agent's start.
	Current func(context.Context) error
	// Store returns the configured archive, or nil if archiving is off. gives is true if it supports Get.
	Store func(*fsm.State) (keeper Store, gives bool, err error)
	Log   *slog.Logger
}

// Archiver serves the archive_command and restore_command of this node's server.
type Archiver struct {
	cfg Config

	mu          sync.Mutex
	changed     chan struct{} // closed when the replicated state changes
	currentFile string        // the file of the latest archive_command, which PostgreSQL marks itself
	requeued    requeueKey    // for which requeueEarlierTimelines has run
	uploadStart time.Time     // when the running upload began; zero if none runs
	listenError string        // why the socket cannot be opened; empty if it is open
	failure     string        // why the latest upload failed; empty if it succeeded
	archived    fsm.Archived  // how far this primary has archived
	behind      pgwal.Unarchived
	missing     missingSegment
	missed      missingSegment // the segment that a restored copy did not find
	fetched     fsm.LSN        // see Fetched
	size        uint64         // of a segment, in bytes; 0: not known yet
}

// New returns an Archiver, which serves requests once Run is called.
func New(cfg Config) *Archiver { return &Archiver{cfg: cfg, changed: make(chan struct{})} }

// Changed signals that the replicated state has changed. It never blocks.
func (a *Archiver) Changed() {
	a.mu.Lock()
	defer a.mu.Unlock()
	close(a.changed)
	a.changed = make(chan struct{})
}

func (a *Archiver) nextChange() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.changed
}

// checkInterval is the interval for measuring the backlog, and for retries.
const checkInterval = 5 * time.Second

// maintainBacklog releases the WAL that the primary has archived, and measures the WAL that still waits.
func (a *Archiver) maintainBacklog(ctx context.Context) {
	t := time.NewTicker(checkInterval)
	defer t.Stop()
	var last fsm.Archived
	for {
		changed := a.nextChange()
		s := a.cfg.State()
		g := s.Groups[s.Nodes[a.cfg.Self].Group]
		if g.Archived != last {
			last = g.Archived
			a.releaseArchived(ctx, g)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-t.C:
			a.measureBacklog()
		}
	}
}

func (a *Archiver) measureBacklog() {
	u, err := a.cfg.WAL.Unarchived()
	if err != nil {
		a.cfg.Log.Warn("could not measure the WAL that waits for the archive", "error", err)
		return
	}
	a.locked(func() { a.behind = u })
}

// releaseArchived marks the files that the primary has archived as done. It skips the file of the running
// archive_command, which PostgreSQL marks itself.
func (a *Archiver) releaseArchived(ctx context.Context, g fsm.Group) {
	size, err := a.segmentSize(ctx)
	var u pgwal.Unarchived
	if err == nil {
		u, err = a.cfg.WAL.Unarchived()
	}
	if err == nil {
		a.mu.Lock()
		busy := a.currentFile
		a.mu.Unlock()
		err = a.cfg.WAL.MarkArchived(slices.DeleteFunc(u.Names, func(name string) bool {
			f, err := pgconf.ParseWALFileName(name, size)
			_, all := g.InHistory(f)
			return err != nil || name == busy || !all || !g.Archived.Has(f.Timeline, f.End)
		}))
	}
	if err != nil && ctx.Err() == nil {
		a.cfg.Log.Warn("could not release archived WAL", "error", err)
	}
}

// push serves archive_command. After a success PostgreSQL may recycle the file.
func (a *Archiver) push(ctx context.Context, r request) answer {
	f, err := a.parseFileName(ctx, r.Name)
	if err != nil {
		return answer{exitFailure, err.Error()}
	}
	// In a stale state archiving may be off or the timeline unknown, and the file would be dropped.
	if a.cfg.Current(ctx) != nil {
		return answer{Code: exitAbort}
	}
	a.locked(func() { a.currentFile = r.Name })
	defer a.locked(func() { a.uploadStart = time.Time{} })
	for {
		changed := a.nextChange()
		s := a.cfg.State()
		keeper, verdict, rule, err := a.decideFile(s, f)
		if err != nil {
			return a.failUpload(ctx, r.Name, err)
		}
		switch verdict {
		case decide.Discard:
			a.cfg.Log.Debug("WAL file released", "file", r.Name, "rule", rule)
			a.locked(func() {
				if a.failure = ""; keeper == nil { // The status must not show an archive that is turned off.
					a.archived = fsm.Archived{Gap: a.archived.Gap}
				}
			})
			return answer{}
		case decide.Upload:
			wanted, cancel := a.contextWhile(ctx, func() bool {
				_, now, _, err := a.decideFile(a.cfg.State(), f)
				return err == nil && now == decide.Upload
			})
			out := a.upload(wanted, s, keeper, r.Name, f)
			other := wanted.Err() != nil && ctx.Err() == nil
			cancel()
			if out.Code != 0 && other { // For instance, a backup tool that hung was turned off.
				continue
			}
			return out
		}
		select {
		case <-ctx.Done():
			return answer{Code: exitAbort}
		case <-changed:
		}
	}
}

func (a *Archiver) decideFile(s *fsm.State, f fsm.WALFile) (keeper Store, verdict decide.Verdict, rule string, err error) {
	keeper, gives, err := a.cfg.Store(s)
	verdict, rule = decide.ArchiveVerdict(decide.ArchiveView{State: s, Self: a.cfg.Self, File: f, Enabled: keeper != nil, CanCompare: gives})
	return keeper, verdict, rule, err
}

// contextWhile returns a context that ends once ok returns false. ok is called after each change of the state.
func (a *Archiver) contextWhile(ctx context.Context, ok func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for changed := a.nextChange(); ctx.Err() == nil && ok(); changed = a.nextChange() {
			select {
			case <-ctx.Done():
			case <-changed:
			}
		}
	}()
	return ctx, cancel
}

func (a *Archiver) upload(ctx context.Context, s *fsm.State, keeper Store, name string, f fsm.WALFile) answer {
	a.locked(func() { a.uploadStart = time.Now() })
	if err := a.requeueEarlierTimelines(ctx, s, keeper); err != nil {
		return a.failUpload(ctx, name, err)
	}
	path, _ := a.cfg.WAL.FilePath(name)
	err := keeper.Push(ctx, name, path)
	if errors.Is(err, backup.ErrDiffers) {
		err = a.handleConflict(s, name, f, err)
	}
	if err != nil {
		return a.failUpload(ctx, name, err)
	}
	a.recordUpload(ctx, f)
	return answer{}
}

// requeueEarlierTimelines makes PostgreSQL archive the segments of earlier timelines that it has not marked as ready.
// Until then it is unknown how far the archive is complete. It also uploads the history files of the timelines from
// before archiving began, because a restore asks for them.
func (a *Archiver) requeueEarlierTimelines(ctx context.Context, s *fsm.State, keeper Store) error {
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	a.mu.Lock()
	done := a.requeued == requeueKeyOf(s, g)
	a.mu.Unlock()
	if done {
		return nil
	}
	size, err := a.segmentSize(ctx)
	if err != nil {
		return err
	}
	last, _ := g.LastGrant()
	err = a.cfg.WAL.MarkReady(func(name string) bool {
		f, err := pgconf.ParseWALFileName(name, size)
		_, all := g.InHistory(f)
		return err == nil && f.Kind == fsm.Segment && f.Timeline < last.Timeline &&
			all && !g.Archived.Has(f.Timeline, f.End)
	})
	if err != nil {
		return err
	}
	if _, gives, _ := a.cfg.Store(s); gives { // Such a store accepts the same file twice.
		for _, tl := range ownTimelines(g) {
			name := pgconf.HistoryName(tl)
			path, written := a.cfg.WAL.FilePath(name)
			if written.IsZero() {
				continue
			}
			if err := keeper.Push(ctx, name, path); err != nil && !errors.Is(err, backup.ErrDiffers) {
				return err
			}
		}
	}
	a.locked(func() { a.requeued = requeueKeyOf(s, g) })
	return nil
}

// handleConflict handles a file that the archive has with other content, which stays there. On the current timeline
// that is an error, and a restart helps because it begins a new timeline.
func (a *Archiver) handleConflict(s *fsm.State, name string, f fsm.WALFile, err error) error {
	g := s.Groups[s.Nodes[a.cfg.Self].Group]
	last, _ := g.LastGrant()
	_, all := g.InHistory(f)
	switch {
	case f.Timeline == last.Timeline:
		return fmt.Errorf("%w: another server archives there under timeline %d, too: give each server its own archive; then 'matriarch restart --group %d' begins another timeline",
			err, f.Timeline, g.ID)
	case f.Kind == fsm.Segment && all:
		a.locked(func() { a.archived.Gap = max(a.archived.Gap, f.End) })
		a.cfg.Log.Error("the archive has another server's WAL under this name: backups that began before cannot be restored to a later time",
			"file", name)
	default: // The valid part of the file is also in the next timeline's first segment.
		a.cfg.Log.Warn("the archive keeps its existing file of this name, from an abandoned timeline", "file", name)
	}
	return nil
}

// failUpload records a failed upload, and logs the first of a series. A client that has disconnected is no failure,
// because its server is stopping.
func (a *Archiver) failUpload(ctx context.Context, name string, err error) answer {
	if ctx.Err() != nil {
		return answer{Code: exitAbort}
	}
	a.mu.Lock()
	news := a.failure == ""
	a.failure = err.Error()
	a.mu.Unlock()
	if news {
		a.cfg.Log.Error("WAL archiving failed: the WAL stays on this node", "file", name, "error", err)
	}
	return answer{exitFailure, fmt.Sprintf("%s: %v", name, err)}
}

// recordUpload advances the archived position. PostgreSQL archives older files first, except for some that it finds
// later, so the position stops before the oldest waiting segment.
func (a *Archiver) recordUpload(ctx context.Context, f fsm.WALFile) {
	var last time.Time
	if f.Kind == fsm.Segment {
		last = a.cfg.WAL.LastTimestamp(f)
	}
	if last.After(time.Now().Add(a.cfg.State().Cluster.Settings.MaximumClockSkew)) {
		last = time.Time{} // Reports repeat the time, so the state would accept it once the clock has caught up.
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
		w, err := pgconf.ParseWALFileName(name, size)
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

// slowUpload is how long one upload may take before it is reported as hanging.
const slowUpload = time.Minute

var errToolHangs = errors.New(
	"the backup tool has been working on one file for more than a minute: does the repository answer?")

// Report returns how far this primary has archived its WAL, and a condition if archiving fails.
func (a *Archiver) Report() (at fsm.Archived, failing fsm.Condition) {
	off := false
	if s := a.cfg.State(); s.Cluster.Settings.Backups.Tool == "" { // Setting up a tool may touch the disk.
		keeper, _, err := a.cfg.Store(s)
		off = keeper == nil && err == nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if off { // No further upload will clear the failure.
		a.failure, a.archived = "", fsm.Archived{Gap: a.archived.Gap}
	}
	switch {
	case a.listenError != "":
		failing = fsm.ArchiveFailing.With(a.listenError)
	case a.failure != "":
		failing = fsm.ArchiveFailing.With(a.failure)
	case !a.uploadStart.IsZero() && time.Since(a.uploadStart) > slowUpload:
		failing = fsm.ArchiveFailing.With(errToolHangs)
	}
	return a.archived, failing
}

// Behind returns the WAL on this node that waits for the archive.
func (a *Archiver) Behind() pgwal.Unarchived {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.behind
}

func (a *Archiver) parseFileName(ctx context.Context, name string) (fsm.WALFile, error) {
	size, err := a.segmentSize(ctx)
	if err != nil {
		return fsm.WALFile{}, err
	}
	return pgconf.ParseWALFileName(name, size)
}

// segmentSize returns the size of a WAL segment in bytes, which never changes within a group.
func (a *Archiver) segmentSize(ctx context.Context) (uint64, error) {
	a.mu.Lock()
	size := a.size
	a.mu.Unlock()
	if size != 0 {
		return size, nil
	}
	size, err := a.cfg.Staging.SegmentSize(ctx)
	if err == nil {
		a.locked(func() { a.size = size })
	}
	return size, err
}

func (a *Archiver) locked(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}
