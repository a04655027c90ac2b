package pgmanager

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Every server that recovers a base backup gets its target and its settings from this file. See decision 88.

// recoveryPlan says where the recovery of an unpacked backup ends and which settings the recovery needs.
type recoveryPlan struct {
	pgconf.WALScan

	settings map[string]string
}

// walSource is the request by which the copy asks the agent for archived WAL.
type walSource string

const (
	walForRestore walSource = "past"
	walForClone   walSource = "clone"
)

// WALEndsEarlyError means that the archived WAL ends before the target of a recovery.
type WALEndsEarlyError struct {
	At   fsm.LSN   // the end of the last segment that could be read; 0 if there was none
	Last time.Time // the latest time that can be restored from this backup; zero if there is none

	// InvalidAfter is the end of the last valid record, if an invalid record follows it. Otherwise it is 0.
	InvalidAfter fsm.LSN
	// MissingSegment names the segment at At, if the archive is known to continue there.
	MissingSegment string
}

func (e *WALEndsEarlyError) Error() string {
	text := fmt.Sprintf("the archived WAL ends at %s, before the target", e.At)
	switch {
	case e.InvalidAfter != 0:
		text = fmt.Sprintf("the archived WAL has an invalid record after %s", e.InvalidAfter)
	case e.MissingSegment != "":
		text = fmt.Sprintf("WAL segment %s is missing from the archive", e.MissingSegment)
	}
	if e.Last.IsZero() {
		return text
	}
	return text + ": repair the archive, or choose a target up to " + e.Last.Format(time.RFC3339Nano)
}

// planRecovery reads the WAL from the start of the unpacked backup to the target. It returns a *WALEndsEarlyError if
// the WAL ends too early.
func (u *unpacked) planRecovery(ctx context.Context, p Past, source walSource) (plan recoveryPlan, err error) {
	u.scanning.Store(true)
	defer u.scanning.Store(false)
	m, dir := u.m, u.layout.dir
	backup, err := m.readBackupState(ctx, dir)
	if err != nil {
		return plan, err
	}
	wal := archivedWAL{m: m, dir: dir, source: source, size: backup.Control.SegmentSize}
	if err := wal.readHistory(ctx, p.Timeline); err != nil {
		return plan, err
	}
	r := segmentReader{
		size: fsm.LSN(wal.size),
		open: func(start fsm.LSN) (*os.File, error) { return wal.openSegment(ctx, start) },
	}
	defer r.close()
	plan.WALScan, err = pgconf.ScanWAL(backup, pgconf.RecoveryTarget{Time: p.To, Name: p.Point}, r.read)
	if err = errors.Join(err, r.err); err != nil {
		return plan, fmt.Errorf("read the archived WAL: %w", err)
	}
	p.ArchiveEnd = max(p.ArchiveEnd, wal.history.ArchiveEnd(slices.Values(p.ArchivedSegments), wal.size))
	if err := wal.checkReachesTarget(p, plan.WALScan, r.fileEnd, r.missing); err != nil {
		return plan, err
	}
	if plan.settings, err = m.recoverySettings(dir, plan.WALScan); err == nil && p.BeforeReplay != nil {
		p.BeforeReplay()
	}
	return plan, err
}

// checkReachesTarget returns an error unless the scanned WAL leads to the target. readTo is the end of the last segment
// that was read, and nextIsMissing means that the scan ended for want of the next one. PostgreSQL itself takes both a
// missing segment and an invalid record for the end of the WAL.
func (w *archivedWAL) checkReachesTarget(p Past, scan pgconf.WALScan, readTo fsm.LSN, nextIsMissing bool) error {
	if scan.ReachedTarget {
		if !scan.Consistent {
			return errors.New("the target lies before the end of the backup: choose a later target")
		}
		return nil
	}
	early := &WALEndsEarlyError{At: readTo}
	if scan.Consistent {
		early.Last = scan.LastTime
	}
	// A time after the last record is covered only if the caller knows where the archive ends.
	acceptsEnd := p.Point == "" && (p.To.IsZero() || p.ArchiveEnd != 0)
	switch {
	case !nextIsMissing && !w.endsAtFork(scan.ValidEnd): // Only complete segments are archived.
		early.InvalidAfter = cmp.Or(scan.ValidEnd, readTo-fsm.LSN(w.size))
	case nextIsMissing && readTo != 0 && readTo < p.ArchiveEnd:
		early.MissingSegment = w.history.SegmentAt(readTo, w.size)
	case acceptsEnd && scan.Consistent && readTo >= p.ArchiveEnd:
		return nil
	}
	return early
}

func (m *Manager) readBackupState(ctx context.Context, dir string) (b pgconf.BackupState, err error) {
	if b.Control, err = m.controlOf(ctx, dir); err != nil {
		return b, err
	}
	b.Origins = m.readOrigins(dir)
	b.Label, err = m.os.ReadFile(filepath.Join(dir, "backup_label"), mostSmall)
	if errors.Is(err, fs.ErrNotExist) {
		b.Label, err = nil, nil
	}
	return b, err
}

