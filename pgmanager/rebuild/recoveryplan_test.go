package rebuild_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// backedUp is a primary with a base backup. The complete segments in its pg_wal serve as the archive.
type backedUp struct {
	*pgtest.Node
	backup string
}

// newBackedUp starts a primary. prepare, unless nil, runs before the backup is taken.
func newBackedUp(t *testing.T, prepare func(*pgtest.Node)) backedUp {
	t.Helper()
	p := pgtest.Primary(t)
	p.SQL("ALTER SYSTEM SET wal_keep_size = '4GB'")
	p.SQL("SELECT pg_reload_conf()")
	if prepare != nil {
		prepare(p)
	}
	b := backedUp{p, p.Host.DataDir + ".backup"}
	p.Must(p.Data.CreateSibling(b.backup))
	wal := pgformat.QuoteCommandArg(filepath.Join(p.Host.DataDir, host.WALDirName))
	last := pgformat.QuoteCommandArg(b.lastArchivedFile())
	p.Host.WALClient = `fetch() { case $2 in 0000000[2-4]*) test ! "$2" \> "$(cat ` + last + `)" &&` +
		` cp ` + wal + `/"$2" "$3" 2>/dev/null;; *) false;; esac; }; fetch`
	_, err := p.Host.Run(p.Ctx(), host.Command{
		Name: "pg_basebackup", Env: []string{"PGPASSWORD=" + p.Host.ReplicationPassword},
		Args: []string{
			"-D", b.backup, "--wal-method=none", "--checkpoint=fast", "--no-sync",
			"-h", p.Host.Address, "-p", fmt.Sprint(p.Host.Port), "-U", p.Host.ReplicationUser,
		},
	})
	p.Must(err)
	return b
}

// lastArchivedFile returns the path of the file that names the last segment of the archive.
func (b backedUp) lastArchivedFile() string { return filepath.Join(b.Dir, "last-archived") }

// archiveWAL completes the current segment, adds it to the archive, and returns its name.
func (b backedUp) archiveWAL() string {
	b.T.Helper()
	name := pgtest.Value[string](b.Node, "SELECT pg_walfile_name(pg_switch_wal())")
	b.Must(os.WriteFile(b.lastArchivedFile(), []byte(name), 0o644)) //nolint:gosec // PostgreSQL has to read it.
	return name
}

// restartWith restarts a primary with other settings. The server stays on its timeline.
func restartWith(n *pgtest.Node, settings ...string) {
	n.T.Helper()
	n.Stop(syscall.SIGINT)
	startWith(n, settings...)
}

// startWith starts a stopped primary with other settings.
func startWith(n *pgtest.Node, settings ...string) {
	n.T.Helper()
	n.Must(n.Host.ReplaceFile(filepath.Join(n.Host.DataDir, host.AutoConfName),
		[]byte(strings.Join(append(settings, "wal_keep_size = '4GB'\n"), "\n"))))
	start, err := n.Starter.Prepare(n.Ctx())
	n.Must(err)
	n.Must(n.Host.RemoveFile(filepath.Join(n.Host.DataDir, "standby.signal")))
	n.LaunchCommand(start)
	n.Observe()
}

// now returns the server's time.
func (b backedUp) now() time.Time { return pgtest.Value[time.Time](b.Node, "SELECT clock_timestamp()") }

// restore builds a restored copy, and returns the result of a query in one of its databases.
func (b backedUp) restore(p rebuild.RestoreSpec, database, query string) (result string, err error) {
	b.T.Helper()
	b.archiveWAL()
	p.ID, p.Timeline = "test", max(p.Timeline, 2)
	p.Unpack = func(ctx context.Context, dir, _ string, _ map[string]string) error {
		return exec.CommandContext(ctx, "cp", "-aT", b.backup, dir).Run()
	}
	p.FixDatabase = func(ctx context.Context, c *pgx.Conn) error {
		if c.Config().Database != database {
			return nil
		}
		return c.QueryRow(ctx, "SELECT ("+query+")::text").Scan(&result)
	}
	err = b.Restorer.BuildCopy(b.Ctx(), p)
	return result, err
}

func (b backedUp) wantRestored(p rebuild.RestoreSpec, database, query, want string) {
	b.T.Helper()
	if got, err := b.restore(p, database, query); err != nil || got != want {
		b.T.Errorf("%s in database %s: got %q, want %q; error: %v", query, database, got, want, err)
	}
}

