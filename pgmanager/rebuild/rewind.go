package rebuild

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/settings"
)

// Rewinder repairs a stopped server whose WAL has diverged from the primary's, with pg_rewind or by truncating the WAL.
type Rewinder struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	WAL      *pgwal.Dir
	Data     *datadir.Dir
	Applier  *settings.Applier

	catchingUp atomic.Bool // a rewound server may be started to finish its rewind
}

// Rewind runs pg_rewind to discard all that the stopped server wrote after forkLSN, where its history diverged from the
// primary's. The server becomes a standby of that primary. Rewind first copies the discarded WAL to the run directory,
// and returns datadir.ErrNoRoom without changing anything if the WAL does not fit.
//
// If the primary changes files during the rewind, the local server is consistent only after it has replayed the
// primary's WAL up to the end of the rewind. The function catchUp must therefore start the server as a standby and
// return once it accepts connections. catchUp may be nil if the primary accepts no writes.
//
// Once the data directory must no longer be started, the local state marks it as unfinished. If the state also has a
// host.PendingRewind, another call continues the rewind. Otherwise the directory must be cloned. progress may be nil,
// and counts bytes.
func (r *Rewinder) Rewind(
	ctx context.Context, primary host.Upstream, forkLSN fsm.LSN,
	catchUp func(context.Context) error, progress ProgressFunc,
) error {
	err := r.rewind(ctx, primary, forkLSN, catchUp, progress)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("could not rewind to %s: %w", primary.Address(), err)
	return errors.Join(err, r.State.Update(func(l *host.LocalState) error {
		if l.Unfinished != nil && l.Unfinished.Kind == "rewind" {
			l.Unfinished.Error = err.Error()
		}
		return nil
	}))
}

func (r *Rewinder) rewind(
	ctx context.Context, up host.Upstream, from fsm.LSN, catchUp func(context.Context) error, progress ProgressFunc,
) error {
	if err := r.Host.Postmaster.RequireStopped(); err != nil {
		return err
	}
	if err := r.confirmFilesUnchanged(); err != nil {
		return err
	}
	if err := r.Host.CheckDataDir(); err != nil {
		return err
	}
	l, err := r.State.Read()
	if err != nil {
		return err
	}
	pending, isPending := l.PendingRewind()
	if l.IsBroken() && !isPending {
		return fmt.Errorf("%w (%s since %s): the node must be cloned instead", host.ErrUnfinished, l.Unfinished.Kind,
			l.Unfinished.Since.Format(time.RFC3339))
	}
	src, err := InspectSource(ctx, r.Sessions, up)
	if err != nil {
		return err
	}
	if src.inRecovery {
		return errors.New("the source server is a standby, but a rewind requires a primary")
	}
	if !isPending {
		if err := r.setWALAside(ctx, from); err != nil {
			return err
		}
	}
	if !pending.NeedsOnlyReplay {
		if err := errors.Join(r.Data.CheckLinksLeadOutside(), r.Data.CheckExternalDirsNotShared()); err != nil {
			return errors.Join(err, r.State.MarkUnfinished("rewind"))
		}
		if err := r.rewindFilesWithRetries(ctx, up, src, from, progress); err != nil {
			return err
		}
		if err := settings.ForgetOriginalLines(r.Host); err != nil {
			return err
		}
	}
	if err := settings.MakeStandby(r.Host, r.Host.DataDir); err != nil {
		return err
	}
	if catchUp != nil {
		if err := r.advancePrimaryWAL(ctx, up); err != nil { // A primary near XID wraparound refuses this.
			r.Host.Log.Warn("could not write WAL on the primary: the rewind may wait for its next write", "error", err)
		}
		r.catchingUp.Store(true)
		defer r.catchingUp.Store(false)
		if err := catchUp(ctx); err != nil {
			if ctx.Err() == nil {
				err = errors.Join(err, r.markHalfRewound(up.Epoch))
			}
			return fmt.Errorf("the rewound server did not catch up with the primary: %w", err)
		}
	}
	if err := r.State.MarkFinished(src.systemID, up.Lineage); err != nil {
		return err
	}
	r.Host.Log.Info("data directory rewound", "to", up.Address(), "fork", from, "timeline", src.Timeline)
	return nil
}

// advancePrimaryWAL makes sure that a record of the primary ends at or after its insert position, which the rewound
// server must reach. At the start of a page, that position is after the page header, and so beyond the last record. An
// idle primary stays there after a segment switch.
func (r *Rewinder) advancePrimaryWAL(ctx context.Context, primary host.Upstream) error {
	conn, err := r.Sessions.ConnectTo(ctx, primary)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	const commit = "SELECT pg_current_xact_id() WHERE pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()"
	_, err = conn.Exec(ctx, commit)
	return err
}

