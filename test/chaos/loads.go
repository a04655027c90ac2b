package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/internal/util/poll"
	pghost "matriarch/pgmanager/host"
	"matriarch/test/harness/driver"
)

// loadStep is a part of a case of the load matrix.
type loadStep func(*loadRun, context.Context) error

// loadCase is a case of the load matrix. It makes a cluster busy, but breaks nothing.
type loadCase struct {
	name       string
	parameters map[string]string // parameters are the PostgreSQL parameters that differ from the defaults.
	prepare    loadStep          // prepare runs before the clients start, on volumes without limits. It may be nil.
	slowHosts  []int             // The limits apply to the volumes of these hosts.
	limits     volumeLimits
	work       loadStep
	// minDuration is the shortest plausible duration of the work. Faster work has not been slowed down as intended.
	minDuration    time.Duration
	plannedChanges int  // plannedChanges is how often successful work changes the primary.
	usesAllCPUs    bool // Such a case runs alone.
}

var (
	allHosts = []int{h1, h2, h3}
	// cappedVolume is a quarter of a small cloud volume. Its full queue holds a request for 0.4 s, as on the real one.
	cappedVolume = volumeLimits{bytesPerSecond: 10 * megabyte, queueLength: 16}
	// seekingVolume serves 200 scattered requests a second.
	seekingVolume = volumeLimits{bytesPerSecond: 125 * megabyte, seekDelay: 5 * time.Millisecond, queueLength: 8}
)

func delayFlushes(delay time.Duration) volumeLimits {
	return volumeLimits{bytesPerSecond: 1000 * megabyte, flushDelay: delay, queueLength: 64}
}

// The longest case is first, so that the others can run beside it.
var loads = []loadCase{
	{
		name: "switchover", parameters: map[string]string{"shared_buffers": "512MB", "checkpoint_timeout": "30min"},
		prepare: (*loadRun).dirtyScatteredPages, slowHosts: []int{h1}, limits: seekingVolume,
		work: (*loadRun).switchOver, minDuration: 130 * time.Second, plannedChanges: 1,
	},
	{
		// The small max_wal_size causes checkpoints and restartpoints during the import, as a large import does.
		name: "import", parameters: map[string]string{"max_wal_size": "128MB"},
		slowHosts: allHosts, limits: cappedVolume,
		work: runOnPrimary(createBulkTable(200)), minDuration: 15 * time.Second,
	},
	{
		name: "index", prepare: prepareBulkTable(100), slowHosts: allHosts, limits: cappedVolume,
		work: runOnPrimary("CREATE INDEX ON bulk (v)"), minDuration: 15 * time.Second,
	},
	{
		name: "backup", prepare: (*loadRun).prepareBackup, slowHosts: allHosts, limits: cappedVolume,
		work: (*loadRun).takeFullBackup, minDuration: 15 * time.Second,
	},
	{
		name: "clone", prepare: prepareBulkTable(150), slowHosts: allHosts, limits: cappedVolume,
		work: (*loadRun).cloneStandby, minDuration: 15 * time.Second,
	},
	{name: "flush-150ms", slowHosts: allHosts, limits: delayFlushes(150 * time.Millisecond), work: (*loadRun).wait},
	{name: "flush-500ms", slowHosts: allHosts, limits: delayFlushes(500 * time.Millisecond), work: (*loadRun).wait},
	{name: "cpu", work: (*loadRun).saturateCPUs, usesAllCPUs: true},
	{name: "logins", work: (*loadRun).logInRepeatedly, usesAllCPUs: true},
}

func runOnPrimary(statements ...string) loadStep {
	return func(r *loadRun, ctx context.Context) error {
		_, err := r.nodes[h1].queryWithoutLimit(ctx, "app", statements...)
		return err
	}
}

// createBulkTable returns a statement that creates a table of about the given size.
func createBulkTable(megabytes int) string {
	const rowsPerMegabyte = 2300
	return fmt.Sprintf(`CREATE TABLE bulk AS SELECT n, rpad(md5(n::text), 400, 'x') COLLATE "C" AS v `+
		"FROM generate_series(1, %d) n", megabytes*rowsPerMegabyte)
}