// readOrigins returns the replication origins in the last checkpoint of a data directory. If the file cannot be read,
// PostgreSQL reports that when it starts.
func (m *Manager) readOrigins(dir string) []uint16 {
	file, _ := m.os.ReadFile(filepath.Join(dir, "pg_logical", "replorigin_checkpoint"), mostConf)
	return pgconf.ParseOriginCheckpoint(file)
}

// archivedWAL fetches WAL as the recovering server will: by its restore_command, and otherwise from its pg_wal.
type archivedWAL struct {
	m      *Manager
	dir    string // the data directory of the copy
	source walSource
	size   uint64 // of a segment, in bytes

	history  pgconf.History
	timeline fsm.Timeline // of the segment that was opened last
}

func (w *archivedWAL) readHistory(ctx context.Context, timeline fsm.Timeline) error {
	w.history.Timeline = timeline
	if timeline == 1 {
		return nil
	}
	name := pgconf.HistoryName(timeline)
	file, err := w.openFile(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("timeline history file %s is missing from the archive: run 'matriarch backup verify'", name)
	} else if err != nil {
		return err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, mostConf+1))
	if err != nil {
		return err
	} else if len(content) > mostConf {
		return fmt.Errorf("timeline history file %s is longer than %d bytes", name, mostConf)
	}
	w.history, err = pgconf.ParseHistory(timeline, content)
	return err
}

// endsAtFork reports whether the history has left the timeline of the last opened segment by the position end. Such a
// segment stands in for the missing first segment of the next timeline, and is trimmed at the fork.
func (w *archivedWAL) endsAtFork(end fsm.LSN) bool {
	return slices.ContainsFunc(w.history.Begun(end+1), func(t fsm.Timeline) bool { return t > w.timeline })
}

// openSegment tries the newest timeline first, and never returns to an older timeline.
func (w *archivedWAL) openSegment(ctx context.Context, start fsm.LSN) (*os.File, error) {
	for _, timeline := range w.history.Begun(start + fsm.LSN(w.size)) {
		if timeline < w.timeline {
			break
		}
		file, err := w.openFile(ctx, pgconf.SegmentName(timeline, start, w.size))
		if !errors.Is(err, fs.ErrNotExist) {
			w.timeline = timeline
			return file, err
		}
	}
	return nil, fs.ErrNotExist
}

// openFile returns fs.ErrNotExist if neither the archive nor the backup has the file. A fetched file is unlinked at
// once, so that the scan needs disk space for one segment only.
func (w *archivedWAL) openFile(ctx context.Context, name string) (*os.File, error) {
	const exitMissing = 1
	m, path := w.m, filepath.Join(w.dir, walDir, "matriarch-scan.tmp")
	command := strings.ReplaceAll(m.cfg.LogClient, "%%", "%") + ` "$@"`
	stderr := &tailWriter{}
	fetch := tool{args: []string{"-c", command, "sh", string(w.source), name, path}}
	_, err := m.execute(ctx, "/bin/sh", fetch, toolGrace, stderr)
	switch exit, exited := errors.AsType[*exec.ExitError](err); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case exited && exit.ExitCode() == exitMissing:
		if err := m.remove(path); err != nil {
			return nil, err
		}
		return m.os.Open(filepath.Join(w.dir, walDir, name))
	case err != nil:
		return nil, fmt.Errorf("could not fetch %s: %s (%w)", name, stderr, err)
	}
	file, err := m.os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := m.remove(path); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// recoverySettings returns the settings that a server needs to replay the scanned WAL.
func (m *Manager) recoverySettings(dir string, scan pgconf.WALScan) (map[string]string, error) {
	settings := m.dataSettings(dir, scan.Control, scan.Origins)
	if len(scan.CustomResourceManagers) > 0 {
		libraries := m.findResourceManagerLibraries(dir)
		if len(libraries) == 0 {
			return nil, fmt.Errorf("the WAL has records of the custom resource managers %v, and no library on this "+
				"host registers any: install the extensions of the original server", scan.CustomResourceManagers)
		}
		settings["shared_preload_libraries"] = `"` + strings.Join(libraries, `","`) + `"`
	}
	return settings, nil
}

// dataSettings returns the settings that a server needs to run on a data directory without any configuration file.
// origins is the number of replication origins.
func (m *Manager) dataSettings(dir string, control pgconf.ControlData, origins int) map[string]string {
	settings := formatSettings(control)
	slots, _ := m.os.ReadDir(filepath.Join(dir, "pg_replslot")) // Most backup tools leave the slots out.
	for _, l := range limits {
		need := l.need(control)
		if l.name == slotLimit {
			need = max(origins, len(slots))
		}
		settings[l.name] = strconv.Itoa(max(l.std, need))
	}
	if m.tools.Version.Major() >= originLimitSince {
		settings[originLimit] = settings[slotLimit]
	}
	return settings
}

