package settings

import (
	"context"
	"slices"
	"strconv"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// singleUserGrace is how long RunSingleUserToEnd continues after it was cancelled.
const singleUserGrace = 5 * time.Minute

// RunSingleUser runs PostgreSQL in single-user mode, and executes one line of SQL, which may be empty. PostgreSQL first
// performs crash recovery if necessary. The server writes WAL that a standby can replay, preloads no libraries, and
// does not wait for synchronous standbys.
func (f *Files) RunSingleUser(ctx context.Context, sql string) error {
	var args []string
	if f.countUsedSlots() > f.Effective(Desired{}).Minimum(SlotLimit) {
		args = []string{"-c", SlotLimit + "=" + strconv.Itoa(f.nextLimits(pgformat.ControlData{}, nil)[SlotLimit])}
	}
	_, err := RunSingleUserWith(ctx, f.Host, f.Host.DataDir, f.Host.ConfigFile(), host.MaintenanceDB, sql, args...)
	return err
}

// RaiseMinimalWALLevel prepares a server that ran with wal_level=minimal for a start as a standby, which requires a
// higher level. It runs the server once in single-user mode to record the higher level. That run writes WAL, but the
// WAL cannot diverge from another node's, because a server with wal_level=minimal has no standbys.
func (f *Files) RaiseMinimalWALLevel(ctx context.Context) error {
	c, err := f.Host.ControlData(ctx)
	if err != nil || c.WALLevel != "minimal" || f.Host.HasStandbySignal() {
		return err
	}
	f.Host.Log.Info("raising wal_level from minimal", "path", f.Host.DataDir)
	return errutil.Wrap(f.RunSingleUserToEnd(ctx, ""), "could not raise wal_level")
}

// RunSingleUserToEnd runs one line of SQL, or none, in single-user mode. The run has no time limit, because it may
// include crash recovery. It outlasts ctx by singleUserGrace, because an interrupted server would need crash recovery.
func (f *Files) RunSingleUserToEnd(ctx context.Context, sql string) error {
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		poll.Sleep(running, singleUserGrace)
		cancel()
	})()
	return f.RunSingleUser(running, sql)
}

// RunSingleUserIn runs SQL in the given database in single-user mode, and returns the output. It is meant for a data
// directory that does not have Matriarch's settings yet. It sets max_prepared_transactions to the value in pg_control,
// because recovery fails if the prepared transactions do not fit. The configuration file may have too low a value:
// Citus raises it automatically, but is not loaded in this mode.
func RunSingleUserIn(ctx context.Context, h *host.Host, configFile, database, sql string) (string, error) {
	control, err := h.ControlDataOf(ctx, h.DataDir)
	if err != nil {
		return "", err
	}
	return RunSingleUserWith(ctx, h, h.DataDir, configFile, database, sql, "-c",
		"max_prepared_transactions="+strconv.Itoa(control.MaxPreparedXacts))
}

// RunSingleUserWith runs SQL in single-user mode in the data directory dir, and returns the output. extraArgs are added
// to the postgres command line, and override its settings.
func RunSingleUserWith(
	ctx context.Context, h *host.Host, dir, configFile, database, sql string, extraArgs ...string,
) (string, error) {
	if err := h.Postmaster.ReleaseStaleLocks(); err != nil {
		return "", err
	}
	args := slices.Concat([]string{"--single", "-D", dir}, host.ConfigArgs(dir, configFile))
	settings := pgformat.Session(h.Tools().Version.Major(), map[string]string{
		"exit_on_error": "on", "wal_level": "logical", "wal_log_hints": "on", "shared_preload_libraries": "",
		"log_destination": "stderr", "log_min_messages": "warning", "log_error_verbosity": "terse",
		"log_min_error_statement": "panic", "log_statement": "none", "log_min_duration_statement": "-1",
		"log_min_duration_sample": "-1", "log_transaction_sample_rate": "0", "synchronous_standby_names": "",
		"debug_print_parse": "off", "debug_print_rewritten": "off", "debug_print_plan": "off",
	})
	args = slices.Concat(args, host.SettingArgs(settings), h.SyncMethodArgs(dir), extraArgs)
	out, err := h.Run(ctx, host.Command{Name: "postgres", Stdin: sql, Args: append(args, "--", database)})
	return string(out), err
}