// markPending records that the data directory must not be started, and how its rewind can continue.
func (r *Rewinder) markPending(p host.PendingRewind) error {
	return r.State.Update(func(l *host.LocalState) error {
		l.Unfinished = &host.Unfinished{Kind: "rewind", Since: time.Now().UTC(), Rewind: p}
		if p.NeedsOnlyReplay {
			l.Unfinished.HalfRewoundFrom = p.Epoch
		}
		return nil
	})
}

// markHalfRewound records that the rewind has failed after pg_rewind changed the data directory.
func (r *Rewinder) markHalfRewound(source fsm.Epoch) error {
	return r.State.Update(func(l *host.LocalState) error {
		l.Unfinished = &host.Unfinished{Kind: "rewind", Since: time.Now().UTC(), HalfRewoundFrom: source}
		return nil
	})
}

// confirmFilesUnchanged marks the rewind as failed, and returns an error, if an unfinished run of pg_rewind has changed
// the data directory. A second run could not repair that, because pg_rewind overwrites the WAL from which it learns
// what to copy.
func (r *Rewinder) confirmFilesUnchanged() error {
	l, err := r.State.Read()
	pending, _ := l.PendingRewind()
	if err != nil || pending.FilesDigest == "" {
		return err
	}
	digest, err := r.Data.DigestFiles()
	if err != nil {
		return errors.Join(err, r.State.MarkUnfinished("rewind"))
	}
	if digest != pending.FilesDigest {
		markErr := r.markHalfRewound(pending.Epoch)
		return errors.Join(errors.New("pg_rewind has changed files, but did not finish"), markErr)
	}
	pending.FilesDigest = ""
	return r.markPending(pending)
}

// retryDelays are the pauses between the attempts to rewind the files.
var retryDelays = []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, 8 * time.Second, 15 * time.Second}

// rewindFilesWithRetries prepares and runs pg_rewind, and repeats that for as long as pg_rewind has changed nothing.
// pg_rewind does not say whether a failure is permanent, so the rewind is marked as failed once all attempts have
// failed. If the source is unavailable, the function returns at once, and the caller can rewind later.
func (r *Rewinder) rewindFilesWithRetries(
	ctx context.Context, up host.Upstream, src SourceInfo, fork fsm.LSN, progress ProgressFunc,
) error {
	free, err := r.freeWALBytes()
	if err != nil {
		return err
	}
	for attempt := 0; ; attempt++ {
		err := r.prepare(ctx, up, src, fork, free/2)
		if err == nil {
			err = r.rewindFiles(ctx, up, src, fork, progress)
		}
		if err == nil {
			return nil
		}
		if changeErr := r.confirmFilesUnchanged(); changeErr != nil {
			return errors.Join(err, changeErr)
		}
		if _, sourceErr := InspectSource(ctx, r.Sessions, up); sourceErr != nil {
			return errors.Join(err, sourceErr)
		}
		if attempt == len(retryDelays) {
			return errors.Join(err, r.State.MarkUnfinished("rewind"))
		}
		r.Host.Log.Warn("could not begin the rewind; retrying", "error", err)
		select {
		case <-ctx.Done():
			return errors.Join(err, context.Cause(ctx))
		case <-time.After(retryDelays[attempt]):
		}
	}
}

// prepare provides the WAL and the clean shutdown that pg_rewind needs. It leaves reserve bytes free on the WAL's disk.
//
// A dry run then checks the result, and fetches missing WAL from the archive. If the real run fetched that WAL and then
// failed, it would count as having changed files. The dry run is stopped once it has all the WAL, because it would go
// on to list the files of both servers, and to transfer the changed data.
func (r *Rewinder) prepare(ctx context.Context, up host.Upstream, src SourceInfo, fork fsm.LSN, reserve int64) error {
	control, err := r.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	lastStep := "reading source file list"
	if control.Checkpoint >= fork { // That checkpoint may have removed WAL, also from after the divergence.
		lastStep = "need to copy"
		if err := r.fetchRemovedWAL(ctx, up, fork, control.SegmentSize, reserve); err != nil {
			return fmt.Errorf("could not fetch the WAL from before the divergence: %w", err)
		}
	}
	if err := r.recoverSingleUser(ctx, host.PendingRewind{Epoch: up.Epoch, Fork: fork}); err != nil {
		return err
	}
	errPassed := errors.New("the dry run has passed")
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stopAtLastStep := func(line string) {
		if strings.HasPrefix(line, "pg_rewind: "+lastStep) {
			cancel(errPassed)
		}
	}
	err = r.runPGRewind(ctx, up, src, stopAtLastStep, "--dry-run")
	if errors.Is(err, errPassed) {
		return nil
	}
	return err
}

