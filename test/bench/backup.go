package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// backupBench measures the cost of backups on one cluster that uses pgBackRest with a local directory as its
// repository.
type backupBench struct {
	options
	m       *matriarch
	cluster *testCluster
}

func benchBackups(ctx context.Context, o options) (err error) {
	repository := filepath.Join(o.dir, "repository")
	err = errors.Join(
		os.RemoveAll(repository),
		os.Mkdir(repository, 0o700),
		os.Chmod(repository, 0o777), //nolint:gosec // the postgres user writes to it
		os.Setenv("PGBACKREST_REPO1_PATH", repository),
		os.Setenv("PGBACKREST_COMPRESS_TYPE", "lz4"),
	)
	if err != nil {
		return err
	}
	b := backupBench{options: o, m: newMatriarch(o)}
	defer func() { err = errors.Join(err, b.m.down(context.WithoutCancel(ctx))) }()
	b.cluster, err = newTestCluster(ctx, o, "matriarch", b.m)
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stdout, b.cluster.citus)
	for _, part := range []func(context.Context) error{b.failovers, b.restorePoints, b.restore} {
		if err := part(ctx); err != nil {
			return err
		}
	}
	return nil
}

// runInterleaved runs a scenario under each of the settings in rotation, so that changes in machine load affect all of
// them equally.
func (b backupBench) runInterleaved(ctx context.Context, sc scenario, settings ...[]string) ([][]run, error) {
	out := make([][]run, len(settings))
	for n := range b.runs {
		for i, s := range settings {
			if _, err := b.m.command(ctx, append([]string{"config", "set", "--yes"}, s...)...); err != nil {
				return nil, err
			}
			r, err := b.cluster.runScenario(ctx, sc, n)
			if err != nil {
				return nil, err
			}
			fmt.Fprintln(b.log, r.progressLine(scenario{Title: strings.Join(s, " ")}))
			out[i] = append(out[i], r)
		}
	}
	return out, nil
}

// failovers compares failovers without a WAL archive to failovers with an archive that never responds.
func (b backupBench) failovers(ctx context.Context) error {
	all, err := b.runInterleaved(ctx, scenario{group: targetWorker, kill: "postmaster"},
		[]string{"-p", "archive_command=sleep 3600", "-p", "restore_command=sleep 3600"},
		[]string{"-p", "archive_command=null", "-p", "restore_command=null"})
	for i, runs := range all {
		gap := spreadRuns(runs, func(r run) float64 { return r.Clients[0].GapMS })
		fmt.Fprintf(os.Stdout, "postmaster killed, %s: %s unavailable for %.0f ms (%.0f-%.0f)\n",
			[]string{"archive hangs", "no archive"}[i], runs[0].Clients[0].Client, gap.Median, gap.Min, gap.Max)
	}
	return err
}

// backUp waits for running backups to finish, and then takes a full backup of every group.
func (b backupBench) backUp(ctx context.Context) error {
	return retryUntil(ctx, "create backups", time.Hour, func(ctx context.Context) error {
		list, err := b.m.command(ctx, "backup", "list", "--output", "json")
		if err != nil || strings.Contains(string(list), "in_progress") {
			return errors.Join(err, errors.New("a backup may be in progress"))
		}
		_, err = b.m.command(ctx, "backup", "create", "--full")
		return err
	})
}

func (b backupBench) restorePoints(ctx context.Context) error {
	if _, err := b.m.command(ctx, "config", "set", "backup=pgbackrest", "backup_at=off"); err != nil {
		return err
	}
	if err := b.backUp(ctx); err != nil {
		return err
	}
	settings := [][]string{{"restore_point_every=1s"}, {"restore_point_every=off"}}
	all, err := b.runInterleaved(ctx, scenario{kill: nothing, watch: 8 * time.Second}, settings...)
	for c, k := range kinds() {
		for i, runs := range all {
			var took []float64
			for _, r := range runs {
				for _, s := range r.samples[c] {
					if s.from.After(r.At) {
						took = append(took, ms(s.to.Sub(s.from)))
					}
				}
			}
			slices.Sort(took)
			fmt.Fprintf(os.Stdout, "%-31s %-24s median %5.1f ms, p99 %5.1f, longest %5.1f\n",
				k.name, settings[i][0], took[len(took)/2], took[len(took)*99/100], slices.Max(took))
		}
	}
	return err
}

func (b backupBench) restore(ctx context.Context) error {
	dsn, err := b.m.dsn(b.m.hosts(coordinator))
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	const rowsPerGB = 1 << 20 // eight rows per page
	fill := []string{
		"CREATE TABLE bench_bulk (n int, filler text)",
		"SELECT create_distributed_table('bench_bulk', 'n')",
	}
	for range 16 * b.backupGB {
		const insert = "INSERT INTO bench_bulk SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, %d) n"
		fill = append(fill, fmt.Sprintf(insert, rowsPerGB/16))
	}
	for _, sql := range fill {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("fill a table: %w", err)
		}
	}
	fmt.Fprintf(b.log, "wrote %d GB; starting a backup\n", b.backupGB)
	if err := b.backUp(ctx); err != nil {
		return err
	}
	if _, err := b.m.command(ctx, "backup", "point", "bench"); err != nil {
		return err
	}
	began := time.Now()
	if _, err := b.m.command(ctx, "restore", "--to", "bench", "--yes"); err != nil {
		return err
	}
	open := time.Since(began)
	err = b.m.waitHealthy(ctx)
	fmt.Fprintf(os.Stdout, "restore of %d GB: open after %.0f s, all standbys back after %.0f s\n",
		b.backupGB, open.Seconds(), time.Since(began).Seconds())
	return err
}
