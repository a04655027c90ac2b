package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/pgformat"
)

var (
	// ErrMissing means that the repository does not have the file.
	ErrMissing = errors.New("the repository does not have this file")
	// ErrDiffers means that the repository has a file of the same name with different content. That file is kept.
	ErrDiffers = errors.New("the repository already has a different file of this name")
	// ErrChecksums means that the tool stored no backup, because pages of the server have wrong checksums.
	ErrChecksums = errors.New("pages have wrong checksums")
	// ErrNoStanza means that a repository of pgBackRest has no directory for the group.
	ErrNoStanza = errors.New("missing stanza path")
)

// Server describes the PostgreSQL server that a backup tool backs up.
type Server struct {
	Name      string // the group's name in the repository, which is pgBackRest's stanza
	DataDir   string
	SocketDir string
	Port      int
	User      string // the database role, which logs in on the Unix socket by peer authentication
	// Password is set only for an adopted server that has not been restarted, and so has no peer authentication.
	Password string
	Major    int // the server's major version, or 0
}

// sessionOptions returns the variable that keeps the server's parameters from ending a backup's session. Any role may
// set these parameters.
func (s Server) sessionOptions() string {
	settings := pgformat.Session(s.Major, nil)
	maps.DeleteFunc(settings, func(name, _ string) bool {
		return !strings.HasSuffix(name, "_timeout") && !strings.HasPrefix(name, "default_transaction_")
	})
	return "PGOPTIONS=" + pgformat.Options(settings)
}

// Backup is one base backup in the repository.
type Backup = fsm.Backup

// Repository is one of the storage locations in which a backup tool keeps a group's backups and WAL.
type Repository struct {
	ID  int   // ID is pgBackRest's repository number, or 0 for a script.
	Err error // Err is set if the group's data cannot be found or read in the repository.
}

// RestoreDirs lists the directories into which a backup is restored. Each directory must be missing or empty.
type RestoreDirs struct {
	Dir         string
	WAL         string            // the directory for pg_wal; if empty, pg_wal is inside Dir
	Tablespaces map[string]string // by OID; unlisted tablespaces go to their original directories
}

// Tool is a backup program that stores the WAL and the base backups of one group. Its methods are safe for concurrent
// use. The caller ensures that only one node of a group runs Create. All paths are absolute.
type Tool interface {
	// Repositories returns the configured repositories, ordered by ID. An error means that the list itself is unknown.
	Repositories(ctx context.Context) ([]Repository, error)
	// Select returns a tool that uses only the repository with this ID. Prepare and Push always use all repositories.
	// Without a selection Get, List, Segments, Tablespaces and Restore use every repository that can be read, and
	// Create, Expire and Verify use the first.
	Select(repo int) Tool
	// Prepare initializes the group's storage in each repository where it is missing. Callers must never call Prepare
	// in reaction to an error, because an unmounted file system looks like an uninitialized repository.
	Prepare(ctx context.Context) error
	// Push archives one file of pg_wal under its name. Pushing the same content again succeeds. Pushing different
	// content under the same name returns ErrDiffers.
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
	// Verify reads the whole repository, and returns a sentence for each damaged item. It need not detect missing WAL.
	// An error means that something could not be checked. The problems that were found are returned with it.
	Verify(ctx context.Context) (problems []string, err error)
	// Tablespaces returns the original directory of each tablespace of a backup by OID. The map is never nil.
	Tablespaces(ctx context.Context, label string) (map[string]string, error)
	// Restore extracts a backup, including its backup_label. It writes no recovery settings and no signal file.
	Restore(ctx context.Context, label string, dirs RestoreDirs) error
}

// Runner runs a program as PostgreSQL's OS account until it exits or ctx ends, and returns its standard output.
// PostgreSQL's programs come first in PATH. onLine is called with each line of standard error. An error wraps
// *exec.ExitError, or exec.ErrNotFound or fs.ErrNotExist if the program is not installed. The output is
// also returned with an *exec.ExitError.
type Runner interface {
	RunProgram(ctx context.Context, argv, env []string, onLine func(line string)) ([]byte, error)
}

