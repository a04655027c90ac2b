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

	"matriarch/internal/util/message"
)

// pgBackRest implements Tool by running the program pgbackrest. The repositories are defined in the operator's
// pgBackRest configuration file. Matriarch overrides that file on the command line for two kinds of options: those that
// describe the local server, and those that Matriarch needs for correct backups.
type pgBackRest struct {
	Server
	run  Runner
	repo int // repo is the selected repository, or 0.
	// isReader means that the tool does not act for this host's own server.
	isReader bool
	// needsAllRepos makes every call fail while one repository cannot be read.
	needsAllRepos bool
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

	codeNoConnection = 56 // pgBackRest could not connect to any server

	codeNotEmpty    = 40 // stanza-create: both info files are lost, but other files exist
	codeFileMissing = 55 // stanza-create: one of the info files is lost
)

// exitCodeHints maps pgBackRest's exit codes to advice for the operator, where pgBackRest's own message gives none.
var exitCodeHints = map[int]string{
	37: "remove the server options (pg1-path, pg2-path, ...) from the pgBackRest configuration: " +
		"Matriarch passes them on the command line",
	codeNoConnection: "remove any server options (pg2-host, ...) from the pgBackRest configuration: " +
		"Matriarch passes them on the command line",
	62: "run 'pgbackrest start' to enable pgBackRest again",
	72: "backups to a repository host (repo1-host) need pgBackRest 2.55 or later: " +
		"upgrade it on all hosts, or use a shared directory or an object store",
}

func (p pgBackRest) Prepare(ctx context.Context) error {
	p.repo = 0
	_, code, err := p.call(ctx, nil, p.withServerOptions("--no-online", "stanza-create")...)
	if code == codeNotEmpty || code == codeFileMissing {
		err = message.Errorf("%w;"+
			"\nHINT: restore the files archive.info and backup.info, or create a new stanza with 'matriarch config "+
			"set backup=pgbackrest backup_name=NAME-%%g'", err)
	}
	if code == codeForeign {
		err = message.Errorf("%w;"+
			"\nHINT: after pg_upgrade, run 'pgbackrest --stanza=%s --pg1-path=%s --no-online stanza-upgrade' once; "+
			"otherwise the stanza belongs to another server: choose another backup_name", err, p.Name, p.DataDir)
	}
	return wrapError("prepare the repository", err)
}

func (p pgBackRest) Push(ctx context.Context, name, path string) error {
	p.repo = 0
	if filepath.Base(path) != name {
		return fmt.Errorf("cannot archive %s from %s: pgBackRest requires the file to have the same name", name, path)
	}
	if !segmentPattern.MatchString(name) { // pgBackRest overwrites files other than segments, so compare them first.
		if isStored, err := p.isStoredEverywhere(ctx, name, path); isStored || err != nil {
			return wrapError("archive "+name, err)
		}
	}
	// In asynchronous mode pgBackRest would push other files too, and with a queue limit it would drop WAL.
	_, code, err := p.call(ctx, nil,
		p.withServerOptions("--no-archive-async", "--reset-archive-push-queue-max", "archive-push", path)...)
	if code == codeDiffers {
		err = fmt.Errorf("%w: %w", ErrDiffers, err)
	}
	return wrapError("archive "+name, err)
}

// segmentPattern matches the names of complete and partial WAL segments. For these files, pgBackRest's archive-push
// compares the content with the archived file itself.
var segmentPattern = regexp.MustCompile(`^[0-9A-F]{24}(\.partial)?$`)

// isStoredEverywhere reports whether every repository already has the named file, with the same content as the local
// file at path. It returns ErrDiffers if any repository has the file with different content.
func (p pgBackRest) isStoredEverywhere(ctx context.Context, name, path string) (everywhere bool, err error) {
	i, err := p.readStanzaInfo(ctx)
	if err != nil {
		return false, err
	}
	local, err := readFile(ctx, p.run, path)
	if err != nil {
		return false, err
	}
	everywhere = len(i.readableRepos()) == len(i.Repo)
	for _, repo := range i.readableRepos() {
		stored, code, err := p.withRepo(repo).call(ctx, nil,
			"--ignore-missing", "repo-get", i.archivePath(repo)+"/"+name)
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
		err = nil
		if p.needsAllRepos { // pgBackRest only warns about a repository that it cannot read, unless all fail.
			_, err = p.readStanzaInfo(ctx)
		}
		err = cmp.Or(err, ErrMissing)
	}
	return wrapError("fetch "+name, err)
}

