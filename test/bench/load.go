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
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

const (
	loadScale   = "80"
	loadClients = "16"
	loadWarmUp  = 8 * time.Second // how long pgbench dirties buffers before an event
)

// loadParameters are the parameters of both systems. The former primary needs wal_keep_size for its rewind.
var loadParameters = map[string]string{"shared_buffers": "2GB", "max_wal_size": "4GB", "wal_keep_size": "1GB"}

// loadEvent is a change of primary while pgbench runs.
type loadEvent struct {
	title          string
	killsHost      bool
	hasCompetition bool // Other work competes for the disk and the processors.
}

var loadEvents = []loadEvent{
	{"switchover", false, false},
	{"killed host", true, false},
	{"switchover, busy machine", false, true},
	{"killed host, busy machine", true, true},
}

// loadedCluster is a group of three without Citus that has pgbench's tables.
type loadedCluster struct {
	system
	options
	clientDSN string
	ledger    workload.Ledger
	lastKill  time.Time
}

// benchLoad measures the write gaps of switchovers and killed hosts under pgbench, for Matriarch and each peer.
func benchLoad(ctx context.Context, o options) error {
	file, err := os.Create(filepath.Join(o.out, "load.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	for _, name := range append([]string{"matriarch"}, o.peers...) {
		if name == manualName {
			continue
		}
		s, err := newSystem(name, o)
		if err != nil {
			return err
		}
		c := &loadedCluster{system: s, options: o}
		if err = c.measureAll(ctx, name, io.MultiWriter(file, os.Stdout)); err != nil {
			err = fmt.Errorf("%s: %w (logs in %s)", name, err, keepLogs(o, s, run{System: name, Scenario: "load"}))
		}
		if err := errors.Join(err, s.down(context.WithoutCancel(ctx))); err != nil {
			return err
		}
	}
	return nil
}

func (c *loadedCluster) measureAll(ctx context.Context, name string, out io.Writer) error {
	if err := c.create(ctx); err != nil {
		return err
	}
	gaps := map[loadEvent][]float64{}
	for range c.runs {
		for _, e := range loadEvents {
			gap, steps, err := c.measure(ctx, e)
			if err != nil {
				return fmt.Errorf("%s: %w", e.title, err)
			}
			gaps[e] = append(gaps[e], ms(gap))
			fmt.Fprintf(out, "%s, %s: gap %.0f ms %v\n", name, e.title, ms(gap), steps)
		}
	}
	for _, e := range loadEvents {
		s := spreadOf(gaps[e])
		fmt.Fprintf(out, "%s, %s: median gap %.0f ms (%.0f-%.0f) in %d runs\n", name, e.title, s.Median, s.Min, s.Max,
			s.N)
	}
	return c.checkNoLoss(ctx)
}

// create starts the cluster, and fills it. Matriarch's clients connect through its proxies.
func (c *loadedCluster) create(ctx context.Context) error {
	if err := errors.Join(c.down(ctx), c.up(ctx)); err != nil {
		return err
	}
	c.clientDSN = buildBenchDSN(c.hosts(coordinator)...) + "&target_session_attrs=read-write&connect_timeout=2"
	var err error
	if m, ok := c.system.(*matriarch); ok {
		c.clientDSN = buildBenchDSN(m.listProxies()...)
		err = errors.Join(m.prepareProxies(ctx, c.options, c.proxyMode, c.proxyMode, c.proxyMode),
			m.applyParameters(ctx, loadParameters))
	} else {
		err = c.createBenchRole(ctx, c.system)
	}
	if err != nil {
		return err
	}
	if _, err := c.runTool(ctx, "pgbench", "-i", "-I", "dtGp", "-s", loadScale, c.clientDSN); err != nil {
		return err
	}
	_, err = c.runTool(ctx, "psql", "-c", "CREATE TABLE numbers (n bigint)", c.clientDSN)
	return err
}

// runTool runs one of PostgreSQL's programs, and returns its output.
func (o options) runTool(ctx context.Context, tool string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, filepath.Join(o.pgBin, tool), args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", tool, err, out)
	}
	return string(out), err
}