// sqlIn runs statements in another database than the maintenance database.
func sqlIn(n *pgtest.Node, database string, statements ...string) {
	n.T.Helper()
	c, err := n.Sessions.Connect(n.Ctx(), func(cfg *pgx.ConnConfig) { cfg.Database = database })
	n.Must(err)
	defer pgxutil.Close(c)
	for _, s := range statements {
		_, err := c.Exec(n.Ctx(), s)
		n.Must(err)
	}
}

// TestRecoverySettingsComeFromWAL raises every limit after the backup, uses it, and lowers it again. Neither the backup
// nor the present configuration has the settings that the replay needs.
func TestRecoverySettingsComeFromWAL(t *testing.T) {
	full.Only(t)
	const createOrigins = `SELECT pg_replication_origin_advance('o' || i, '0/1')
		FROM generate_series($1::int, $2::int) i WHERE pg_replication_origin_create('o' || i) > 0`
	originLimit := settings.SlotLimit + " = 30"
	if pgtest.Tools(t).Version.Major() >= settings.OriginLimitSince {
		originLimit = settings.OriginLimit + " = 30"
	}
	b := newBackedUp(t, func(p *pgtest.Node) {
		restartWith(p, originLimit)
		p.SQL(createOrigins, 1, 11)
	})
	restartWith(b.Node, "max_prepared_transactions = 3", "max_locks_per_transaction = 600", "max_connections = 20",
		originLimit, "track_commit_timestamp = on")
	b.SQL(createOrigins, 12, 25)
	b.SQL("CREATE TABLE public.t AS SELECT 1 AS n")
	b.SQL("BEGIN; SELECT pg_advisory_xact_lock(i) FROM generate_series(1, 20000) i; PREPARE TRANSACTION 'many locks'")
	target := b.now()
	b.SQL("COMMIT PREPARED 'many locks'")
	restartWith(b.Node, originLimit)
	_, _, err := b.Server.SwitchWAL(b.Ctx())
	b.Must(err)

	b.wantRestored(rebuild.RestoreSpec{TargetTime: target}, host.MaintenanceDB, `SELECT concat_ws(' ',
		(SELECT count(*) FROM pg_replication_origin_status), (SELECT gid FROM pg_prepared_xacts),
		(SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM public.t))`, "25 many locks t")

	// A separate cluster has none of the original's parameters, and still has to start.
	b.Stop(syscall.SIGINT)
	b.Must(os.RemoveAll(b.Host.DataDir))
	_, err = b.Restorer.RemoveOriginSettings(b.Host.DataDir + datadir.RestoreSuffix)
	b.Must(errors.Join(err, b.Restorer.InstallOtherClusterCopy(b.Ctx())))
	b.Start()
	b.Promote()
	if !pgtest.Value[bool](b.Node, "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM public.t") {
		t.Error("the separate copy has lost the commit timestamps")
	}
}

// TestRecoveryKeepsPreparedTransactionAroundFork restores to each side of two promotions, within the WAL segment in
// which a transaction was prepared.
func TestRecoveryKeepsPreparedTransactionAroundFork(t *testing.T) {
	b := newBackedUp(t, func(p *pgtest.Node) { restartWith(p, "max_prepared_transactions = 3") })
	b.SQL("BEGIN; CREATE TABLE public.t (); PREPARE TRANSACTION 'open'")
	b.SQL("CREATE TABLE public.before ()")
	targets := []time.Time{b.now()}
	for _, table := range []string{"between", "after"} {
		b.Stop(syscall.SIGQUIT) // A checkpoint would move the transaction from the WAL to pg_twophase.
		b.Start()
		b.Promote()
		b.SQL("CREATE TABLE public." + table + " ()")
		targets = append(targets, b.now())
	}
	b.SQL("COMMIT PREPARED 'open'")

	for _, target := range targets {
		b.wantRestored(rebuild.RestoreSpec{TargetTime: target, Timeline: 4}, host.MaintenanceDB,
			"SELECT gid FROM pg_prepared_xacts", "open")
		files, err := os.ReadDir(filepath.Join(b.Host.DataDir+datadir.RestoreSuffix, host.WALDirName))
		b.Must(err)
		for _, f := range files {
			if f.Type() == os.ModeSymlink {
				t.Errorf("the restored copy could archive the link %s", f.Name())
			}
		}
	}
}

