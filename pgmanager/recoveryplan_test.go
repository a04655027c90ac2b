package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

// backedUp is a primary with a base backup. The complete segments in its pg_wal serve as the archive.
type backedUp struct {
	*node
	backup string
}

// newBackedUp starts a primary. prepare, unless nil, runs before the backup is taken.
func newBackedUp(t *testing.T, prepare func(*node)) backedUp {
	t.Helper()
	p := primary(t)
	p.sql("ALTER SYSTEM SET wal_keep_size = '4GB'")
	p.sql("SELECT pg_reload_conf()")
	if prepare != nil {
		prepare(p)
	}
	b := backedUp{p, p.cfg.DataDir + ".backup"}
	p.must(p.freshSibling(b.backup))
	wal := pgconf.QuoteWord(filepath.Join(p.cfg.DataDir, walDir))
	last := pgconf.QuoteWord(b.lastArchivedFile())
	p.cfg.LogClient = `fetch() { case $2 in 00000002*) test ! "$2" \> "$(cat ` + last + `)" &&` +
		` cp ` + wal + `/"$2" "$3" 2>/dev/null;; *) false;; esac; }; fetch`
	_, err := p.run(p.ctx(), tool{
		name: "pg_basebackup", env: []string{"PGPASSWORD=" + p.cfg.ReplicationPassword},
		args: []string{
			"-D", b.backup, "--wal-method=none", "--checkpoint=fast", "--no-sync",
			"-h", p.cfg.Host, "-p", fmt.Sprint(p.cfg.Port), "-U", p.cfg.ReplicationUser,
		},
	})
	p.must(err)
	return b
}

// lastArchivedFile returns the path of the file that names the last segment of the archive.
func (b backedUp) lastArchivedFile() string { return filepath.Join(b.dir, "last-archived") }

// archiveWAL completes the current segment, adds it to the archive, and returns its name.
func (b backedUp) archiveWAL() string {
	b.t.Helper()
	name := value[string](b.node, "SELECT pg_walfile_name(pg_switch_wal())")
	b.must(os.WriteFile(b.lastArchivedFile(), []byte(name), 0o644)) //nolint:gosec // PostgreSQL has to read it.
	return name
}

// restartWith restarts a primary with other settings. The server stays on its timeline.
func (n *node) restartWith(settings ...string) {
	n.t.Helper()
	n.end(syscall.SIGINT)
	n.startWith(settings...)
}

// startWith starts a stopped primary with other settings.
func (n *node) startWith(settings ...string) {
	n.t.Helper()
	n.must(n.replace(filepath.Join(n.cfg.DataDir, autoConf),
		[]byte(strings.Join(append(settings, "wal_keep_size = '4GB'\n"), "\n")), 0o600))
	start, err := n.StartCommand(n.ctx())
	n.must(err)
	n.must(n.remove(filepath.Join(n.cfg.DataDir, "standby.signal")))
	n.launchCommand(start)
	n.answer()
}

// now returns the server's time.
func (b backedUp) now() time.Time { return value[time.Time](b.node, "SELECT clock_timestamp()") }

// restore makes a copy, and returns the result of a query in one of its databases.
func (b backedUp) restore(p Past, database, query string) (result string, err error) {
	b.t.Helper()
	b.archiveWAL()
	p.ID, p.Timeline = "test", 2
	p.Unpack = func(ctx context.Context, dir, _ string, _ map[string]string) error {
		return exec.CommandContext(ctx, "cp", "-aT", b.backup, dir).Run()
	}
	p.Settle = func(ctx context.Context, c *pgx.Conn) error {
		if c.Config().Database != database {
			return nil
		}
		return c.QueryRow(ctx, "SELECT ("+query+")::text").Scan(&result)
	}
	err = b.MakePast(b.ctx(), p)
	return result, err
}

func (b backedUp) wantRestored(p Past, database, query, want string) {
	b.t.Helper()
	if got, err := b.restore(p, database, query); err != nil || got != want {
		b.t.Errorf("%s in database %s: got %q, want %q; error: %v", query, database, got, want, err)
	}
}

// sqlIn runs statements in another database than the maintenance database.
func (n *node) sqlIn(database string, statements ...string) {
	n.t.Helper()
	c, err := n.local(n.ctx(), func(cfg *pgx.ConnConfig) { cfg.Database = database })
	n.must(err)
	defer closeConn(c)
	for _, s := range statements {
		_, err := c.Exec(n.ctx(), s)
		n.must(err)
	}
}