// rewindFiles marks the data directory as unfinished, and lets pg_rewind change it.
func (r *Rewinder) rewindFiles(
	ctx context.Context, up host.Upstream, src SourceInfo, fork fsm.LSN, progress ProgressFunc,
) error {
	digest, err := r.Data.DigestFiles()
	if err != nil {
		return err
	}
	if err := r.markPending(host.PendingRewind{Epoch: up.Epoch, Fork: fork, FilesDigest: digest}); err != nil {
		return err
	}
	held, err := r.holdWAL(ctx, fork)
	if err != nil {
		return err
	}
	defer held.close()
	if err := r.runPGRewind(ctx, up, src, newProgressParser(progress), "--no-sync"); err != nil {
		return err
	}
	if err := r.Host.SyncDataDir(ctx, r.Host.DataDir); err != nil {
		return err
	}
	if err := r.restoreHeldWAL(ctx, held); err != nil {
		return err
	}
	return r.markPending(host.PendingRewind{Epoch: up.Epoch, Fork: fork, NeedsOnlyReplay: true})
}

func (r *Rewinder) runPGRewind(
	ctx context.Context, up host.Upstream, src SourceInfo, onLine func(string), options ...string,
) error {
	pass, done, err := r.Sessions.WritePassFile(up)
	if err != nil {
		return err
	}
	defer done()
	ci := pgformat.Conninfo{
		"host": up.Host, "port": strconv.Itoa(up.Port), "user": src.role, "dbname": src.database,
		"application_name": "matriarch rewind", "options": pgformat.Options(r.Host.SessionSettings("")),
	}.WithKeepalives()
	restore, err := r.restoreArgs(ctx)
	if err != nil {
		return err
	}
	args := []string{
		"--target-pgdata=" + r.Host.DataDir, "--source-server=" + ci.String(), "--no-ensure-shutdown", "--progress",
	}
	_, err = r.Host.Run(ctx, host.Command{
		Name: "pg_rewind", Args: slices.Concat(args, restore, options), OnLine: onLine,
		Env: append(connectionEnv(r.Host.Config, up, r.Host.TLSFilePaths().Superuser), pass...),
	})
	return err
}

// fetchRemovedWAL copies the segments from before forkLSN that only the primary still has. pg_rewind reads the local
// WAL back to the last common checkpoint, and a checkpoint after the divergence may have removed that WAL. The primary
// retains it through this node's slot. The newest segments are copied first, and reserve bytes stay free.
func (r *Rewinder) fetchRemovedWAL(
	ctx context.Context, primary host.Upstream, forkLSN fsm.LSN, segmentSize uint64, reserve int64,
) error {
	free, err := r.freeWALBytes()
	if err != nil {
		return err
	}
	room := uint64(max(0, free-reserve))
	conn, err := r.Sessions.ConnectTo(ctx, primary)
	if err != nil {
		return err
	}
	defer pgxutil.Close(conn)
	var names []string
	const listSQL = `SELECT array_agg(name ORDER BY name COLLATE "C" DESC) FROM pg_ls_waldir()`
	if err := conn.QueryRow(ctx, listSQL).Scan(&names); err != nil {
		return err
	}
	for _, name := range names {
		_, start, isSegment := pgformat.ParseSegmentName(name, segmentSize)
		if !isSegment || start+fsm.LSN(segmentSize) > forkLSN || r.Host.Exists(r.Host.WALPath(name)) {
			continue
		}
		if room < segmentSize {
			break
		}
		room -= segmentSize
		// A whole segment would exceed the session's limit for one message.
		rows, _ := conn.Query(ctx, `SELECT pg_read_binary_file($1, start, 1 << 20)
			FROM generate_series(0, $2::int8 - 1, 1 << 20) AS start`, "pg_wal/"+name, segmentSize)
		chunks, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
		if err != nil {
			return err
		}
		if err := r.Host.ReplaceFile(r.Host.WALPath(name), slices.Concat(chunks...)); err != nil {
			return err
		}
	}
	return nil
}

