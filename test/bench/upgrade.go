package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/pgmanager/host"
)

const upgradeTables = 1000

// bareUpgradeSetup starts a copy of the primary's data without Matriarch, and runs initdb for the new version.
const bareUpgradeSetup = `
cp -a "$SOURCE" old
rm -rf old/postmaster.pid old/standby.signal old/pg_replslot/*
$NEW/initdb -D new --data-checksums --locale C.UTF-8
for dir in old new; do
	echo 'local all all trust' >$dir/pg_hba.conf
	printf '%s\n' "listen_addresses=''" "unix_socket_directories='$PWD'" >$dir/postgresql.conf
done
$OLD/pg_ctl -D old -l log -t 600 start
$OLD/psql -qXd bench -c CHECKPOINT
sync`

// bareUpgrade stops a server, upgrades it and starts it again, as the manual of PostgreSQL describes.
const bareUpgrade = `
$OLD/pg_ctl -D old stop
$NEW/pg_upgrade --link --jobs $JOBS -b $OLD -B $NEW -d old -D new
$NEW/pg_ctl -D new -l log start`

// benchUpgrade compares the pause that a client of the proxy sees in a major upgrade with a bare upgrade of the same
// data, for each size of the data.
func benchUpgrade(ctx context.Context, o options) error {
	file, err := os.Create(filepath.Join(o.out, "upgrade.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	// The agents find the new version on their PATH.
	if err := os.Setenv("PATH", o.pgBin+":"+os.Getenv("PATH")); err != nil {
		return err
	}
	for size := range strings.SplitSeq(o.upgradeSizes, ",") {
		megabytes, err := strconv.Atoi(size)
		if err != nil {
			return fmt.Errorf("invalid -megabytes %q", o.upgradeSizes)
		}
		var pauses, bares []float64
		for range o.runs {
			pause, bare, err := measureUpgrade(ctx, o, megabytes)
			if err != nil {
				return fmt.Errorf("%d MB: %w", megabytes, err)
			}
			pauses = append(pauses, ms(pause))
			bares = append(bares, ms(bare))
		}
		pause, bare := spreadOf(pauses), spreadOf(bares)
		fmt.Fprintf(io.MultiWriter(file, os.Stdout),
			"%d tables, %d MB: pause %.0f ms (%.0f-%.0f), bare %.0f ms (%.0f-%.0f), ratio %.2f in %d runs\n",
			upgradeTables, megabytes, pause.Median, pause.Min, pause.Max, bare.Median, bare.Min, bare.Max,
			pause.Median/bare.Median, pause.N)
	}
	return nil
}

// measureUpgrade creates a group of three on the old version, and upgrades first a copy and then the group.
func measureUpgrade(ctx context.Context, o options, megabytes int) (pause, bare time.Duration, err error) {
	old := o
	old.pgBin = o.oldPGBin
	m := newMatriarch(old)
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w (logs in %s)", err, keepLogs(o, m, run{System: "matriarch", Scenario: "upgrade"}))
		}
		err = errors.Join(err, m.down(context.WithoutCancel(ctx)))
	}()
	if err := errors.Join(m.down(ctx), m.up(ctx)); err != nil {
		return 0, 0, err
	}
	if err := m.prepareProxies(ctx, o, "move", "move", "move"); err != nil {
		return 0, 0, err
	}
	dsn := buildBenchDSN(m.listProxies()...)
	if err := errors.Join(fillTables(ctx, dsn, megabytes), m.waitHealthy(ctx)); err != nil {
		return 0, 0, err
	}
	bare, err = measureBareUpgrade(ctx, o, m)
	if err != nil {
		return 0, 0, err
	}
	pause, err = measureUpgradePause(ctx, o, m, dsn)
	return pause, bare, err
}

// fillTables creates tables with a primary key, and spreads the data evenly over them.
func fillTables(ctx context.Context, dsn string, megabytes int) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, "CREATE TABLE numbers (n bigint)")
	for i := 0; i < upgradeTables && err == nil; i++ {
		_, err = conn.Exec(ctx, fmt.Sprintf(`CREATE TABLE t%d (n int PRIMARY KEY, filler text);
			INSERT INTO t%[1]d SELECT n, repeat('x', 970) FROM generate_series(1, %d) n`,
			i, megabytes*1024/upgradeTables))
	}
	if err == nil {
		_, err = conn.Exec(ctx, "VACUUM ANALYZE") // Autovacuum then leaves the files alone while they are copied.
	}
	return err
}

func measureBareUpgrade(ctx context.Context, o options, m *matriarch) (took time.Duration, err error) {
	primary, err := m.primary(ctx, coordinator)
	if err := errors.Join(err, o.runSQL(ctx, m, "CHECKPOINT")); err != nil {
		return 0, err
	}
	account, err := host.AccountFor("", "")
	if err != nil {
		return 0, err
	}
	dir := filepath.Join(o.dir, "bare")
	defer os.RemoveAll(dir)
	if err := errors.Join(os.Mkdir(dir, 0o700), os.Chown(dir, int(account.UID), int(account.GID))); err != nil {
		return 0, err
	}
	runScript := func(ctx context.Context, script string) error {
		cmd := exec.CommandContext(ctx, "sh", "-ec", script)
		cmd.Dir = dir
		cmd.SysProcAttr = account.ProcessAttributes()
		cmd.Env = append(os.Environ(), "OLD="+o.oldPGBin, "NEW="+o.pgBin, "PGHOST="+dir,
			"SOURCE="+filepath.Join(m.dir, primary, "pgdata"), fmt.Sprint("JOBS=", runtime.NumCPU()))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("the bare upgrade: %w: %s", err, out)
		}
		return nil
	}
	defer func() {
		const stop = "$NEW/pg_ctl -D new -m immediate stop || $OLD/pg_ctl -D old -m immediate stop"
		err = errors.Join(err, runScript(context.WithoutCancel(ctx), stop))
	}()
	if err := runScript(ctx, bareUpgradeSetup); err != nil {
		return 0, err
	}
	began := time.Now()
	err = runScript(ctx, bareUpgrade)
	return time.Since(began), err
}

// measureUpgradePause returns the longest time between two commits of a client. It fails if that client gets an error.
func measureUpgradePause(ctx context.Context, o options, m *matriarch, dsn string) (time.Duration, error) {
	next, err := host.FindTools(o.pgBin)
	if err != nil {
		return 0, err
	}
	writer := workload.StartWriter(ctx, new(workload.Ledger), workload.Options{
		DSN: dsn, Interval: retryWait, Timeout: time.Hour,
		Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO numbers VALUES ($1)", n)
			return err
		},
	})
	defer writer.Stop()
	began := time.Now()
	_, err = m.command(ctx, "upgrade", "postgres", "--yes", "--to", strconv.Itoa(next.Version.Major()))
	if err == nil {
		err = writer.WaitAck(ctx, steadyOps)
	}
	for _, failure := range writer.Failures(began) {
		err = errors.Join(err, failure.Err)
	}
	if history, historyErr := m.command(ctx, "history"); historyErr == nil {
		_ = os.WriteFile(filepath.Join(o.out, "upgrade-history.txt"), history, 0o644) // It shows the time of each step.
	}
	return writer.LongestGap(began).Took, err
}