// New returns the backup tool that kind names: "pgbackrest", or the absolute path of an operator's own program.
func New(kind string, s Server, run Runner) (Tool, error) {
	switch {
	case kind == fsm.PgBackRest:
		return checkedTool{pgBackRest{Server: s, run: run}, new(sync.Map)}, nil
	case filepath.IsAbs(kind):
		return checkedTool{script{s, run, kind}, new(sync.Map)}, nil
	}
	return nil, fmt.Errorf("invalid backup tool %q: expected pgbackrest or the absolute path of a backup script, "+
		"such as /etc/matriarch/backup.sh",
		kind)
}

// checkedTool wraps every backup tool to validate its output and to serialize pushes of the same file. pgBackRest would
// write two concurrent pushes to the same path, and leave a partial file if one of them were killed.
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
			return wrapError("archive "+name, ctx.Err())
		}
	}
	defer close(done)
	defer s.pushing.Delete(name)
	return s.Tool.Push(ctx, name, path)
}

// List returns the backups that the tool lists, after validating them. It rounds each backup's end time up to the next
// second, because backup tools truncate that time to whole seconds. Recovery cannot stop before a backup's real end.
// Without the rounding, a restore could choose a backup that ended just after the recovery target.
func (s checkedTool) List(ctx context.Context) ([]Backup, error) {
	backups, err := s.Tool.List(ctx)
	if err := checkBackups(backups); err != nil {
		return nil, wrapError("list the backups", err)
	}
	for i, b := range backups {
		backups[i].Ended = b.Ended.Truncate(time.Second).Add(time.Second)
	}
	return backups, err
}

// RequireAllRepos returns a tool that fails to read while one repository is unreadable. A caller needs it to find the
// end of the archive, because that repository may have the last segments.
func RequireAllRepos(t Tool) Tool {
	switch t := t.(type) {
	case checkedTool:
		t.Tool = RequireAllRepos(t.Tool)
		return t
	case pgBackRest:
		t.needsAllRepos = true
		return t
	}
	return t // A script has only one repository.
}

// ExplainMissingSegment is for a restore that has failed because no readable repository has a WAL segment. It returns
// an error that names an unreadable repository, or nil if there is none and the segment is really missing.
func ExplainMissingSegment(ctx context.Context, r Reader, segment string) error {
	repos, err := r.Repositories(ctx)
	for _, repo := range repos {
		if repo.Err != nil && len(repos) > 1 {
			return message.Errorf("could not fetch WAL segment %s: repo%d cannot be read, and no other repository "+
				"has the segment: %w;\nHINT: repair that repository, or choose an earlier target",
				segment, repo.ID, repo.Err)
		}
	}
	return wrapError("fetch WAL segment "+segment, err)
}

// Reader is the read-only subset of Tool: its methods change nothing in the repository.
type Reader interface {
	Repositories(ctx context.Context) ([]Repository, error)
	Get(ctx context.Context, name, path string) error
	List(ctx context.Context) ([]Backup, error)
	Segments(ctx context.Context) ([]string, error)
	Tablespaces(ctx context.Context, label string) (map[string]string, error)
	Restore(ctx context.Context, label string, dirs RestoreDirs) error
}

// NewReader returns read-only access to the backups of a group in another cluster. The result systemID is the group's
// PostgreSQL system identifier if the tool is pgBackRest, and 0 otherwise. pgBackRest reads that identifier from
// pg_control to locate the archive. Before calling Get, the caller must therefore put a pg_control file with that
// identifier into s.DataDir. NewReader refuses pgBackRest's backups of another major version than the given one.
//
// Unless the caller knows where the archive ends, every repository must be readable. The archive could otherwise seem
// to end too early.
func NewReader(
	ctx context.Context, kind string, s Server, major int, knowsArchiveEnd bool, run Runner,
) (r Reader, systemID uint64, err error) {
	if kind != fsm.PgBackRest {
		r, err = New(kind, s, run)
		return r, 0, err
	}
	tool := pgBackRest{Server: s, run: run, isReader: true, needsAllRepos: !knowsArchiveEnd}
	i, err := tool.readStanzaInfo(ctx)
	if err != nil {
		return nil, 0, err
	}
	var version string
	for _, db := range i.DB {
		if db.Repo == i.readableRepos()[0] {
			systemID, version = db.SystemID, db.Version
		}
	}
	if version != strconv.Itoa(major) {
		return nil, 0, message.Errorf("the backups are of PostgreSQL %s, but the programs have version %d:"+
			"\nHINT: install PostgreSQL %[1]s, and set postgresql.bin_dir to its programs", version, major)
	}
	return checkedTool{Tool: tool}, systemID, nil
}