// TestRecoverySettingsComeFromWAL raises every limit after the backup, uses it, and lowers it again. Neither the backup
// nor the present configuration has the settings that the replay needs.
func TestRecoverySettingsComeFromWAL(t *testing.T) {
	const createOrigins = `SELECT pg_replication_origin_advance('o' || i, '0/1')
		FROM generate_series($1::int, $2::int) i WHERE pg_replication_origin_create('o' || i) > 0`
	b := newBackedUp(t, func(p *node) { p.sql(createOrigins, 1, 11) })
	b.restartWith("max_prepared_transactions = 3", "max_locks_per_transaction = 600", "max_connections = 20",
		"max_replication_slots = 30", "track_commit_timestamp = on")
	b.sql(createOrigins, 12, 25)
	b.sql("CREATE TABLE public.t AS SELECT 1 AS n")
	b.sql("BEGIN; SELECT pg_advisory_xact_lock(i) FROM generate_series(1, 20000) i; PREPARE TRANSACTION 'many locks'")
	target := b.now()
	b.sql("COMMIT PREPARED 'many locks'")
	b.restartWith("max_replication_slots = 30")
	_, _, err := b.EndLog(b.ctx())
	b.must(err)

	b.wantRestored(Past{To: target}, MaintenanceDB, `SELECT concat_ws(' ',
		(SELECT count(*) FROM pg_replication_origin_status), (SELECT gid FROM pg_prepared_xacts),
		(SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM public.t))`, "25 many locks t")

	// A separate cluster has none of the original's parameters, and has to start all the same.
	b.end(syscall.SIGINT)
	b.must(os.RemoveAll(b.cfg.DataDir))
	_, err = b.Separate(b.cfg.DataDir + pastDir)
	b.must(errors.Join(err, b.TakeSeparate(b.ctx())))
	b.start()
	b.promote()
	if !value[bool](b.node, "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM public.t") {
		t.Error("the separate copy has lost the commit timestamps")
	}
}

// TestRecoveryStopsAfterLastCommit puts a command that cannot be rolled back directly after the target.
func TestRecoveryStopsAfterLastCommit(t *testing.T) {
	b := newBackedUp(t, nil)
	afterBackup := b.now()
	b.sql("CREATE DATABASE shop")
	b.sqlIn("shop", "CREATE TABLE public.t AS SELECT generate_series(1, 100)")
	beforeDrop := b.now()
	b.sql("DROP DATABASE shop")
	_, end, err := b.EndLog(b.ctx())
	b.must(err)

	b.wantRestored(Past{To: beforeDrop}, "shop", "SELECT count(*) FROM public.t", "100")
	// No commit lies between the backup and this target, and CREATE DATABASE must leave no directory.
	b.wantRestored(Past{To: afterBackup}, MaintenanceDB, `SELECT count(*) FROM pg_ls_dir('base') d
		WHERE d <> 'pgsql_tmp' AND d NOT IN (SELECT oid::text FROM pg_database)`, "0")

	// No commit follows the next targets.
	control, err := b.ControlData(b.ctx())
	b.must(err)
	size := fsm.LSN(control.SegmentSize)
	start := (end - 1) / size * size
	last := b.LastTimestamp(fsm.LogFile{Timeline: 2, Start: start, End: start + size})
	const shops = "SELECT count(*) FROM pg_database WHERE datname = 'shop'"
	b.wantRestored(Past{To: last}, MaintenanceDB, shops, "0")
	if fork, err := b.PastFork(b.ctx()); err != nil || !fork.LastTime.Equal(last) {
		t.Errorf("fork %+v, error %v; want the time of the last commit, %s", fork, err, last)
	}
	_, err = b.restore(Past{To: last.Add(time.Microsecond)}, "", "")
	if short, ok := errors.AsType[*WALEndsEarlyError](err); !ok || !short.Last.Equal(last) {
		t.Errorf("a target after the last commit, which is from %s: %v", last, err)
	}
}