// freeWALBytes returns the free space on the disk of pg_wal.
func (r *Rewinder) freeWALBytes() (free int64, err error) {
	err = r.Host.Account.Do(func() error {
		free, err = datadir.FreeBytes(r.Host.WALPath())
		return err
	})
	return free, err
}

// restoreArgs returns the options that make pg_rewind fetch missing WAL with the restore_command, if one is configured.
func (r *Rewinder) restoreArgs(ctx context.Context) ([]string, error) {
	if r.Host.WALClient != "" {
		if _, err := r.Applier.Apply(settings.Desired{ForRewind: true}); err != nil {
			return nil, err
		}
	}
	args := append([]string{"-D", r.Host.DataDir}, r.Host.ConfigFileArgs()...)
	out, err := r.Host.RunTool(ctx, "postgres", append(args, "-C", "restore_command")...)
	if err != nil {
		return nil, fmt.Errorf("could not read restore_command: %w", err)
	}
	if strings.TrimSpace(string(out)) == "" {
		return nil, nil
	}
	restore := []string{"--restore-target-wal"}
	if r.Host.ConfigFile() != r.Host.DataPath("postgresql.conf") {
		if r.Host.Tools().Version.Major() < 15 { // This version has no such option, so fetchRemovedWAL must do.
			return nil, nil
		}
		restore = append(restore, "--config-file="+r.Host.ConfigFile())
	}
	return restore, nil
}

// recoverSingleUser completes crash recovery in single-user mode, because pg_rewind needs a cleanly stopped server.
// pg_rewind can run this step itself, but its attempt fails if standby.signal exists. recoverSingleUser sets
// wal_keep_size to its maximum, so that the shutdown checkpoint does not remove WAL that pg_rewind has to read.
//
// A cleanly stopped standby also needs this step if it has no checkpoint on its newest timeline. Before PostgreSQL 16,
// pg_rewind takes the server's timeline from its last checkpoint. On later versions, the step is harmless.
//
// The step writes WAL that the timeline's primary may never have had, so from then on the server may only be rewound.
func (r *Rewinder) recoverSingleUser(ctx context.Context, pending host.PendingRewind) error {
	c, err := r.Host.ControlData(ctx)
	if err != nil || c.Clean() && c.Timeline == c.LastTimeline() {
		return err
	}
	if err := r.markPending(pending); err != nil {
		return err
	}
	if err := errors.Join(r.Data.CancelExclusiveBackup(), r.Host.Postmaster.ReleaseStaleLocks()); err != nil {
		return err
	}
	if err := r.Host.RemoveFile(r.Host.DataPath("standby.signal")); err != nil {
		return fmt.Errorf("could not remove standby.signal for crash recovery: %w", err)
	}
	args := append([]string{"--single", "-D", r.Host.DataDir}, r.Host.ConfigFileArgs()...)
	args = append(args, r.Host.SyncMethodArgs(r.Host.DataDir)...)
	args = append(args, "-c", "archive_mode=off", "-c", "synchronous_standby_names=", "-c", "wal_keep_size=2147483647",
		"-c", "max_slot_wal_keep_size=-1", "template1")
	_, err = r.Host.RunTool(ctx, "postgres", args...)
	return errutil.Wrap(err, "crash recovery before the rewind failed")
}

// runDirReserve is the number of bytes that must stay free after WAL is copied to the run directory. The same disk
// holds the node's local state, and often the Raft log.
const runDirReserve = 64 << 20

// setWALAside copies the WAL from startLSN on, and all history files, to the run directory. It returns
// datadir.ErrNoRoom without copying anything if the files do not fit. Interrupted attempts leave no additional copies.
func (r *Rewinder) setWALAside(ctx context.Context, startLSN fsm.LSN) error {
	names, size, err := r.WAL.ListFrom(ctx, startLSN)
	if err != nil {
		return fmt.Errorf("could not save a copy of the diverged WAL: %w", err)
	}
	base := r.Host.SetAsideWALDir()
	if r.isWALSaved(names) {
		return nil
	}
	partial := filepath.Join(base, datadir.PartialWALDir) // The WAL of an incomplete copy is still in pg_wal.
	var free int64
	err = osuser.WithOwnRights(func() error {
		_ = os.RemoveAll(partial) // A file that remains makes the copy fail.
		free, err = datadir.FreeBytes(base)
		return err
	})
	if err != nil {
		return err
	}
	if free < size+runDirReserve {
		return message.Errorf("%w in %s:"+
			"\nDETAIL: %d MB of diverged WAL must be saved before the rewind, %d MB are free, and %d MB must stay "+
			"free:"+
			"\nHINT: move or delete WAL saved by earlier rewinds, or free disk space",
			datadir.ErrNoRoom, base, size>>20, free>>20, runDirReserve>>20)
	}
	dir := filepath.Join(base, host.Timestamp(time.Now()))
	if err := errors.Join(r.Host.MakeRunDirs(), r.Host.MakeRunDir(base), r.Host.MakeRunDir(partial)); err != nil {
		return err
	}
	if err := r.copyWAL(ctx, names, partial); err != nil {
		// A partial copy is useless, and the WAL is still in place.
		return errors.Join(fmt.Errorf("could not save a copy of the diverged WAL: %w",
			err), osuser.WithOwnRights(func() error {
			return os.RemoveAll(partial)
		}))
	}
	err = osuser.WithOwnRights(func() error {
		if err := durable.SyncDir(partial); err != nil {
			return err
		}
		return host.RenameDurably(partial, dir)
	})
	if err != nil {
		return fmt.Errorf("could not save a copy of the diverged WAL: %w", err)
	}
	r.Host.Log.Info("saved a copy of the diverged WAL before the rewind", "path", dir, "from", startLSN)
	return nil
}