// prepareBulkTable returns a step that creates a table, which the primary must then read from its volume.
func prepareBulkTable(megabytes int) loadStep {
	return func(r *loadRun, ctx context.Context) error {
		if err := runOnPrimary(createBulkTable(megabytes), "VACUUM FREEZE bulk", "CHECKPOINT")(r, ctx); err != nil {
			return err
		}
		return r.nodes[h1].data.evictLargeFiles()
	}
}

// dirtyScatteredPages leaves 25,000 dirty pages, of which no two are adjacent. They would take 125 s on seekingVolume,
// and take longer beside the clients' commits.
func (r *loadRun) dirtyScatteredPages(ctx context.Context) error {
	return runOnPrimary(
		"CREATE TABLE sparse (n int, v text) WITH (fillfactor = 10, autovacuum_enabled = off)",
		"INSERT INTO sparse SELECT n, repeat('x', 500) FROM generate_series(1, 50000) n", // Each row takes a page.
		"VACUUM FREEZE sparse", "CHECKPOINT", "UPDATE sparse SET n = n WHERE n % 2 = 0",
	)(r, ctx)
}

func (r *loadRun) switchOver(ctx context.Context) error {
	candidate := r.nodes[h2]
	err := r.operate(ctx, []string{"switchover", "--candidate", candidate.name(), "--yes"},
		[]string{"switchover", "--leader", host(h1), "--candidate", candidate.name(), "--force"})
	if err != nil {
		return err
	}
	return retryUntil(ctx, workLimit, func() error { return candidate.checkCondition(ctx, "NOT pg_is_in_recovery()") })
}

// cloneStandby replaces the data of a standby, and waits until that standby is synchronous again.
func (r *loadRun) cloneStandby(ctx context.Context) error {
	standby := r.nodes[h3]
	began, err := standby.queryLocally(ctx, "app", "SELECT now()")
	if err != nil {
		return err
	}
	err = r.operate(ctx, []string{"reinit", standby.name(), "--yes", "--wait"},
		[]string{"reinit", "bench", standby.name(), "--force"})
	if err != nil {
		return err
	}
	return retryUntil(ctx, workLimit, func() error {
		if err := standby.checkCondition(ctx, "pg_postmaster_start_time() > '"+began+"'"); err != nil {
			return err
		}
		return r.checkReplication(ctx)
	})
}

// operate runs matriarch or patronictl, depending on the system. Only matriarch waits for the end of a long operation.
func (r *loadRun) operate(ctx context.Context, matriarchArgs, patroniArgs []string) error {
	primary := r.nodes[h1]
	args := append([]string{r.exe, "--config", primary.config()}, matriarchArgs...)
	if r.system == patroniSystem {
		args = append([]string{"patronictl", "-c", filepath.Join(primary.dir, patroniConfigFile)}, patroniArgs...)
	}
	out, err := driver.Output(commandOnHost(ctx, primary, args...))
	r.trace.logf("%s: %s\n%s", strings.Join(args, " "), outcome(err), out)
	return err
}

// pgBackRestConfig places the repository outside the hosts' volumes.
const pgBackRestConfig = `[global]
repo1-path=%[1]s/repository
lock-path=%[1]s/locks
log-level-file=off
compress-type=lz4
`

func (r *loadRun) pgBackRestConfigFile() string { return filepath.Join(r.dir, "pgbackrest.conf") }

// prepareBackup starts the WAL archive, and creates the table that the backup must read.
func (r *loadRun) prepareBackup(ctx context.Context) error {
	dir := filepath.Join(r.dir, "backups")
	err := errors.Join(sh("install -d -o postgres "+dir),
		os.WriteFile(r.pgBackRestConfigFile(), fmt.Appendf(nil, pgBackRestConfig, dir), 0o644))
	if err != nil {
		return err
	}
	if err := r.startArchive(ctx); err != nil {
		return err
	}
	return prepareBulkTable(200)(r, ctx)
}