// TestRecoveryStopsAfterLastCommit puts a command that cannot be rolled back directly after the target.
func TestRecoveryStopsAfterLastCommit(t *testing.T) {
	b := newBackedUp(t, nil)
	afterBackup := b.now()
	b.SQL("CREATE DATABASE shop")
	sqlIn(b.Node, "shop", "CREATE TABLE public.t AS SELECT generate_series(1, 100)")
	beforeDrop := b.now()
	b.SQL("DROP DATABASE shop")
	_, end, err := b.Server.SwitchWAL(b.Ctx())
	b.Must(err)

	b.wantRestored(rebuild.RestoreSpec{TargetTime: beforeDrop}, "shop", "SELECT count(*) FROM public.t", "100")
	// No commit lies between the backup and this target, and CREATE DATABASE must leave no directory.
	b.wantRestored(rebuild.RestoreSpec{TargetTime: afterBackup}, host.MaintenanceDB, `
		SELECT count(*) FROM pg_ls_dir('base') d
		WHERE d <> 'pgsql_tmp' AND d NOT IN (SELECT oid::text FROM pg_database)`, "0")

	// No commit follows the next targets.
	control, err := b.Host.ControlData(b.Ctx())
	b.Must(err)
	size := fsm.LSN(control.SegmentSize)
	start := (end - 1) / size * size
	last := b.WAL.LastTimestamp(fsm.WALFile{Timeline: 2, Start: start, End: start + size})
	const shops = "SELECT count(*) FROM pg_database WHERE datname = 'shop'"
	b.wantRestored(rebuild.RestoreSpec{TargetTime: last}, host.MaintenanceDB, shops, "0")
	if fork, err := b.Restorer.ReadFork(b.Ctx()); err != nil || !fork.LastTime.Equal(last) {
		t.Errorf("fork %+v, error %v; want the time of the last commit, %s", fork, err, last)
	}
	_, err = b.restore(rebuild.RestoreSpec{TargetTime: last.Add(time.Microsecond)}, "", "")
	if short, ok := errors.AsType[*rebuild.WALEndsEarlyError](err); !ok || !short.LatestTime.Equal(last) {
		t.Errorf("a target after the last commit, which is from %s: %v", last, err)
	}
}

// TestRecoveryKeepsTablespace covers the other commands that remove files.
func TestRecoveryKeepsTablespace(t *testing.T) {
	full.Only(t)
	b := newBackedUp(t, nil)
	sqlIn(b.Node, host.MaintenanceDB, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE space LOCATION ''",
		"CREATE DATABASE shop TABLESPACE space")
	sqlIn(b.Node, "shop", "CREATE TABLE public.t AS SELECT generate_series(1, 100)")
	beforeMove := b.now()
	b.SQL("ALTER DATABASE shop SET TABLESPACE pg_default")
	beforeDrop := b.now()
	b.SQL("DROP TABLESPACE space")
	beforeTruncate := b.now()
	sqlIn(b.Node, "shop", "TRUNCATE public.t")
	const state = `SELECT concat_ws(' ', count(*), (SELECT count(*) FROM pg_ls_dir('pg_tblspc')),
		(SELECT count(*) FROM pg_tablespace WHERE spcname = 'space')) FROM public.t`
	b.wantRestored(rebuild.RestoreSpec{TargetTime: beforeMove}, "shop", state, "100 1 1")
	b.wantRestored(rebuild.RestoreSpec{TargetTime: beforeDrop}, "shop", state, "100 1 1")
	b.wantRestored(rebuild.RestoreSpec{TargetTime: beforeTruncate}, "shop", state, "100 0 0")
}