// isWALSaved reports whether the newest directory of saved WAL has an identical copy of each named file of pg_wal.
func (r *Rewinder) isWALSaved(names []string) bool {
	base := r.Host.SetAsideWALDir()
	dirs, err := os.ReadDir(base)
	if err != nil || len(dirs) == 0 || dirs[len(dirs)-1].Name() == datadir.PartialWALDir {
		return false
	}
	for _, name := range names {
		var saved []byte
		savedErr := osuser.WithOwnRights(func() (err error) {
			saved, err = os.ReadFile(filepath.Join(base, dirs[len(dirs)-1].Name(), name))
			return err
		})
		current, err := r.Host.Account.ReadFile(r.Host.WALPath(name), pgwal.MaxSegmentSize)
		if savedErr != nil || err != nil || !bytes.Equal(saved, current) {
			return false
		}
	}
	return osuser.WithOwnRights(func() error { return durable.SyncDir(base) }) == nil
}

// copyWAL copies the named files of pg_wal into a directory in the run directory.
func (r *Rewinder) copyWAL(ctx context.Context, names []string, to string) error {
	for _, name := range names {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		src, err := r.Host.Account.Open(r.Host.WALPath(name))
		if err != nil {
			return err
		}
		err = osuser.WithOwnRights(func() error {
			return host.CreateFile(filepath.Join(to, name), io.LimitReader(src, pgwal.MaxSegmentSize))
		})
		if err := errors.Join(err, src.Close()); err != nil {
			return err
		}
	}
	return nil
}

// IsCatchingUp reports whether a rewind is in its last step, in which the server replays the primary's WAL. The server
// may be started then, although the rewind is still marked as unfinished.
func (r *Rewinder) IsCatchingUp() bool { return r.catchingUp.Load() }

// TrimWAL truncates the WAL of a stopped standby at forkLSN, where the primary's history left the given timeline. The
// discarded WAL is first copied to the run directory. If the data files already depend on that WAL, TrimWAL changes
// nothing, and a rewind is needed. The call can be repeated after a crash.
func (r *Rewinder) TrimWAL(ctx context.Context, timeline fsm.Timeline, forkLSN fsm.LSN) (err error) {
	defer errutil.WrapResult(&err, "could not discard the diverged WAL after %s", forkLSN)
	if err := r.Host.Postmaster.RequireStopped(); err != nil {
		return err
	}
	c, err := r.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	// MinRecoveryEnd is 0 on a former primary.
	if c.MinRecoveryEnd == 0 || c.MinRecoveryEnd > forkLSN || c.Checkpoint >= forkLSN {
		return nil
	}
	if err := r.setWALAside(ctx, forkLSN); err != nil {
		return err
	}
	err = r.State.Update(func(l *host.LocalState) error { l.Flushed = host.FlushRecord{}; return nil })
	if err != nil {
		return err
	}
	names, _, err := r.WAL.ListFrom(ctx, forkLSN)
	if err != nil {
		return err
	}
	for _, name := range slices.Backward(names) { // Newest first, so that a crash leaves no gap.
		if segmentTimeline, start, ok := pgformat.ParseSegmentName(name, c.SegmentSize); ok &&
			segmentTimeline == timeline {
			if err := r.WAL.TrimSegment(r.Host.WALPath(name), forkLSN-min(start, forkLSN)); err != nil {
				return err
			}
		}
	}
	return nil
}
