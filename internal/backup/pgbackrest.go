package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// pgBackRest runs the program pgbackrest. The operator's configuration file says where the repository is. The options
// that describe the server, or that Tool's guarantees depend on, are on the command line, which overrides that file.
type pgBackRest struct {
	Server
	run  Runner
	repo int // repo is the selected repository, or 0.
}

func (p pgBackRest) Select(repo int) Tool { return p.withRepo(repo) }

// withRepo returns a copy of the tool that uses only one repository.
func (p pgBackRest) withRepo(repo int) pgBackRest {
	p.repo = repo
	return p
}

// Exit codes of pgBackRest, see its src/build/error.yaml.
const (
	codeMissing = 1 // of archive-get and repo-get
	codeForeign = 28
	codeDiffers = 45

	codeNotEmpty    = 40 // stanza-create: both info files are lost, but other files exist
	codeFileMissing = 55 // stanza-create: one of the info files is lost
)

// hints has advice for the exit codes for which pgBackRest gives none.
var hints = map[int]string{
	37: "take the servers (pg1-path, pg2-path ...) out of pgBackRest's configuration: Matriarch names the server itself",
	56: "take the servers (pg2-host ...) out of pgBackRest's configuration: Matriarch names the server itself",
	62: "pgbackrest start lets it work again",
	72: "backups to a repository host (repo1-host) need pgBackRest 2.55 or later: upgrade it on all hosts, or use a shared directory or an object store",
}

func (p pgBackRest) Prepare(ctx context.Context) error {
	p.repo = 0
	_, code, err := p.call(ctx, nil, p.withServerOptions("--no-online", "stanza-create")...)
	if code == codeNotEmpty || code == codeFileMissing {
		err = fmt.Errorf("%w; put archive.info and backup.info back, or begin again under a new name: "+
			"matriarch config set backup=pgbackrest backup_name=NAME-%%g", err)
	}
	if code == codeForeign {
		err = fmt.Errorf("%w; after pg_upgrade run pgbackrest --stanza=%s --pg1-path=%s --no-online stanza-upgrade once; else this name is another server's: choose another one",
			err, p.Name, p.DataDir)
	}
	return wrap("prepare the repository", err)
}

func (p pgBackRest) Push(ctx context.Context, name, path string) error {
	p.repo = 0
	if filepath.Base(path) != name {
		return fmt.Errorf("archive %s: pgBackRest stores a file under the name that it has: %s", name, path)
	}
	if !segment.MatchString(name) { // pgBackRest would overwrite other files.
		if there, err := p.isStoredEverywhere(ctx, name, path); there || err != nil {
			return wrap("archive "+name, err)
		}
	}
	// In asynchronous mode pgBackRest would push other files too, and with a queue limit it would drop WAL.
	_, code, err := p.call(ctx, nil,
		p.withServerOptions("--no-archive-async", "--reset-archive-push-queue-max", "archive-push", path)...)
	if code == codeDiffers {
		err = fmt.Errorf("%w: %w", ErrDiffers, err)
	}
	return wrap("archive "+name, err)
}

// segment matches the names of the files whose content pgBackRest compares itself.
var segment = regexp.MustCompile(`^[0-9A-F]{24}(\.partial)?$`)

// isStoredEverywhere reports whether every repository has a file with the content of the one at path. The error is
// ErrDiffers if any repository has the file with other content.
func (p pgBackRest) isStoredEverywhere(ctx context.Context, name, path string) (everywhere bool, err error) {
	i, err := p.info(ctx)
	if err != nil {
		return false, err
	}
	local, err := read(ctx, p.run, path)
	if err != nil {
		return false, err
	}
	everywhere = len(i.readable()) == len(i.Repo)
	for _, repo := range i.readable() {
		stored, code, err := p.withRepo(repo).call(ctx, nil, "--ignore-missing", "repo-get", i.archive(repo)+"/"+name)
		switch {
		case code == codeMissing:
			everywhere = false
		case err != nil:
			return false, err
		case !bytes.Equal(local, stored):
			return false, ErrDiffers
		}
	}
	return everywhere, nil
}

func (p pgBackRest) Get(ctx context.Context, name, path string) error {
	_, code, err := p.call(ctx, nil, p.withServerOptions("--no-archive-async", "archive-get", name, path)...)
	if code == codeMissing {
		err = ErrMissing
	}
	return wrap("fetch "+name, err)
}

func (p pgBackRest) Create(ctx context.Context, full bool, progress func(line string)) error {
	args := []string{
		"--type=incr", "--start-fast", "--archive-check", "--no-backup-standby", "--reset-pg1-database",
		"--no-archive-mode-check", // servers run with archive_mode=always, and yet only the primary pushes
		"--pg1-socket-path=" + p.SocketDir, "--pg1-port=" + strconv.Itoa(p.Port), "--pg1-user=" + p.User,
		"--no-expire-auto",
	}
	if full {
		args[0] = "--type=full"
	}
	_, _, err := p.call(ctx, progress, p.withServerOptions(append(args, "backup")...)...)
	return wrap("make a backup", err)
}