// TestRestoreWithinDropDatabase holds DROP DATABASE at its checkpoint, while another transaction commits.
func TestRestoreWithinDropDatabase(t *testing.T) {
	b := newBackedUp(t, nil)
	b.SQL("CREATE DATABASE shop")
	checkpointer := pgtest.Value[int](b.Node, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	b.Must(syscall.Kill(checkpointer, syscall.SIGSTOP))
	defer syscall.Kill(checkpointer, syscall.SIGCONT)
	c, err := b.Sessions.Connect(b.Ctx(), func(*pgx.ConnConfig) {})
	b.Must(err)
	defer pgxutil.Close(c)
	dropped := make(chan error)
	go func() { _, err := c.Exec(b.Ctx(), "DROP DATABASE shop"); dropped <- err }()
	b.Must(poll.Until(b.Ctx(), poll.Interval, func() (bool, error) {
		const waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event ~ '^Checkpoint(Start|Done)'"
		return pgtest.Value[bool](b.Node, waits), nil
	}))
	b.SQL("CREATE TABLE public.during ()")
	during := b.now()
	b.SQL("SELECT pg_cancel_backend($1)", c.PgConn().PID())
	require.Error(t, <-dropped, "DROP DATABASE was not cancelled")
	b.Must(syscall.Kill(checkpointer, syscall.SIGCONT))
	b.SQL("CREATE TABLE public.later ()")
	after := b.now()
	b.SQL("DROP TABLE public.later")

	_, err = b.restore(rebuild.RestoreSpec{TargetTime: during}, "", "")
	pgtest.Contains(t, err, `database "shop" was being dropped`, "or earlier")
	if b.Host.Exists(b.Host.DataDir + datadir.RestoreSuffix) {
		t.Error("the refused copy was kept")
	}
	// The original had the invalid database at this time as well, so it must not prevent a restore.
	b.wantRestored(rebuild.RestoreSpec{TargetTime: after}, host.MaintenanceDB,
		"SELECT datconnlimit FROM pg_database WHERE datname = 'shop'", "-2")
}

func TestRestoreOpensEveryDatabase(t *testing.T) {
	var oid uint32
	b := newBackedUp(t, func(p *pgtest.Node) {
		p.SQL("CREATE DATABASE shop")
		oid = pgtest.Value[uint32](p, "SELECT oid FROM pg_database WHERE datname = 'shop'")
	})
	b.Must(os.RemoveAll(filepath.Join(b.backup, "base", fmt.Sprint(oid))))
	unpack := func(ctx context.Context, dir, _ string, _ map[string]string) error {
		return exec.CommandContext(ctx, "cp", "-aT", b.backup, dir).Run()
	}
	b.archiveWAL()
	err := b.Restorer.BuildCopy(b.Ctx(), rebuild.RestoreSpec{Timeline: 2, Unpack: unpack})
	pgtest.Contains(t, err, "database shop")
}

const resourceManagerSource = `#include "postgres.h"
#include "fmgr.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
PG_MODULE_MAGIC;
static void redo(XLogReaderState *record) {}
static void describe(StringInfo out, XLogReaderState *record) {}
static const char *identify(uint8 info) { return "TEST"; }
static RmgrData manager = {.rm_name = "test", .rm_redo = redo, .rm_desc = describe, .rm_identify = identify};
void _PG_init(void) { RegisterCustomRmgr(RM_EXPERIMENTAL_ID, &manager); }
PG_FUNCTION_INFO_V1(emit);
Datum emit(PG_FUNCTION_ARGS) {
	XLogBeginInsert();
	XLogRegisterData("x", 1);
	XLogInsert(RM_EXPERIMENTAL_ID, 0);
	PG_RETURN_VOID();
}`

func TestRecoveryLoadsResourceManager(t *testing.T) {
	full.Only(t)
	b := newBackedUp(t, nil)
	headers, err := exec.Command(b.Host.Tools().Path("pg_config"), "--includedir-server").Output()
	if err != nil || b.Host.Tools().Version.Major() < 15 {
		t.Skip("needs PostgreSQL 15 or later with its headers")
	}
	library := filepath.Join(b.Dir, "manager.so")
	cc := exec.Command("cc", "-shared", "-fPIC", "-I", strings.TrimSpace(string(headers)), "-o", library, "-xc", "-")
	cc.Stdin = strings.NewReader(resourceManagerSource)
	out, err := cc.CombinedOutput()
	require.NoError(t, err, "%s", out)
	b.Apply(settings.Desired{Phase: pgformat.Members, Nodes: pgtest.Everyone, Parameters: map[string]string{
		"shared_preload_libraries": "pg_stat_statements, " + library,
	}})
	restartWith(b.Node)
	b.SQL("CREATE FUNCTION public.emit() RETURNS void LANGUAGE c AS '" + library + "'; SELECT public.emit()")
	b.wantRestored(rebuild.RestoreSpec{}, host.MaintenanceDB, "SELECT current_setting('shared_preload_libraries')",
		`"`+library+`"`)

	b.Must(os.Remove(library))
	_, err = b.restore(rebuild.RestoreSpec{}, "", "")
	require.ErrorContains(t, err, "resource manager", "without the library")
}

// TestInvalidRecordIsNotEndOfArchive damages the last archived segment, which ends with a switch record.
func TestInvalidRecordIsNotEndOfArchive(t *testing.T) {
	b := newBackedUp(t, nil)
	b.SQL("CREATE TABLE public.t AS SELECT 1 AS id")
	const size = 16 << 20
	damageAt := pgtest.Value[int64](b.Node, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint")
	b.SQL("INSERT INTO public.t VALUES (2)")
	name := b.archiveWAL()
	p := rebuild.RestoreSpec{ArchiveEnd: fsm.LSN(damageAt/size+1) * size}
	b.wantRestored(p, "postgres", "SELECT count(*) FROM public.t", "2")

	path := filepath.Join(b.Host.DataDir, host.WALDirName, name)
	segment, err := b.Host.Account.ReadFile(path, size)
	b.Must(err)
	segment[damageAt%size] ^= 0xFF
	b.Must(b.Host.ReplaceFile(path, segment))
	var last time.Time
	for what, p := range map[string]rebuild.RestoreSpec{
		"latest":                    p,
		"latest, with an older end": {ArchiveEnd: p.ArchiveEnd - size},
		"a time, without an end":    {TargetTime: b.now()},
		"a restore point":           {RestorePoint: "later"},
	} {
		got, err := b.restore(p, "postgres", "SELECT count(*) FROM public.t")
		early, ok := errors.AsType[*rebuild.WALEndsEarlyError](err)
		require.True(t, ok, "%s: %q", what, got)
		require.ErrorContains(t, err, "invalid record", "%s: %q", what, got)
		last = early.LatestTime
	}
	b.wantRestored(rebuild.RestoreSpec{TargetTime: last}, "postgres", "SELECT count(*) FROM public.t", "1")
}

// TestGapIsNotEndOfArchive loses a segment after the position that the caller knows to be archived.
func TestGapIsNotEndOfArchive(t *testing.T) {
	b := newBackedUp(t, nil)
	p := rebuild.RestoreSpec{ArchiveEnd: 1}
	for _, statement := range []string{
		"CREATE TABLE public.t AS SELECT 1", "INSERT INTO public.t VALUES (2)", "INSERT INTO public.t VALUES (3)",
	} {
		b.SQL(statement)
		p.ArchivedSegments = append(p.ArchivedSegments, b.archiveWAL())
	}
	lost := p.ArchivedSegments[1]
	b.Must(os.Remove(filepath.Join(b.Host.DataDir, host.WALDirName, lost)))
	_, err := b.restore(p, "", "")
	early, ok := errors.AsType[*rebuild.WALEndsEarlyError](err)
	if !ok || early.MissingSegment != lost {
		t.Fatalf("error %v, want one that names %s", err, lost)
	}
	p.TargetTime = early.LatestTime
	b.wantRestored(p, "postgres", "SELECT count(*) FROM public.t", "1")

	_, p.ArchiveEnd, _ = pgformat.ParseSegmentName(lost, 16<<20) // With parallel uploads, a crash leaves such a hole.
	p.TargetTime, p.ArchiveJobs = time.Time{}, 4
	p.ArchivedSegments = slices.Delete(p.ArchivedSegments, 1, 2)
	b.wantRestored(p, "postgres", "SELECT count(*) FROM public.t", "1")
	p.TargetTime = time.Now()
	_, err = b.restore(p, "", "")
	pgtest.Contains(t, err, lost+" is missing")
	p.TargetTime = time.Time{}
	p.ArchiveEnd += 16 << 20
	_, err = b.restore(p, "", "")
	pgtest.Contains(t, err, lost+" is missing")
}

// TestRecoveryWithLargeSegments uses segments for which PostgreSQL's default min_wal_size is too low.
func TestRecoveryWithLargeSegments(t *testing.T) {
	b := newBackedUp(t, func(p *pgtest.Node) {
		p.Stop(syscall.SIGINT)
		_, err := p.Host.Run(p.Ctx(),
			host.Command{Name: "pg_resetwal", Args: []string{"--wal-segsize=64", "-D", p.Host.DataDir}})
		p.Must(err)
		startWith(p, "min_wal_size = '128MB'")
	})
	b.SQL("CREATE TABLE public.t AS SELECT 1")
	b.wantRestored(rebuild.RestoreSpec{}, host.MaintenanceDB,
		"SELECT current_setting('wal_segment_size') FROM public.t", "64MB")
}

// TestRestoredCopyKeepsItsWAL completes a segment of the new timeline in the copy, which does not archive. Without that
// segment, the archive would have a gap at the fork.
func TestRestoredCopyKeepsItsWAL(t *testing.T) {
	b := newBackedUp(t, nil)
	b.SQL("CREATE TABLE public.t ()")
	segment, err := b.restore(rebuild.RestoreSpec{}, host.MaintenanceDB, "pg_walfile_name(pg_switch_wal())")
	require.NoError(t, err)
	require.FileExists(t, filepath.Join(b.Host.DataDir+datadir.RestoreSuffix, host.WALDirName, segment))
}
