package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// script is the Tool that runs an operator's own backup program. The program gets one of these commands as arguments:
//
//	prepare              make the repository ready
//	push NAME PATH       store the file at PATH as NAME
//	get NAME PATH        write the file NAME to PATH
//	create full|incremental
//	                     make a backup of the running server, and wait for its WAL
//	expire LABEL         remove a backup, those that depend on it, and the WAL that no remaining backup needs
//	list                 print the backups, one JSON object per line (see listedBackup)
//	segments             print the names of all WAL segments in the repository, one per line
//	verify               read the repository, and print one line for each problem
//	tablespaces LABEL    print OID=DIRECTORY for each tablespace of a backup, one per line
//	restore LABEL DIR    write a backup to the directory DIR, which is missing or empty
//
// The program exits with 0 on success, with one of the exit codes below for the case that the code describes, and with
// any other code after a failure. The end of its standard error is then logged. During create, standard error
// may report the progress as pg_basebackup does. MATRIARCH_* environment variables describe the server.
type script struct {
	Server
	run  Runner
	path string
}

// These are the exit codes with which a backup script reports specific outcomes. A shell, or its last command, is
// unlikely to return them by accident.
const (
	exitMissing = 44 // get: the repository does not have the file
	exitDiffers = 45 // push: the repository has a different file of that name

	exitChecksums = 46 // create: pages of the server have wrong checksums
)

func (s script) Select(int) Tool { return s }

func (s script) Repositories(ctx context.Context) ([]Repository, error) {
	_, err := s.List(ctx)
	return []Repository{{Err: err}}, nil
}

func (s script) Expire(ctx context.Context, labels []string, _ string) error {
	for _, label := range labels {
		if _, _, err := s.call(ctx, nil, nil, "expire", label); err != nil {
			return wrapError("expire backup "+label, err)
		}
	}
	return nil
}

func (s script) Prepare(ctx context.Context) error {
	_, _, err := s.call(ctx, nil, nil, "prepare")
	return wrapError("prepare the repository", err)
}

func (s script) Push(ctx context.Context, name, path string) error {
	_, code, err := s.call(ctx, nil, nil, "push", name, path)
	if code == exitDiffers {
		err = fmt.Errorf("%w: %w", ErrDiffers, err)
	}
	return wrapError("archive "+name, err)
}

func (s script) Get(ctx context.Context, name, path string) error {
	_, code, err := s.call(ctx, nil, nil, "get", name, path)
	if code == exitMissing {
		err = ErrMissing
	}
	if err == nil { // Check the file, because a shell script that ignores an error exits with 0.
		_, _, err = runProgram(ctx, s.run, []string{"test", "-s", path}, nil, nil)
	}
	return wrapError("fetch "+name, err)
}

func (s script) Create(ctx context.Context, full bool, progress func(line string)) error {
	kind := "incremental"
	if full {
		kind = "full"
	}
	_, code, err := s.call(ctx, nil, progress, "create", kind)
	if code == exitChecksums {
		err = fmt.Errorf("%w: %w", ErrChecksums, err)
	}
	return wrapError("create a backup", err)
}

// listedBackup is one line of JSON in the output of a backup script's list command. Times are in RFC 3339 format, and
// LSNs are in PostgreSQL's format.
type listedBackup struct {
	Label    string       `json:"label"` // the argument for the restore command
	Full     bool         `json:"full"`  // the backup depends on no other backup
	Began    time.Time    `json:"began"`
	Ended    time.Time    `json:"ended"`
	Start    string       `json:"start"` // Start to Stop is the WAL that makes the backup consistent
	Stop     string       `json:"stop"`
	Timeline fsm.Timeline `json:"timeline"`
	Size     int64        `json:"size"`   // bytes of the data
	Stored   int64        `json:"stored"` // bytes that the backup takes in the repository
	Failed   string       `json:"failed"` // why the backup is unusable; optional
}