func (p pgBackRest) List(ctx context.Context) ([]Backup, error) {
	i, err := p.info(ctx)
	if err != nil {
		return nil, wrap("list the backups", err)
	}
	all, err := i.backups()
	for n, b := range all {
		if b.Failed == "" {
			continue
		}
		if files := p.filesWithBadPages(ctx, b); files != "" {
			all[n].Failed = "pages have wrong checksums in " + files
		}
	}
	return all, err
}

func (p pgBackRest) Restore(ctx context.Context, label string, to Place) error {
	args := []string{
		"--set=" + label, "--pg1-path=" + to.Dir, "--reset-pg1-host", "--no-delta", "--no-link-all",
		"--archive-mode=preserve",
		// Otherwise newer versions insist on the newest timeline, which may be another server's.
		"--type=default", "--target-timeline=current", "--reset-recovery-option",
		"--reset-db-include", "--reset-db-exclude", "--reset-tablespace-map-all",
	}
	for oid, dir := range to.Spaces {
		args = append(args, "--tablespace-map="+oid+"="+dir)
	}
	if len(to.Spaces) == 0 {
		args = append(args, "--reset-tablespace-map")
	}
	if to.WAL == "" {
		args = append(args, "--reset-link-map")
	} else {
		args = append(args, "--link-map=pg_wal="+to.WAL)
	}
	if _, _, err := p.call(ctx, nil, append(args, "restore")...); err != nil {
		return wrap("restore "+label, err)
	}
	const added = `/^(# Recovery settings generated|restore_command =|recovery_target_timeline =)/d`
	if _, _, err := call(ctx, p.run, []string{"sed", "-i", "-E", added, filepath.Join(to.Dir, "postgresql.auto.conf")}, nil, nil); err != nil {
		return wrap("restore "+label, err)
	}
	// pgBackRest writes recovery.signal for every type but "preserve", which leaves postgresql.auto.conf out.
	return wrap("restore "+label, finishRestore(ctx, p.run, to.Dir))
}

// withServerOptions prepends the options that name the server.
func (p pgBackRest) withServerOptions(args ...string) []string {
	return append([]string{"--pg1-path=" + p.DataDir, "--reset-pg1-host"}, args...)
}

// call runs pgBackRest once. code is its exit code, 0 if it has none.
func (p pgBackRest) call(ctx context.Context, progress func(string), args ...string) (out []byte, code int, err error) {
	if p.repo != 0 {
		args = append([]string{"--repo=" + strconv.Itoa(p.repo)}, args...)
	}
	level := "error"
	if progress != nil {
		level, progress = "detail", asBaseBackup(progress)
	}
	out, code, err = call(ctx, p.run,
		append([]string{"pgbackrest", "--stanza=" + p.Name, "--log-level-console=off", "--log-level-stderr=" + level}, args...),
		nil, progress)
	if errors.Is(err, exec.ErrNotFound) {
		return nil, 0, fmt.Errorf("%w: install the package pgbackrest on this host (Debian, Ubuntu: apt-get install pgbackrest; RHEL, Fedora: dnf install pgbackrest)",
			err)
	}
	if a := hints[code]; a != "" {
		err = fmt.Errorf("%w; %s", err, a)
	}
	return out, code, err
}

// fileDone matches a file's size, and how much of the backup is done with it.
var fileDone = regexp.MustCompile(`([\d.]+)([KMGT]?)B, ([\d.]+)%\)`)

// asBaseBackup turns pgBackRest's lines about single files into pg_basebackup's progress lines. pgBackRest does not
// report the total, so it is estimated from sizes and percentages. Both are rounded, so an estimate is kept while it is
// within 2%.
func asBaseBackup(progress func(string)) func(string) {
	var sum, total float64 // kB
	return func(line string) {
		if !strings.HasPrefix(line, "DETAIL: ") {
			line, _, _ = strings.Cut(strings.TrimPrefix(line, "INFO: "), ": --") // its first line repeats all options
			progress(line)
			return
		}
		m := fileDone.FindStringSubmatch(line)
		if m == nil {
			return
		}
		size, _ := strconv.ParseFloat(m[1], 64) // what is no number counts as 0
		percent, _ := strconv.ParseFloat(m[3], 64)
		sum += size * map[string]float64{"": 1.0 / 1024, "K": 1, "M": 1 << 10, "G": 1 << 20, "T": 1 << 30}[m[2]]
		if estimate := 100 * sum / percent; percent >= 0.5 && math.Abs(estimate-total) > 0.02*estimate {
			total = estimate
		}
		progress(fmt.Sprintf("%.0f/%.0f kB (%.0f%%)", cmp.Or(total*percent/100, sum), total, percent))
	}
}

// keepAll is the largest value of pgBackRest's retention options.
const keepAll = 9999999

