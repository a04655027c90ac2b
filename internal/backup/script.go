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
)

// script runs a program of the operator's, with a verb and its arguments:
//
//	prepare              make the repository ready
//	push NAME PATH       store the file at PATH as NAME
//	get NAME PATH        write the file NAME to PATH
//	create full|incremental
//	                     make a backup of the running server, and wait for its WAL
//	expire LABEL         remove a backup, those that depend on it, and the WAL that no remaining backup needs
//	list                 print the backups, see listed
//	segments             print the names of all WAL segments in the repository, a line each
//	verify               read the repository, and print what is damaged, a sentence a line
//	tablespaces LABEL    print OID=DIRECTORY for each tablespace of a backup, a line each
//	restore LABEL DIR    write a backup to the folder DIR, which is missing or empty
//
// It ends with 0 when that is done, with exitMissing and exitDiffers, and with any other code for a fault. What it says
// on stderr is the error's text, and for create its progress. The server is in its environment, see env.
type script struct {
	Server
	run  Runner
	path string
}

// These exit codes are unlikely to come from a shell, or from its last command, by accident.
const (
	exitMissing = 44 // get: the repository does not have the file
	exitDiffers = 45 // push: it has another file of that name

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
			return wrap("expire backup "+label, err)
		}
	}
	return nil
}

func (s script) Prepare(ctx context.Context) error {
	_, _, err := s.call(ctx, nil, nil, "prepare")
	return wrap("prepare the repository", err)
}

func (s script) Push(ctx context.Context, name, path string) error {
	_, code, err := s.call(ctx, nil, nil, "push", name, path)
	if code == exitDiffers {
		err = fmt.Errorf("%w: %w", ErrDiffers, err)
	}
	return wrap("archive "+name, err)
}

func (s script) Get(ctx context.Context, name, path string) error {
	_, code, err := s.call(ctx, nil, nil, "get", name, path)
	if code == exitMissing {
		err = ErrMissing
	}
	if err == nil { // a shell script that overlooks a fault ends with 0
		_, _, err = call(ctx, s.run, []string{"test", "-s", path}, nil, nil)
	}
	return wrap("fetch "+name, err)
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
	return wrap("make a backup", err)
}

// listed is a line of list, in JSON. Times are as in RFC 3339, positions as PostgreSQL prints them.
type listed struct {
	Label    string       `json:"label"` // as restore takes it
	Full     bool         `json:"full"`  // it needs no other backup
	Began    time.Time    `json:"began"`
	Ended    time.Time    `json:"ended"`
	Start    string       `json:"start"` // first and last WAL that is needed to open it
	Stop     string       `json:"stop"`
	Timeline fsm.Timeline `json:"timeline"`
	Size     int64        `json:"size"`   // bytes of the data
	Stored   int64        `json:"stored"` // bytes that it takes in the repository
	Failed   string       `json:"failed"` // what is wrong with it; may be left out
}

func (s script) List(ctx context.Context) ([]Backup, error) {
	out, _, err := s.call(ctx, nil, nil, "list")
	if err != nil {
		return nil, wrap("list the backups", err)
	}
	var all []Backup
	for _, line := range lines(out) {
		var l listed
		err := json.Unmarshal([]byte(line), &l)
		start, err1 := fsm.ParseLSN(l.Start)
		stop, err2 := fsm.ParseLSN(l.Stop)
		if err := cmp.Or(err, err1, err2); err != nil || l.Label == "" || start == 0 || stop < start {
			return nil, fmt.Errorf("list the backups: read what %s says: %w: %.300s", s.path,
				cmp.Or(err, errors.New("want a label, and start and stop in the WAL")), line)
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
	return lines(damaged), wrap("verify the repository", err)
}

func (s script) Segments(ctx context.Context) ([]string, error) {
	names, _, err := s.call(ctx, nil, nil, "segments")
	return lines(names), wrap("list the archived WAL", err)
}

func lines(out []byte) (all []string) {
	for line := range strings.Lines(string(out)) {
		if line = strings.TrimSpace(line); line != "" {
			all = append(all, line)
		}
	}
	return all
}

// Restore passes the directory for pg_wal in MATRIARCH_WAL_DIR, and lines of OID=DIRECTORY in MATRIARCH_TABLESPACES.
func (s script) Restore(ctx context.Context, label string, to Place) error {
	var spaces []string
	for _, oid := range slices.Sorted(maps.Keys(to.Spaces)) {
		spaces = append(spaces, oid+"="+to.Spaces[oid])
	}
	env := []string{"MATRIARCH_WAL_DIR=" + to.WAL, "MATRIARCH_TABLESPACES=" + strings.Join(spaces, "\n")}
	_, _, err := s.call(ctx, env, nil, "restore", label, to.Dir)
	if err == nil {
		err = finishRestore(ctx, s.run, to.Dir)
	}
	return wrap("restore "+label, err)
}

// env names the server. PostgreSQL's own programs come first in PATH.
func (s script) env() []string {
	return []string{
		"MATRIARCH_NAME=" + s.Name, "MATRIARCH_DATA_DIR=" + s.DataDir, "MATRIARCH_SOCKET_DIR=" + s.SocketDir,
		"MATRIARCH_PORT=" + strconv.Itoa(s.Port),
		"MATRIARCH_USER=" + s.User,
	}
}

// call runs the script once. code is its exit code, 0 if it has none.
func (s script) call(ctx context.Context, env []string, progress func(string), args ...string) (out []byte, code int, err error) {
	out, code, err = call(ctx, s.run, append([]string{s.path}, args...), append(s.env(), env...), progress)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: put the program on every host of the group, for PostgreSQL's account to run, with the interpreter that its first line names",
			err)
	}
	return out, code, err
}

func (s script) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	doing := "list the tablespaces of backup " + label
	out, _, err := s.call(ctx, nil, nil, "tablespaces", label)
	if err != nil {
		return nil, wrap(doing, err)
	}
	spaces := map[string]string{}
	for _, line := range lines(out) {
		oid, dir, _ := strings.Cut(line, "=")
		spaces[oid] = dir
	}
	return spaces, nil
}