// TestRecoveryKeepsTablespace covers the other commands that remove files.
func TestRecoveryKeepsTablespace(t *testing.T) {
	turn.Long(t)
	b := newBackedUp(t, nil)
	b.sqlIn(MaintenanceDB, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE space LOCATION ''",
		"CREATE DATABASE shop TABLESPACE space")
	b.sqlIn("shop", "CREATE TABLE public.t AS SELECT generate_series(1, 100)")
	beforeMove := b.now()
	b.sql("ALTER DATABASE shop SET TABLESPACE pg_default")
	beforeDrop := b.now()
	b.sql("DROP TABLESPACE space")
	beforeTruncate := b.now()
	b.sqlIn("shop", "TRUNCATE public.t")
	const state = `SELECT concat_ws(' ', count(*), (SELECT count(*) FROM pg_ls_dir('pg_tblspc')),
		(SELECT count(*) FROM pg_tablespace WHERE spcname = 'space')) FROM public.t`
	b.wantRestored(Past{To: beforeMove}, "shop", state, "100 1 1")
	b.wantRestored(Past{To: beforeDrop}, "shop", state, "100 1 1")
	b.wantRestored(Past{To: beforeTruncate}, "shop", state, "100 0 0")
}

// TestRestoreWithinDropDatabase holds DROP DATABASE at its checkpoint, while another transaction commits.
func TestRestoreWithinDropDatabase(t *testing.T) {
	b := newBackedUp(t, nil)
	b.sql("CREATE DATABASE shop")
	checkpointer := value[int](b.node, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	b.must(syscall.Kill(checkpointer, syscall.SIGSTOP))
	defer syscall.Kill(checkpointer, syscall.SIGCONT)
	c, err := b.local(b.ctx(), func(*pgx.ConnConfig) {})
	b.must(err)
	defer closeConn(c)
	dropped := make(chan error)
	go func() { _, err := c.Exec(b.ctx(), "DROP DATABASE shop"); dropped <- err }()
	b.must(poll(b.ctx(), func() (bool, error) {
		const waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event ~ '^Checkpoint(Start|Done)'"
		return value[bool](b.node, waits), nil
	}))
	b.sql("CREATE TABLE public.during ()")
	during := b.now()
	b.sql("SELECT pg_cancel_backend($1)", c.PgConn().PID())
	if err := <-dropped; err == nil {
		t.Fatal("DROP DATABASE was not cancelled")
	}
	b.must(syscall.Kill(checkpointer, syscall.SIGCONT))
	b.sql("CREATE TABLE public.later ()")
	after := b.now()
	b.sql("DROP TABLE public.later")

	_, err = b.restore(Past{To: during}, "", "")
	contains(t, err, `database "shop" was being dropped`, "or earlier")
	if b.exists(b.cfg.DataDir + pastDir) {
		t.Error("the refused copy was kept")
	}
	// The original had the invalid database at this time as well, so it must not prevent a restore.
	b.wantRestored(Past{To: after}, MaintenanceDB, "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'", "-2")
}

func TestRestoreOpensEveryDatabase(t *testing.T) {
	var oid uint32
	b := newBackedUp(t, func(p *node) {
		p.sql("CREATE DATABASE shop")
		oid = value[uint32](p, "SELECT oid FROM pg_database WHERE datname = 'shop'")
	})
	b.must(os.RemoveAll(filepath.Join(b.backup, "base", fmt.Sprint(oid))))
	unpack := func(ctx context.Context, dir, _ string, _ map[string]string) error {
		return exec.CommandContext(ctx, "cp", "-aT", b.backup, dir).Run()
	}
	b.archiveWAL()
	err := b.MakePast(b.ctx(), Past{Timeline: 2, Unpack: unpack})
	contains(t, err, "database shop")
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
	turn.Long(t)
	b := newBackedUp(t, nil)
	headers, err := exec.Command(b.tools.Path("pg_config"), "--includedir-server").Output()
	if err != nil || b.tools.Version.Major() < 15 {
		t.Skip("needs PostgreSQL 15 or later with its headers")
	}
	library := filepath.Join(b.dir, "manager.so")
	cc := exec.Command("cc", "-shared", "-fPIC", "-I", strings.TrimSpace(string(headers)), "-o", library, "-xc", "-")
	cc.Stdin = strings.NewReader(resourceManagerSource)
	if out, err := cc.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b.apply(Conf{Phase: pgconf.Members, Nodes: everyone, Parameters: map[string]string{
		"shared_preload_libraries": "pg_stat_statements, " + library,
	}})
	b.restartWith()
	b.sql("CREATE FUNCTION public.emit() RETURNS void LANGUAGE c AS '" + library + "'; SELECT public.emit()")
	b.wantRestored(Past{}, MaintenanceDB, "SELECT current_setting('shared_preload_libraries')", `"`+library+`"`)

	b.must(os.Remove(library))
	_, err = b.restore(Past{}, "", "")
	if err == nil || !strings.Contains(err.Error(), "resource manager") {
		t.Errorf("without the library: %v", err)
	}
}

// TestInvalidRecordIsNotEndOfArchive damages the last archived segment, which ends with a switch record.
func TestInvalidRecordIsNotEndOfArchive(t *testing.T) {
	b := newBackedUp(t, nil)
	b.sql("CREATE TABLE public.t AS SELECT 1 AS id")
	const size = 16 << 20
	damageAt := value[int64](b.node, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint")
	b.sql("INSERT INTO public.t VALUES (2)")
	name := b.archiveWAL()
	p := Past{ArchiveEnd: fsm.LSN(damageAt/size+1) * size}
	b.wantRestored(p, "postgres", "SELECT count(*) FROM public.t", "2")

	path := filepath.Join(b.cfg.DataDir, walDir, name)
	segment, err := b.os.ReadFile(path, size)
	b.must(err)
	segment[damageAt%size] ^= 0xFF
	b.must(b.replace(path, segment, 0o600))
	var last time.Time
	for what, p := range map[string]Past{
		"latest":                    p,
		"latest, with an older end": {ArchiveEnd: p.ArchiveEnd - size},
		"a time, without an end":    {To: b.now()},
		"a restore point":           {Point: "later"},
	} {
		got, err := b.restore(p, "postgres", "SELECT count(*) FROM public.t")
		early, ok := errors.AsType[*WALEndsEarlyError](err)
		if !ok || !strings.Contains(err.Error(), "invalid record") {
			t.Fatalf("%s: restored %q rows with error %v, want an error about an invalid record", what, got, err)
		}
		last = early.Last
	}
	b.wantRestored(Past{To: last}, "postgres", "SELECT count(*) FROM public.t", "1")
}

// TestGapIsNotEndOfArchive loses a segment after the position that the caller knows to be archived.
func TestGapIsNotEndOfArchive(t *testing.T) {
	b := newBackedUp(t, nil)
	p := Past{ArchiveEnd: 1}
	for _, statement := range []string{
		"CREATE TABLE public.t AS SELECT 1", "INSERT INTO public.t VALUES (2)", "INSERT INTO public.t VALUES (3)",
	} {
		b.sql(statement)
		p.ArchivedSegments = append(p.ArchivedSegments, b.archiveWAL())
	}
	lost := p.ArchivedSegments[1]
	b.must(os.Remove(filepath.Join(b.cfg.DataDir, walDir, lost)))
	_, err := b.restore(p, "", "")
	early, ok := errors.AsType[*WALEndsEarlyError](err)
	if !ok || early.MissingSegment != lost {
		t.Fatalf("error %v, want one that names %s", err, lost)
	}
	p.To = early.Last
	b.wantRestored(p, "postgres", "SELECT count(*) FROM public.t", "1")
}

// TestRecoveryWithLargeSegments uses segments for which PostgreSQL's default min_wal_size is too low.
func TestRecoveryWithLargeSegments(t *testing.T) {
	b := newBackedUp(t, func(p *node) {
		p.end(syscall.SIGINT)
		_, err := p.run(p.ctx(), tool{name: "pg_resetwal", args: []string{"--wal-segsize=64", "-D", p.cfg.DataDir}})
		p.must(err)
		p.startWith("min_wal_size = '128MB'")
	})
	b.sql("CREATE TABLE public.t AS SELECT 1")
	b.wantRestored(Past{}, MaintenanceDB, "SELECT current_setting('wal_segment_size') FROM public.t", "64MB")
}

func TestTrimmedSegmentEndsAtFork(t *testing.T) {
	history, err := pgconf.ParseHistory(2, []byte("1\t0/3000100\treason\n"))
	if err != nil {
		t.Fatal(err)
	}
	parent, child := archivedWAL{history: history, timeline: 1}, archivedWAL{history: history, timeline: 2}
	if !parent.endsAtFork(0x3000100) || parent.endsAtFork(0x30000F8) || child.endsAtFork(0x3000100) {
		t.Error("only the parent's segment, read up to the fork, ends at the fork")
	}
}