// Expire removes the backups one by one. It overrides every retention option of pgBackRest's configuration, because
// pgBackRest would count backups that cannot be restored.
func (p pgBackRest) Expire(ctx context.Context, labels []string, oldestKept string) error {
	i, err := p.info(ctx)
	if err != nil {
		return wrap("expire backups", err)
	}
	if p.repo == 0 {
		p.repo = i.Repo[0].Key
	}
	var full, expired []string
	for _, b := range i.Backup {
		if b.Database.Repo != p.repo {
			continue
		}
		if b.Type == "full" {
			full = append(full, b.Label)
		}
		if slices.Contains(labels, b.Label) || b.Type == "full" && b.Label < oldestKept { // Labels sort by time.
			expired = append(expired, b.Label)
		}
	}
	option := fmt.Sprintf("repo%d-retention-", p.repo)
	for _, label := range expired {
		full = slices.DeleteFunc(full, func(l string) bool { return l == label })
		_, _, err := p.call(ctx, nil, "--set="+label, "--reset-"+option+"diff",
			"--"+option+"full-type=count", fmt.Sprintf("--%sfull=%d", option, keepAll),
			"--"+option+"archive-type=full", fmt.Sprintf("--%sarchive=%d", option, len(full)), // WAL of all that remain
			"expire")
		if err != nil {
			return wrap("expire backup "+label, err)
		}
	}
	return nil
}

var (
	badFile   = regexp.MustCompile(`^((?:file missing|invalid) .+)`)
	badBackup = regexp.MustCompile(`backup: (\S+), status: ([^,]+),`)
	noInfo    = regexp.MustCompile(`No usable .+`)
	// segmentFile matches a completely written WAL segment in the repository.
	segmentFile = regexp.MustCompile(`(?m)/([0-9A-F]{24})-[0-9a-f]{40}(?:\.\w+)?$`)
)

var walFile = regexp.MustCompile(`\b([0-9A-F]{24})(\.partial|\.[0-9A-F]{8}\.backup)?\b`)

// SegmentsIn returns the WAL segments that a message names, in order.
func SegmentsIn(text string) (names []string) {
	for _, m := range walFile.FindAllStringSubmatch(text, -1) {
		if m[2] == "" {
			names = append(names, m[1])
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// maxNamedFiles is how many damaged files Verify names.
const maxNamedFiles = 20

// Verify parses the report, because pgBackRest exits with 0 whatever it finds.
func (p pgBackRest) Verify(ctx context.Context) ([]string, error) {
	const doing = "verify the repository"
	var files []string
	report, _, err := p.call(ctx, func(line string) {
		if m := badFile.FindStringSubmatch(line); m != nil {
			files = append(files, m[1])
		}
	}, "--output=text", "--job-retry=1", "verify") // by default a damaged file is read again after 15 s
	if err != nil {
		return nil, wrap(doing, err)
	}
	problems := noInfo.FindAllString(string(report), -1)
	for _, m := range badBackup.FindAllStringSubmatch(string(report), -1) {
		if m[2] != "valid" && m[2] != "in-progress" {
			problems = append(problems, "backup "+m[1]+" is "+m[2])
		}
	}
	if len(files) > maxNamedFiles { // the newest segments decide what is recoverable
		slices.SortStableFunc(files,
			func(a, b string) int { return strings.Compare(walFile.FindString(b), walFile.FindString(a)) })
		files = append(files[:maxNamedFiles],
			fmt.Sprintf("%d more files are damaged or missing", len(files)-maxNamedFiles))
	}
	if problems = append(problems, files...); len(problems) == 0 && strings.Contains(string(report), "status: error") {
		problems = append(problems, strings.Join(strings.Fields(string(report)), " "))
	}
	return problems, nil
}

func (p pgBackRest) Segments(ctx context.Context) (names []string, err error) {
	const doing = "list the archived WAL"
	i, err := p.info(ctx)
	if err != nil {
		return nil, wrap(doing, err)
	}
	for _, repo := range i.readable() {
		list, _, err := p.withRepo(repo).call(ctx, nil, "--recurse", "repo-ls", i.archive(repo))
		if err != nil {
			return nil, wrap(doing, err)
		}
		for _, m := range segmentFile.FindAllSubmatch(list, -1) {
			names = append(names, string(m[1]))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

func (p pgBackRest) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	doing := "list the tablespaces of backup " + label
	out, _, err := p.call(ctx, nil, "--output=json", "--set="+label, "info")
	if err != nil {
		return nil, wrap(doing, err)
	}
	var all []struct {
		Backup []struct {
			Tablespace []struct {
				OID         json.Number
				Destination string
			}
		}
	}
	if err := json.Unmarshal(out, &all); err != nil {
		return nil, wrap(doing, err)
	}
	if len(all) != 1 || len(all[0].Backup) != 1 {
		return nil, fmt.Errorf("%s: the repository does not have it, or cannot be read: 'matriarch backup verify' shows which",
			doing)
	}
	spaces := map[string]string{}
	for _, t := range all[0].Backup[0].Tablespace {
		spaces[t.OID.String()] = t.Destination
	}
	return spaces, nil
}