func (r *loadRun) startArchive(ctx context.Context) error {
	if r.system == patroniSystem {
		if err := r.runPgBackRest(ctx, "stanza-create"); err != nil {
			return err
		}
		command := strings.Join(r.buildPgBackRestCommand("archive-push", "%p"), " ")
		return runOnPrimary("ALTER SYSTEM SET archive_command = '"+command+"'", "SELECT pg_reload_conf()")(r, ctx)
	}
	_, err := r.runCommandOn(ctx, r.nodes[h1], setupLimit,
		"config", "set", "--yes", "backup=pgbackrest", "backup_at=off", "restore_test_every=off")
	if err != nil {
		return err
	}
	// Matriarch starts the first backup by itself. That backup has ended when another one has succeeded.
	return retryUntil(ctx, setupLimit, func() error { return r.takeFullBackup(ctx) })
}

func (r *loadRun) takeFullBackup(ctx context.Context) error {
	if r.system == patroniSystem {
		return r.runPgBackRest(ctx, "backup", "--type=full", "--start-fast")
	}
	_, err := r.runCommandOn(ctx, r.nodes[h1], workLimit, "backup", "create", "--full")
	return err
}

// buildPgBackRestCommand returns a command line of pgBackRest for Patroni's primary.
func (r *loadRun) buildPgBackRestCommand(args ...string) []string {
	return append([]string{
		"pgbackrest", "--config=" + r.pgBackRestConfigFile(), "--stanza=bench", "--pg1-path=" + r.nodes[h1].pgdata(),
	}, args...)
}

func (r *loadRun) runPgBackRest(ctx context.Context, args ...string) error {
	command := r.buildPgBackRestCommand(append(args, "--pg1-socket-path="+r.nodes[h1].socketDir())...)
	_, err := driver.Output(commandOnHost(ctx, r.nodes[h1], wrapAsPostgres(command...)...))
	return err
}

// wait is the work of a case in which the clients are the only load.
func (r *loadRun) wait(ctx context.Context) error {
	poll.Sleep(ctx, r.duration)
	return ctx.Err()
}

// saturateCPUs runs busy loops, and fails unless each of them had to wait for a CPU most of the time.
func (r *loadRun) saturateCPUs(ctx context.Context) error {
	const loopsPerCPU = 8
	ctx, cancel := context.WithTimeout(ctx, r.duration)
	defer cancel()
	var loops errgroup.Group
	for range loopsPerCPU * runtime.NumCPU() {
		loops.Go(func() error {
			loop := exec.CommandContext(ctx, "sha256sum", "/dev/zero")
			loop.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Linux may divide the time equally among sessions.
			if err := loop.Run(); ctx.Err() == nil || loop.ProcessState == nil {
				return fmt.Errorf("a busy loop ended early: %w", err)
			}
			if used := loop.ProcessState.UserTime(); used == 0 || used > r.duration/2 {
				return fmt.Errorf("the CPUs were not saturated: a busy loop ran for %s of %s", used, r.duration)
			}
			return nil
		})
	}
	return loops.Wait()
}

var transactionsPattern = regexp.MustCompile(`actually processed: (\d+)`)

// logInRepeatedly runs clients that log in through the proxy for each query, with TLS and SCRAM. No login may fail.
func (r *loadRun) logInRepeatedly(ctx context.Context) error {
	const clients, minLoginsPerSecond = "80", 10
	tools, err := pghost.FindTools(r.pgBin)
	if err != nil {
		return err
	}
	seconds := int(r.duration.Seconds())
	cmd := commandOnHost(ctx, &node{i: clientHost}, filepath.Join(tools.Dir, "pgbench"), "--connect", "--no-vacuum",
		"--client", clients, "--jobs", clients, "--time", strconv.Itoa(seconds), "--file", "-",
		r.via.viaProxy+clientLogin+" sslmode=require")
	cmd.Stdin = strings.NewReader("SELECT 1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := driver.Output(cmd)
	if err != nil {
		return err
	}
	r.trace.logf("%s", out)
	logins := 0
	if match := transactionsPattern.FindSubmatch(out); match != nil {
		logins, _ = strconv.Atoi(string(match[1]))
	}
	if logins < minLoginsPerSecond*seconds {
		return fmt.Errorf("only %d logins succeeded in %s", logins, r.duration)
	}
	return nil
}
