package backup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"matriarch/fsm"
)

var (
	// ErrMissing means that the repository does not have the file.
	ErrMissing = errors.New("the repository does not have this file")
	// ErrDiffers means that the repository has a file of that name with other content, which stays.
	ErrDiffers = errors.New("the repository has another file of this name")
	// ErrChecksums means that the tool stored no backup, because pages of the server have wrong checksums.
	ErrChecksums = errors.New("pages have wrong checksums")
)

// Server is one group's PostgreSQL as a tool sees it.
type Server struct {
	Name      string // of the group in the repository: pgBackRest's stanza
	DataDir   string
	SocketDir string
	Port      int
	User      string // database role, let in on the socket by peer
}

// Backup is one base backup in the repository.
type Backup = fsm.Backup

// Repository is one of the places in which a tool keeps a group.
type Repository struct {
	ID  int   // ID is as in fsm.Repository.
	Err error // Err is why the group cannot be found or read there.
}

// Place is where a backup is restored. Each directory must be missing or empty.
type Place struct {
	Dir    string
	WAL    string            // of pg_wal; empty: inside Dir
	Spaces map[string]string // by tablespace OID; other tablespaces return to their original directories
}

// Tool keeps the WAL and the backups of one group. Its methods may be called from several goroutines; the caller makes
// sure that only one node of a group runs Create. Paths are absolute.
type Tool interface {
	// Repositories returns the configured repositories, ordered by ID. An error means that not even these are known.
	Repositories(ctx context.Context) ([]Repository, error)
	// Select returns a tool that uses only the repository with this ID. Prepare and Push always use all repositories.
	// Without a selection Get, List, Segments, Tablespaces and Restore use every repository that can be read, and
	// Create, Expire and Verify use the first.
	Select(repo int) Tool
	// Prepare creates the group in each repository that does not have it. A missing mount looks like such a
	// repository, so Prepare must never be a reaction to an error.
	Prepare(ctx context.Context) error
	// Push stores one file of pg_wal under its name. With the same content it may be repeated; with another one the
	// error is ErrDiffers.
	Push(ctx context.Context, name, path string) error
	// Get fetches a WAL file. The content at path is valid only if the error is nil.
	Get(ctx context.Context, name, path string) error
	// Create makes a backup of the running primary and waits until its WAL is archived. It removes no backup. Pages
	// with wrong checksums result in ErrChecksums, or in a backup that List reports as failed.
	Create(ctx context.Context, full bool, progress func(line string)) error
	// Expire removes backups, the backups that depend on them, and the WAL from before the oldest remaining backup.
	// If oldestKept is not empty, it also removes older backups that List omits, such as those from before pg_upgrade.
	Expire(ctx context.Context, labels []string, oldestKept string) error
	// List returns the backups, oldest first. A repository that is not prepared, or not mounted, is an error.
	List(ctx context.Context) ([]Backup, error)
	// Segments names the WAL segments in the repository, of all timelines.
	Segments(ctx context.Context) ([]string, error)
	// Verify reads the whole repository, and says in sentences what is damaged. It need not notice missing WAL.
	Verify(ctx context.Context) (problems []string, err error)
	// Tablespaces returns the original directory of each tablespace of a backup by OID. The map is never nil.
	Tablespaces(ctx context.Context, label string) (map[string]string, error)
	// Restore writes a backup and its backup_label, and neither settings for a recovery nor a signal file.
	Restore(ctx context.Context, label string, to Place) error
}

// Runner runs a program as PostgreSQL's account, never longer than ctx allows, and returns its stdout. PostgreSQL's own
// programs come first in its PATH. onLine gets each line of its stderr. An error wraps *exec.ExitError, or
// exec.ErrNotFound or fs.ErrNotExist where the program is not installed.
type Runner interface {
	RunProgram(ctx context.Context, argv, env []string, onLine func(line string)) ([]byte, error)
}

// New returns the tool of that kind: pgbackrest, or the path of a program of the operator's.
func New(kind string, s Server, run Runner) (Tool, error) {
	switch {
	case kind == fsm.PgBackRest:
		return checkedTool{pgBackRest{Server: s, run: run}, new(sync.Map)}, nil
	case filepath.IsAbs(kind):
		return checkedTool{script{s, run, kind}, new(sync.Map)}, nil
	}
	return nil, fmt.Errorf("backup tool %q: want pgbackrest, or the absolute path of a program that keeps backups, for instance /etc/matriarch/backup.sh",
		kind)
}

// checkedTool wraps every tool. It validates the tool's output, and serializes pushes of the same file: pgBackRest
// would write both to the same place, and leave half a file if one of them is killed.
type checkedTool struct {
	Tool
	pushing *sync.Map // The key is a file's name, and the value a channel that is closed when its push ends.
}

func (s checkedTool) Select(repo int) Tool { return checkedTool{s.Tool.Select(repo), s.pushing} }

func (s checkedTool) Push(ctx context.Context, name, path string) error {
	done := make(chan struct{})
	for {
		other, busy := s.pushing.LoadOrStore(name, done)
		if !busy {
			break
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return wrap("archive "+name, ctx.Err())
		}
	}
	defer close(done)
	defer s.pushing.Delete(name)
	return s.Tool.Push(ctx, name, path)
}

// List rounds the end of each backup up to the next second. Tools drop the fraction of the second, so a transaction may
// have committed between the time that they report and the real end, and recovery cannot stop before the real end.
func (s checkedTool) List(ctx context.Context) ([]Backup, error) {
	backups, err := s.Tool.List(ctx)
	if err := checkBackups(backups); err != nil {
		return nil, wrap("list the backups", err)
	}
	for i, b := range backups {
		backups[i].Ended = b.Ended.Truncate(time.Second).Add(time.Second)
	}
	return backups, err
}

// Reader is the part of a Tool that changes nothing in the repository.
type Reader interface {
	Get(ctx context.Context, name, path string) error
	List(ctx context.Context) ([]Backup, error)
	Segments(ctx context.Context) ([]string, error)
	Tablespaces(ctx context.Context, label string) (map[string]string, error)
	Restore(ctx context.Context, label string, to Place) error
}

// NewReader opens a group of another cluster. Unless systemID is 0, Get needs a control file with that identifier in
// s.DataDir: pgBackRest finds the archive by it.
func NewReader(ctx context.Context, kind string, s Server, run Runner) (r Reader, systemID uint64, err error) {
	if r, err = New(kind, s, run); err != nil || kind != fsm.PgBackRest {
		return r, 0, err
	}
	i, err := pgBackRest{Server: s, run: run}.info(ctx)
	for _, db := range i.DB {
		if err == nil && db.Repo == i.readable()[0] {
			systemID = db.SystemID
		}
	}
	return r, systemID, err
}