func (p pgBackRest) Create(ctx context.Context, full bool, progress func(line string)) error {
	args := []string{
		"--type=incr", "--start-fast", "--archive-check", "--no-backup-standby", "--reset-pg1-database",
		"--no-archive-mode-check", // Servers run with archive_mode=always, but only the primary pushes WAL.
		"--pg1-socket-path=" + p.SocketDir, "--pg1-port=" + strconv.Itoa(p.Port), "--pg1-user=" + p.User,
		"--no-expire-auto",
	}
	if full {
		args[0] = "--type=full"
	}
	_, _, err := p.call(ctx, progress, p.withServerOptions(append(args, "backup")...)...)
	return wrapError("create a backup", err)
}

func (p pgBackRest) List(ctx context.Context) ([]Backup, error) {
	i, err := p.readStanzaInfo(ctx)
	if err != nil {
		return nil, wrapError("list the backups", err)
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

func (p pgBackRest) Restore(ctx context.Context, label string, dirs RestoreDirs) error {
	args := []string{
		"--set=" + label, "--pg1-path=" + dirs.Dir, "--reset-pg1-host", "--no-delta", "--no-link-all",
		"--archive-mode=preserve",
		// Otherwise newer versions insist on the newest timeline, which may be another server's.
		"--type=default", "--target-timeline=current", "--reset-recovery-option",
		"--reset-db-include", "--reset-db-exclude", "--reset-tablespace-map-all",
	}
	if p.isReader { // A reader must not take the lock that a restore of this host's own server needs.
		args = append(args, "--lock-path="+p.DataDir)
	}
	for oid, dir := range dirs.Tablespaces {
		args = append(args, "--tablespace-map="+oid+"="+dir)
	}
	if len(dirs.Tablespaces) == 0 {
		args = append(args, "--reset-tablespace-map")
	}
	if dirs.WAL == "" {
		args = append(args, "--reset-link-map")
	} else {
		args = append(args, "--link-map=pg_wal="+dirs.WAL)
	}
	if _, _, err := p.call(ctx, nil, append(args, "restore")...); err != nil {
		return wrapError("restore "+label, err)
	}
	const added = `/^(# Recovery settings generated|restore_command =|recovery_target_timeline =)/d`
	if _, _, err := runProgram(ctx, p.run, []string{
		"sed", "-i", "-E", added,
		filepath.Join(dirs.Dir, "postgresql.auto.conf"),
	}, nil, nil); err != nil {
		return wrapError("restore "+label, err)
	}
	// pgBackRest writes recovery.signal for every type but "preserve", which leaves postgresql.auto.conf out.
	return wrapError("restore "+label, finishRestore(ctx, p.run, dirs.Dir))
}

// withServerOptions prepends the pgBackRest options that select the local data directory to args.
func (p pgBackRest) withServerOptions(args ...string) []string {
	return append([]string{"--pg1-path=" + p.DataDir, "--reset-pg1-host"}, args...)
}

// call runs pgbackrest once with args, and returns its standard output and its exit code. The code is 0 if the program
// could not be started.
func (p pgBackRest) call(ctx context.Context, progress func(string), args ...string) (out []byte, code int, err error) {
	if p.repo != 0 {
		args = append([]string{"--repo=" + strconv.Itoa(p.repo)}, args...)
	}
	level := "error"
	if progress != nil {
		level, progress = "detail", convertProgressLines(progress)
	}
	env := []string{p.sessionOptions()}
	if p.Password != "" && slices.Contains(args, "backup") { // No other command logs in.
		env = append(env, "PGPASSWORD="+p.Password)
	}
	out, code, err = runProgram(ctx, p.run,
		append([]string{
			"pgbackrest", "--stanza=" + p.Name, "--log-level-console=off", "--log-level-stderr=" + level,
		}, args...),
		env, progress)
	if errors.Is(err, exec.ErrNotFound) {
		return nil, 0, message.Errorf("%w:"+
			"\nHINT: install the package pgbackrest on this host (Debian, Ubuntu: apt-get install pgbackrest; RHEL, "+
			"Fedora: dnf install pgbackrest)", err)
	}
	return out, code, withHint(err, code)
}

// withHint appends advice for the operator to an error of pgBackRest, if there is advice for the exit code.
func withHint(err error, exitCode int) error {
	hint := exitCodeHints[exitCode]
	if hint == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, hint)
}

// fileDonePattern matches the end of pgBackRest's log line for one copied file: the file's size, and the percentage of
// the backup that is complete.
var fileDonePattern = regexp.MustCompile(`([\d.]+)([KMGT]?)B, ([\d.]+)%\)`)

// convertProgressLines returns a callback that converts pgBackRest's per-file log lines into the format of
// pg_basebackup's progress lines, and passes them to progress. pgBackRest does not report the total size, so the
// callback estimates the total from the logged file sizes and percentages. Those numbers are rounded. To keep the total
// from jittering, the callback changes its estimate only if the estimate is off by more than 2%.
func convertProgressLines(progress func(string)) func(string) {
	var sum, total float64 // kB
	return func(line string) {
		if strings.HasPrefix(line, "INFO: backup command ") { // The first and the last line name no step.
			return
		}
		if !strings.HasPrefix(line, "DETAIL: ") {
			progress(strings.TrimPrefix(line, "INFO: "))
			return
		}
		m := fileDonePattern.FindStringSubmatch(line)
		if m == nil {
			return
		}
		size, _ := strconv.ParseFloat(m[1], 64) // An invalid number counts as 0.
		percent, _ := strconv.ParseFloat(m[3], 64)
		sum += size * map[string]float64{"": 1.0 / 1024, "K": 1, "M": 1 << 10, "G": 1 << 20, "T": 1 << 30}[m[2]]
		if estimate := 100 * sum / percent; percent >= 0.5 && math.Abs(estimate-total) > 0.02*estimate {
			total = estimate
		}
		progress(fmt.Sprintf("%.0f/%.0f kB (%.0f%%)", cmp.Or(total*percent/100, sum), total, percent))
	}
}

// keepAll is the largest value that pgBackRest's retention options accept. It effectively turns retention off.
const keepAll = 9999999

// Expire removes the given backups one by one. It overrides the retention options in pgBackRest's configuration file,
// so that pgBackRest does not remove other backups as well. pgBackRest does not know which backups are unusable, so it
// might retain those and remove the usable ones.
func (p pgBackRest) Expire(ctx context.Context, labels []string, oldestKept string) error {
	i, err := p.readStanzaInfo(ctx)
	if err != nil {
		return wrapError("expire backups", err)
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
			// Keep the WAL of all remaining full backups.
			"--"+option+"archive-type=full", fmt.Sprintf("--%sarchive=%d", option, len(full)),
			"expire")
		if err != nil {
			return wrapError("expire backup "+label, err)
		}
	}
	return nil
}