func (s script) List(ctx context.Context) ([]Backup, error) {
	out, _, err := s.call(ctx, nil, nil, "list")
	if err != nil {
		return nil, wrapError("list the backups", err)
	}
	var all []Backup
	for i, line := range splitLines(out) {
		var l listedBackup
		err := json.Unmarshal([]byte(line), &l)
		start, err1 := fsm.ParseLSN(l.Start)
		stop, err2 := fsm.ParseLSN(l.Stop)
		if err := cmp.Or(err, err1, err2); err != nil || l.Label == "" || start == 0 || stop < start {
			return nil, fmt.Errorf("could not list the backups: invalid output of '%s list' in line %d: expected "+
				"JSON with a label, a start LSN and a stop LSN", s.path, i+1)
		}
		all = append(all, Backup{
			Label: l.Label, Full: l.Full, Began: l.Began, Ended: l.Ended, Start: start, Stop: stop,
			Timeline: l.Timeline, Size: l.Size, StoredSize: l.Stored, Failed: l.Failed,
		})
	}
	slices.SortStableFunc(all, func(a, b Backup) int { return a.Ended.Compare(b.Ended) })
	return all, nil
}

func (s script) Verify(ctx context.Context) ([]string, error) {
	damaged, _, err := s.call(ctx, nil, nil, "verify")
	return splitLines(damaged), wrapError("verify the repository", err)
}

func (s script) Segments(ctx context.Context) ([]string, error) {
	names, _, err := s.call(ctx, nil, nil, "segments")
	if err != nil {
		return nil, wrapError("list the archived WAL", err)
	}
	return splitLines(names), nil
}

func splitLines(out []byte) (all []string) {
	for line := range strings.Lines(string(out)) {
		line = strings.TrimSpace(line)
		if line != "" {
			all = append(all, line)
		}
	}
	return all
}

// Restore runs the script's restore command. It passes the directory for pg_wal in MATRIARCH_WAL_DIR, and lines of
// OID=DIRECTORY in MATRIARCH_TABLESPACES.
func (s script) Restore(ctx context.Context, label string, dirs RestoreDirs) error {
	var spaces []string
	for _, oid := range slices.Sorted(maps.Keys(dirs.Tablespaces)) {
		spaces = append(spaces, oid+"="+dirs.Tablespaces[oid])
	}
	env := []string{"MATRIARCH_WAL_DIR=" + dirs.WAL, "MATRIARCH_TABLESPACES=" + strings.Join(spaces, "\n")}
	_, _, err := s.call(ctx, env, nil, "restore", label, dirs.Dir)
	if err == nil {
		err = finishRestore(ctx, s.run, dirs.Dir)
	}
	return wrapError("restore "+label, err)
}

// env returns the environment variables that describe the PostgreSQL server to the script.
func (s script) env() []string {
	return []string{
		"MATRIARCH_NAME=" + s.Name, "MATRIARCH_DATA_DIR=" + s.DataDir, "MATRIARCH_SOCKET_DIR=" + s.SocketDir,
		"MATRIARCH_PORT=" + strconv.Itoa(s.Port),
		"MATRIARCH_USER=" + s.User, s.sessionOptions(),
	}
}

// call runs the script once with args, and returns its standard output and its exit code. The code is 0 if the script
// could not be started.
func (s script) call(
	ctx context.Context, env []string, progress func(string), args ...string,
) (out []byte, code int, err error) {
	out, code, err = runProgram(ctx, s.run, append([]string{s.path}, args...), append(s.env(), env...), progress)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		err = message.Errorf("%w:"+
			"\nHINT: install the backup script and its interpreter on every host, executable by PostgreSQL's OS user",
			err)
	}
	return out, code, err
}

func (s script) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	doing := "list the tablespaces of backup " + label
	out, _, err := s.call(ctx, nil, nil, "tablespaces", label)
	if err != nil {
		return nil, wrapError(doing, err)
	}
	spaces := map[string]string{}
	for _, line := range splitLines(out) {
		oid, dir, _ := strings.Cut(line, "=")
		spaces[oid] = dir
	}
	return spaces, nil
}
