package demo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

// Measurements contains the results of several benchmark runs. Times and resource usage are medians. A write gap is the
// longest time without an acknowledged write after a failure.
type Measurements struct {
	Runs                  int   `json:"runs"`
	UpMS                  int64 `json:"up_ms"`                    // time to create a healthy cluster
	WorkerPostmasterGapMS int64 `json:"gap_worker_postmaster_ms"` // after killing a worker's postmaster
	WorkerNodeGapMS       int64 `json:"gap_worker_node_ms"`       // after killing a whole worker node
	CoordinatorNodeGapMS  int64 `json:"gap_coordinator_node_ms"`
	// resident memory of agent and sentinel, on the largest node
	RSSKB             int64   `json:"rss_kb"`
	IdleCPU           float64 `json:"idle_cpu_percent"`     // all agents and sentinels, in percent of one core
	IdleCPUWithServer float64 `json:"idle_cpu_all_percent"` // all processes, including PostgreSQL
	Lost              int     `json:"lost"`                 // of all runs together
	Acknowledged      int     `json:"acknowledged"`         // of all runs together
	RunResults        []Run   `json:"run_results"`
}

// Run contains the measurements of one benchmark run: startup time, write gaps after failures, and idle resource usage.
type Run struct {
	StartupTime         time.Duration  `json:"up_ns"`
	WorkerPostmasterGap time.Duration  `json:"gap_worker_postmaster_ns"`
	WorkerNodeGap       time.Duration  `json:"gap_worker_node_ns"`
	CoordinatorNodeGap  time.Duration  `json:"gap_coordinator_node_ns"`
	RSSKB               int64          `json:"rss_kb"`
	CPU                 float64        `json:"idle_cpu_percent"`
	CPUAll              float64        `json:"idle_cpu_all_percent"`
	Tally               workload.Tally `json:"tally"`
}

// idleSampleTime is the period over which the CPU usage of the idle cluster is measured.
const idleSampleTime = 10 * time.Second

// Measure runs the failover benchmark the given number of times, each time in a new cluster. A run kills a worker's
// postmaster, a worker node and a coordinator node while a client writes. Measure returns ErrLost if an acknowledged
// write is missing.
func (d *Demo) Measure(ctx context.Context, runs int) (Measurements, error) {
	if d.Exists() {
		return Measurements{}, fmt.Errorf("%w in %s: remove it with 'matriarch demo down'", ErrExists, d.cfg.Dir)
	}
	f := Measurements{Runs: runs}
	for i := range runs {
		r, err := d.measureOnce(ctx)
		if err != nil {
			return f, fmt.Errorf("run %d of %d: %w", i+1, runs, err)
		}
		d.printf("run %d of %d: up %.1f s, gaps %d / %d / %d ms, lost %d of %d", i+1, runs, r.StartupTime.Seconds(),
			r.WorkerPostmasterGap.Milliseconds(), r.WorkerNodeGap.Milliseconds(),
			r.CoordinatorNodeGap.Milliseconds(), r.Tally.Lost, r.Tally.Acknowledged)
		f.RunResults = append(f.RunResults, r)
		f.Lost += r.Tally.Lost
		f.Acknowledged += r.Tally.Acknowledged
	}
	f.UpMS = median(f.RunResults, func(r Run) time.Duration { return r.StartupTime }).Milliseconds()
	f.WorkerPostmasterGapMS = median(f.RunResults,
		func(r Run) time.Duration { return r.WorkerPostmasterGap }).Milliseconds()
	f.WorkerNodeGapMS = median(f.RunResults, func(r Run) time.Duration { return r.WorkerNodeGap }).Milliseconds()
	f.CoordinatorNodeGapMS = median(f.RunResults,
		func(r Run) time.Duration { return r.CoordinatorNodeGap }).Milliseconds()
	f.RSSKB = median(f.RunResults, func(r Run) int64 { return r.RSSKB })
	f.IdleCPU = median(f.RunResults, func(r Run) float64 { return r.CPU })
	f.IdleCPUWithServer = median(f.RunResults, func(r Run) float64 { return r.CPUAll })
	if f.Lost > 0 {
		return f, fmt.Errorf("%w: %d", ErrLost, f.Lost)
	}
	return f, nil
}

func (d *Demo) measureOnce(ctx context.Context) (r Run, err error) {
	defer func() {
		if err != nil {
			d.saveLogs()
		}
		if derr := d.Down(context.WithoutCancel(ctx), false); err == nil {
			err = derr
		}
	}()
	r.StartupTime, err = d.Up(ctx, false)
	if err != nil {
		return r, err
	}
	if err = d.measureIdle(ctx, &r); err != nil {
		return r, err
	}
	w, err := d.beginWriting(ctx)
	if err != nil {
		return r, err
	}
	defer w.Stop()
	for _, failure := range []struct {
		group int
		only  string
		gap   *time.Duration
	}{{1, "postmaster", &r.WorkerPostmasterGap}, {1, "", &r.WorkerNodeGap}, {0, "", &r.CoordinatorNodeGap}} {
		n, err := d.findPrimary(ctx, failure.group)
		if err != nil {
			return r, err
		}
		*failure.gap, err = d.causeOutage(ctx, w, n, failure.only)
		if err != nil {
			return r, fmt.Errorf("%s %s: %w", n.Name, failure.only, err)
		}
		if err := d.restart(ctx, n); err != nil {
			return r, err
		}
	}
	w.Stop()
	r.Tally, err = d.tallyRows(ctx, w, "matriarch_demo")
	return r, err
}

// measureIdle measures the memory and CPU usage of the cluster without load, and stores the results in r.
func (d *Demo) measureIdle(ctx context.Context, r *Run) error {
	if !poll.Sleep(ctx, 3*time.Second) { // Let the load of the startup subside.
		return ctx.Err()
	}
	agents, all, _, err := d.readUsage()
	if err != nil {
		return err
	}
	from := time.Now()
	if !poll.Sleep(ctx, idleSampleTime) {
		return ctx.Err()
	}
	agents2, all2, rss, err := d.readUsage()
	if err != nil {
		return err
	}
	took := time.Since(from)
	r.CPU = percent(agents2-agents, took)
	r.CPUAll = percent(all2-all, took)
	r.RSSKB = rss
	return nil
}

func percent(cpu, took time.Duration) float64 { return 100 * cpu.Seconds() / took.Seconds() }

// readUsage measures the resources that the demo cluster uses. The result agents is the total CPU time of all agents
// and sentinels, and the result all also includes PostgreSQL. The result rss is the highest resident memory, in kB,
// that any node's agent and sentinel use together.
func (d *Demo) readUsage() (agents, all time.Duration, rss int64, err error) {
	ps, err := listProcesses()
	if err != nil {
		return 0, 0, 0, err
	}
	for _, n := range d.Nodes() {
		ids := n.findPids(ps)
		var own int64
		for _, p := range n.filterProcesses(ps) {
			all += p.CPU
			if p.PID == ids.Agent || p.PID == ids.Sentinel {
				agents += p.CPU
				own += p.RSS
			}
		}
		rss = max(rss, own)
	}
	return agents, all, rss, nil
}

// median returns the median of one metric over the runs. For an even number of runs, it returns the lower middle value.
func median[T cmp.Ordered](runs []Run, metric func(Run) T) (middle T) {
	var values []T
	for _, r := range runs {
		values = append(values, metric(r))
	}
	slices.Sort(values)
	if len(values) == 0 {
		return middle
	}
	return values[(len(values)-1)/2]
}