var (
	badFile   = regexp.MustCompile(`^((?:file missing|invalid) .+)`)
	badBackup = regexp.MustCompile(`backup: (\S+), status: ([^,]+), total files checked: (\d+)`)
	// readError matches a file that pgBackRest could not check, unless the error's code means invalid content.
	readError = regexp.MustCompile(`^invalid result .*?: \[(\d+)\]`)
	noInfo    = regexp.MustCompile(`No usable .+`)
	// segmentFile matches a completely written WAL segment in the repository.
	segmentFile = regexp.MustCompile(`(?m)/([0-9A-F]{24})-[0-9a-f]{40}(?:\.\w+)?$`)
)

var walFile = regexp.MustCompile(`\b([0-9A-F]{24})(\.partial|\.[0-9A-F]{8}\.backup)?\b`)

// SegmentsIn returns the WAL segment names that occur in text, sorted and without duplicates.
func SegmentsIn(text string) (names []string) {
	for _, m := range walFile.FindAllStringSubmatch(text, -1) {
		if m[2] == "" {
			names = append(names, m[1])
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// maxNamedFiles limits the damaged files that Verify lists by name.
const maxNamedFiles = 20

// Verify runs "pgbackrest verify" and returns a sentence for each problem. It parses the report, because pgBackRest
// exits with 0 even if it finds damage.
func (p pgBackRest) Verify(ctx context.Context) ([]string, error) {
	const doing = "verify the repository"
	const codeFormat, codeCipher = "29", "95"
	var files []string
	var unread error
	report, _, err := p.call(ctx, func(line string) {
		if m := readError.FindStringSubmatch(line); m != nil && m[1] != codeFormat && m[1] != codeCipher {
			unread = p.explainUnchecked("a file could not be read")
		} else if m := badFile.FindStringSubmatch(line); m != nil {
			files = append(files, m[1])
		}
	}, "--output=text", "--job-retry=1", "verify") // by default a damaged file is read again after 15 s
	slices.Sort(files)
	files = slices.Compact(files) // A bundle is named once for each file in it.
	unchecked := cmp.Or(err, unread)
	if line := noInfo.Find(report); line != nil { // pgBackRest has then checked nothing else.
		unchecked = p.explainUnchecked(string(line))
	}
	var problems []string
	for _, m := range badBackup.FindAllStringSubmatch(string(report), -1) {
		label, status, checkedFiles := m[1], m[2], m[3]
		hasBadFile := slices.ContainsFunc(files, func(line string) bool { return strings.Contains(line, label+"/") })
		switch {
		case status == "valid" || status == "in-progress":
			continue
		case status == "invalid" && checkedFiles == "0":
			if err := p.confirmManifestDamage(ctx, label); err != nil {
				unchecked = cmp.Or(unchecked, err)
				continue
			}
		case status == "invalid" && unread != nil && !hasBadFile: // An unreadable file also causes this status.
			continue
		}
		problems = append(problems, "backup "+label+" is "+status)
	}
	if len(files) > maxNamedFiles { // Keep the newest segments, which determine what can be restored.
		slices.SortStableFunc(files,
			func(a, b string) int { return strings.Compare(walFile.FindString(b), walFile.FindString(a)) })
		files = append(files[:maxNamedFiles],
			fmt.Sprintf("%d more files are damaged or missing", len(files)-maxNamedFiles))
	}
	problems = append(problems, files...)
	if len(problems) == 0 && unchecked == nil && strings.Contains(string(report), "status: error") {
		problems = append(problems, strings.Join(strings.Fields(string(report)), " "))
	}
	return problems, wrapError(doing, unchecked)
}

// explainUnchecked adds the command that shows the cause. Without its log level, that command may print nothing.
func (p pgBackRest) explainUnchecked(what string) error {
	return fmt.Errorf("%s (see 'pgbackrest --stanza=%s --log-level-console=detail verify')", what, p.Name)
}

// confirmManifestDamage returns nil if a backup's manifest can be read, but not loaded. It returns an error otherwise.
// "pgbackrest verify" calls a backup invalid after any failure to load the manifest, even after a brief outage.
func (p pgBackRest) confirmManifestDamage(ctx context.Context, label string) error {
	unread := p.explainUnchecked("the manifest of backup " + label + " could not be read")
	for _, file := range []string{"backup.manifest", "backup.manifest.copy"} {
		_, code, err := p.call(ctx, nil, "--raw", "--ignore-missing", "repo-get", "backup/"+p.Name+"/"+label+"/"+file)
		if err != nil && code != codeMissing {
			return unread
		}
	}
	// With --set, info loads the manifest.
	if i, err := p.runInfo(ctx, "--set="+label); err != nil || i.Repo[0].Status.Code != statusOther {
		return unread
	}
	return nil
}

func (p pgBackRest) Segments(ctx context.Context) (names []string, err error) {
	const doing = "list the archived WAL"
	i, err := p.readStanzaInfo(ctx)
	if err != nil {
		return nil, wrapError(doing, err)
	}
	for _, repo := range i.readableRepos() {
		list, _, err := p.withRepo(repo).call(ctx, nil, "--recurse", "repo-ls", i.archivePath(repo))
		if err == nil && string(list) == ".\n" {
			err = fmt.Errorf("the object store describes the directory %s as a file", i.archivePath(repo))
		}
		if err != nil {
			return nil, wrapError(doing, err)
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
		return nil, wrapError(doing, err)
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
		return nil, wrapError(doing, err)
	}
	if len(all) != 1 || len(all[0].Backup) != 1 {
		return nil, message.Errorf("could not %s: the backup is missing, or the repository cannot be read:"+
			"\nHINT: run 'matriarch backup verify'", doing)
	}
	spaces := map[string]string{}
	for _, t := range all[0].Backup[0].Tablespace {
		spaces[t.OID.String()] = t.Destination
	}
	return spaces, nil
}