// measure causes one event, and returns the longest gap of a client that inserts beside pgbench.
func (c *loadedCluster) measure(ctx context.Context, e loadEvent) (gap time.Duration, steps []step, err error) {
	if err := c.waitHealthy(ctx); err != nil {
		return 0, nil, err
	}
	if e.killsHost {
		poll.Sleep(ctx, failureSpacing-loadWarmUp-time.Since(c.lastKill))
	}
	if err := c.checkpoint(ctx); err != nil {
		return 0, nil, err
	}
	victim, err := c.primary(ctx, coordinator)
	if err != nil {
		return 0, nil, err
	}
	writer := workload.StartWriter(ctx, &c.ledger, workload.Options{
		DSN: c.clientDSN, Interval: retryWait, Timeout: opTimeout,
		Insert: func(ctx context.Context, conn *pgx.Conn, n int64) error {
			_, err := conn.Exec(ctx, "INSERT INTO numbers VALUES ($1)", n)
			return err
		},
	})
	defer writer.Stop()
	stopLoad, err := c.startLoad(ctx, e.hasCompetition)
	if err != nil {
		return 0, nil, err
	}
	began, result := time.Now(), switchoverResult{}
	if e.killsHost {
		c.lastKill, err = began, c.kill(ctx, victim, "")
	} else {
		result, err = c.switchover(ctx, coordinator)
	}
	waitCtx, cancel := context.WithTimeout(ctx, outageWait)
	defer cancel()
	err = errors.Join(err, writer.WaitAck(waitCtx, steadyOps))
	if _, isMatriarch := c.system.(*matriarch); isMatriarch && c.proxyMode == "move" && !e.killsHost {
		for _, failure := range writer.Failures(began) {
			err = errors.Join(err, failure.Err)
		}
	}
	gap = writer.LongestGap(began).Took
	stopLoad()
	if err == nil && e.killsHost {
		err = c.start(ctx, victim)
	}
	return gap, result.Steps, err
}

// checkpoint lets every event begin with clean buffers. It also avoids clones: pg_rewind 15 can fail on a server that
// was killed before the first checkpoint after its promotion.
func (c *loadedCluster) checkpoint(ctx context.Context) error {
	return c.runSQL(ctx, c.system, "CHECKPOINT")
}

// startLoad starts pgbench and the competing work, and returns after the warm-up. pgbench exits when its sessions end.
func (c *loadedCluster) startLoad(ctx context.Context, hasCompetition bool) (stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var jobs sync.WaitGroup
	stop = func() { cancel(); jobs.Wait() }
	exited := make(chan error, 1)
	jobs.Go(func() {
		_, err := c.runTool(ctx, "pgbench", "-n", "-M", "prepared", "-c", loadClients, "-T", "3600", c.clientDSN)
		exited <- err
	})
	if hasCompetition {
		for range runtime.NumCPU() {
			jobs.Go(func() { _ = exec.CommandContext(ctx, "sha256sum", "/dev/zero").Run() })
		}
		jobs.Go(func() {
			for ctx.Err() == nil {
				_ = exec.CommandContext(ctx, "dd", "if=/dev/zero", "of="+filepath.Join(c.dir, "competitor"), "bs=1M",
					"count=64", "conv=fsync,notrunc").Run()
			}
		})
	}
	select {
	case err := <-exited:
		stop()
		return nil, fmt.Errorf("the load ended early: %w", err)
	case <-time.After(loadWarmUp):
		return stop, nil
	}
}

func (c *loadedCluster) checkNoLoss(ctx context.Context) error {
	conn, err := pgx.Connect(ctx, c.clientDSN)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	var present []int64
	if err := conn.QueryRow(ctx, "SELECT array_agg(n) FROM numbers").Scan(&present); err != nil {
		return err
	}
	if tally := c.ledger.Tally(present); tally.Lost > 0 {
		return fmt.Errorf("%d of %d acknowledged rows are lost", tally.Lost, tally.Acknowledged)
	}
	return nil
}
