package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

const (
	starvationTime = 10 * time.Minute
	reloadAfter    = 3 * time.Minute
	// starvedTimeout limits an insert, including its login. It is long, so that the writer outlasts a slow server.
	starvedTimeout = time.Minute
)

// starvedCluster is a cluster with one writer, whose nodes compete with busy loops for the processors.
type starvedCluster struct {
	*testCluster
	promotions int // before the starvation
	ledger     workload.Ledger
}

// benchStarved counts the failovers and measures the longest write gap while the machine is starved of CPU time.
// Matriarch and its peer run side by side, so that both suffer the same load.
func benchStarved(ctx context.Context, o options) (err error) {
	var clusters []*starvedCluster
	for _, name := range append([]string{"matriarch"}, o.peers...) {
		s, createErr := newSystem(name, o)
		if createErr != nil {
			return createErr
		}
		defer func() { err = errors.Join(err, s.down(context.WithoutCancel(ctx))) }()
		c := &starvedCluster{}
		c.testCluster, err = newTestCluster(ctx, o, name, s)
		if err != nil {
			return err
		}
		c.promotions, err = c.countPromotions(ctx)
		if err != nil {
			return err
		}
		clusters = append(clusters, c)
	}

	stopLoops, err := startBusyLoops(ctx, o.busyLoops*runtime.NumCPU())
	if err != nil {
		return err
	}
	began := time.Now()
	errs := make([]error, len(clusters))
	var running sync.WaitGroup
	for i, c := range clusters {
		running.Go(func() { errs[i] = c.writeAndReload(ctx, o.log) })
	}
	running.Wait()
	load := readLoad().Load1
	stopLoops()
	if err := errors.Join(errs...); err != nil {
		return err
	}

	file, err := os.Create(filepath.Join(o.out, "starved.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	out := io.MultiWriter(file, os.Stdout)
	fmt.Fprintf(out, "%s at a load of %.0f on %d cores\n", starvationTime, load, runtime.NumCPU())
	for i, c := range clusters {
		errs[i] = c.report(ctx, began, out)
		keepLogs(o, c, run{System: c.name, Scenario: "starved"})
	}
	return errors.Join(errs...)
}

// startBusyLoops starts processes that use all the CPU time that they get. Each has a session of its own, because
// Linux may divide the time equally among sessions.
func startBusyLoops(ctx context.Context, count int) (stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var loops sync.WaitGroup
	stop = func() { cancel(); loops.Wait() }
	for range count {
		loop := exec.CommandContext(ctx, "sha256sum", "/dev/zero")
		loop.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := loop.Start(); err != nil {
			stop()
			return nil, fmt.Errorf("start a busy loop: %w", err)
		}
		loops.Go(func() { _ = loop.Wait() })
	}
	return stop, nil
}

// writeAndReload inserts into both worker groups for starvationTime, and reloads all nodes once in that time. A failed
// reload is a result, which it writes to the log.
func (c *starvedCluster) writeAndReload(ctx context.Context, log io.Writer) error {
	dsn, err := c.dsn(c.hosts(coordinator))
	if err != nil {
		return err
	}
	writer := workload.StartWriter(ctx, &c.ledger, workload.Options{
		DSN: dsn, Interval: 100 * time.Millisecond, Timeout: starvedTimeout,
		Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
			return insert(ctx, conn, c.slots, int(n), n)
		},
	})
	defer writer.Stop()
	starved, cancel := context.WithTimeout(ctx, starvationTime)
	defer cancel()
	if poll.Sleep(starved, reloadAfter) {
		began := time.Now()
		var outcome any = c.reload(starved)
		fmt.Fprintf(log, "%s: reload after %.0f s: %v\n", c.name, time.Since(began).Seconds(), cmp.Or(outcome, "done"))
	}
	<-starved.Done()
	return ctx.Err()
}

// report waits until the cluster is healthy, and prints its results. It fails if an acknowledged row is lost.
func (c *starvedCluster) report(ctx context.Context, began time.Time, out io.Writer) error {
	if err := c.waitHealthy(ctx); err != nil {
		return fmt.Errorf("%s: %w", c.name, err)
	}
	promotions, err := c.countPromotions(ctx)
	if err != nil {
		return err
	}
	var present []int64
	if err := c.queryPrimary(ctx, coordinator, "SELECT array_agg(n) FROM bench_rows", &present); err != nil {
		return err
	}
	tally := c.ledger.Tally(present)
	fmt.Fprintf(out, "%s: %d failovers, longest gap %.1f s, %d errors, %d of %d acknowledged rows lost\n",
		c.name, promotions-c.promotions, c.ledger.LongestGap(began).Took.Seconds(), len(c.ledger.Failures(began)),
		tally.Lost, tally.Acknowledged)
	if tally.Lost > 0 {
		return fmt.Errorf("%s lost acknowledged rows", c.name)
	}
	return nil
}

// countPromotions adds up the timelines of all groups. The sum also grows if a primary is stopped and promoted again.
func (c *starvedCluster) countPromotions(ctx context.Context) (sum int, err error) {
	const currentTimeline = "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int"
	for _, group := range []int{coordinator, targetWorker, entryWorker} {
		var timeline int
		if err := c.queryPrimary(ctx, group, currentTimeline, &timeline); err != nil {
			return 0, err
		}
		sum += timeline
	}
	return sum, nil
}

// queryPrimary reads one value from a group's primary.
func (c *starvedCluster) queryPrimary(ctx context.Context, group int, sql string, into any) error {
	dsn, err := c.dsn(c.hosts(group))
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return fmt.Errorf("%s: %w", c.name, err)
	}
	defer conn.Close(ctx)
	return conn.QueryRow(ctx, sql).Scan(into)
}
