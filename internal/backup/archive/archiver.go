package archive

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/local/jobwatch"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
)

// Store is a WAL archive outside the cluster. Get returns backup.ErrMissing if the archive does not have the file. Push
// returns backup.ErrDiffers if the archive has a file of the same name with different content.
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
	CopyHistory(tl fsm.Timeline, to string) error
}

// Staging gives access to the temporary directory in which a point-in-time restore or a clone replays WAL on a backup.
// *rebuild.Staging implements it.
type Staging interface {
	SegmentSize(ctx context.Context) (uint64, error)
	ResolveInCopy(path string) (string, error)
	RedirectTablespaces(start fsm.LSN, path string) error
	FetchWAL(ctx context.Context, name, path string, jobs int, get rebuild.FetchFunc) error
}

// Config holds the dependencies of an Archiver.
type Config struct {
	Self    fsm.NodeID
	Socket  string // the Unix socket on which PostgreSQL's commands reach the agent
	State   func() *fsm.State
	WAL     WALDir
	Staging Staging
	Local   func() (host.LocalState, error)
	// AwaitCurrentState blocks until State has caught up with the Raft log after the agent's start.
	AwaitCurrentState func(context.Context) error
	// Store returns the configured archive, or nil if archiving is off. canFetch reports whether it supports Get.
	Store func(*fsm.State) (store Store, canFetch bool, err error)
	// RestoreStore returns the archive that standbys read while archiving is off, or nil. The function may be nil.
	RestoreStore func() Store
	Log          *slog.Logger
	Jobs         *jobwatch.Tracker
}

// Archiver serves the archive_command and restore_command of this node's server.
type Archiver struct {
	cfg Config

	mu                sync.Mutex
	changed           chan struct{} // closed when the replicated state changes
	currentFile       string        // the file of the latest archive_command, which PostgreSQL marks itself
	requeued          requeueKey    // the epoch and repository for which requeueEarlierTimelines has run
	uploadedAhead     sync.Map      // maps the segments that were uploaded before PostgreSQL asked to their requeueKey
	uploadStart       time.Time     // when the running upload began; zero if none runs
	listenError       string        // why the socket cannot be opened; empty if it is open
	failure           string        // why the latest upload failed; empty if it succeeded
	archived          fsm.Archived  // how far this primary has archived
	repositoryPrefix  string        // changes with each major upgrade and site failover
	backlog           pgwal.Unarchived
	missing           missingSegment
	missed            missingSegment // the archived segment that a restore did not find
	fetched           fsm.LSN        // the start of the newest segment that a restore has fetched
	fetchError        error          // why the fetch that is being retried has failed
	cachedSegmentSize uint64         // the WAL segment size in bytes; 0 until it is known
}

// New returns an Archiver, which serves requests once Run is called.
func New(cfg Config) *Archiver { return &Archiver{cfg: cfg, changed: make(chan struct{})} }

// checkInterval is the interval for measuring the unarchived WAL, for checking the socket, and between retries.
const checkInterval = 5 * time.Second

func (a *Archiver) parseFileName(ctx context.Context, name string) (fsm.WALFile, error) {
	size, err := a.segmentSize(ctx)
	if err != nil {
		return fsm.WALFile{}, err
	}
	return pgformat.ParseWALFileName(name, size)
}

// segmentSize returns the size of a WAL segment in bytes, which never changes within a group.
func (a *Archiver) segmentSize(ctx context.Context) (uint64, error) {
	a.mu.Lock()
	size := a.cachedSegmentSize
	a.mu.Unlock()
	if size != 0 {
		return size, nil
	}
	size, err := a.cfg.Staging.SegmentSize(ctx)
	if err == nil {
		a.withLock(func() { a.cachedSegmentSize = size })
	}
	return size, err
}

func (a *Archiver) withLock(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}