// formatSettings returns the settings other than limits for which PostgreSQL's default does not suit the data.
func formatSettings(control pgconf.ControlData) map[string]string {
	const defaultMinWAL, defaultMaxWAL = 80, 1024 // MB
	settings := map[string]string{}
	twoSegments := int(2 * control.SegmentSize >> 20)
	if twoSegments > defaultMinWAL {
		settings["min_wal_size"] = strconv.Itoa(twoSegments) + "MB"
		settings["max_wal_size"] = strconv.Itoa(max(defaultMaxWAL, 2*twoSegments)) + "MB"
	}
	if control.TrackCommitTimestamp { // A server that starts without it deletes the recorded timestamps.
		settings["track_commit_timestamp"] = "on"
	}
	return settings
}

// findResourceManagerLibraries returns the paths of the libraries that call RegisterCustomRmgr. The WAL does not say
// which library owns a resource manager, and other libraries must not be loaded: their workers might reach production.
// Libraries that the backup or this node preloads are preferred. After the loss of a cluster neither may be known, and
// all installed libraries are considered.
func (m *Manager) findResourceManagerLibraries(dir string) []string {
	const setting, longestLibrary = "shared_preload_libraries", 1 << 30
	names, libDir := m.inFiles()[setting], m.tools.libraryDir()
	for _, name := range []string{"postgresql.conf", autoConf} {
		file, _ := m.os.ReadFile(filepath.Join(dir, name), mostConf) // A backup need not have these files.
		for _, s := range pgconf.ParseFile(file) {
			if s.Name == setting {
				names += "," + s.Value
			}
		}
	}
	var configured []string
	for name := range strings.SplitSeq(names, ",") {
		path := strings.TrimPrefix(strings.Trim(name, `" `), "$libdir/")
		if !filepath.IsAbs(path) {
			path = filepath.Join(libDir, path)
		}
		if path = strings.TrimSuffix(path, ".so") + ".so"; !slices.Contains(configured, path) {
			configured = append(configured, path)
		}
	}
	isUnrelated := func(path string) bool {
		library, _ := m.os.ReadFile(path, longestLibrary)
		return !bytes.Contains(library, []byte("RegisterCustomRmgr\x00"))
	}
	if found := slices.DeleteFunc(configured, isUnrelated); len(found) > 0 || libDir == "" {
		return found
	}
	installed, _ := filepath.Glob(filepath.Join(libDir, "*.so"))
	return slices.DeleteFunc(installed, func(path string) bool {
		// The JIT provider and its relatives refer to every function of the server.
		return strings.HasPrefix(filepath.Base(path), "llvmjit") || isUnrelated(path)
	})
}

// recoveryArgs returns the command line of a server that recovers the copy in dir. The server has no network address,
// and reaches no other server. action is its recovery_target_action.
func (m *Manager) recoveryArgs(dir string, p Past, plan recoveryPlan, source walSource, action string) []string {
	settings := map[string]string{
		"config_file": os.DevNull, "hba_file": filepath.Join(dir, recoveryHBA), "ident_file": os.DevNull,
		"listen_addresses": "", "port": strconv.Itoa(pastPort),
		"unix_socket_directories": m.cfg.SocketDir, "unix_socket_permissions": "0700",
		"huge_pages": "off", "hot_standby": "off", "autovacuum": "off", "max_logical_replication_workers": "0",
		"wal_level": "logical", "wal_log_hints": "on", "restart_after_crash": "off",
		"log_min_messages": "fatal", "log_line_prefix": "", // The operator sees the output if the server fails.
		"recovery_target_timeline": strconv.Itoa(int(p.Timeline)), "recovery_target_action": action,
		"restore_command": m.cfg.LogClient + " " + string(source) + " %f %p",
	}
	// The archive may have grown since the scan, so even a recovery to its end needs a target.
	if p.Point != "" {
		settings["recovery_target_name"] = p.Point
	} else {
		settings["recovery_target_lsn"] = plan.LastRecord.String()
	}
	maps.Copy(settings, plan.settings)
	return append([]string{"-D", dir}, settingArgs(settings)...)
}

// settingArgs turns settings into options of the postgres program.
func settingArgs(settings map[string]string) (args []string) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", name+"="+settings[name])
	}
	return args
}

const recoveryHBA = "matriarch-restore.hba"

// prepareRecovery makes the next start in dir an archive recovery, with one authentication method for the socket. It
// also empties postgresql.auto.conf, which PostgreSQL reads whatever config_file says. The returned function undoes the
// changes once the server has stopped.
func (m *Manager) prepareRecovery(dir, authMethod string) (undo func() error, err error) {
	hba, signal := filepath.Join(dir, recoveryHBA), filepath.Join(dir, "recovery.signal")
	auto := filepath.Join(dir, autoConf)
	content, err := m.os.ReadFile(auto, mostConf)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	undo = func() error { return errors.Join(m.remove(hba), m.remove(signal), m.replace(auto, content, 0o600)) }
	return undo, errors.Join(
		m.replace(hba, []byte("local all all "+authMethod+"\n"), 0o600),
		m.replace(signal, nil, 0o600),
		m.remove(filepath.Join(dir, "standby.signal")),
		m.remove(auto))
}
