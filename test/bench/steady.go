package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"matriarch/internal/cli/demo/process"
	"matriarch/internal/util/poll"
)

const (
	// steadySettleTime lets a manager finish the work that its suspension has caused.
	steadySettleTime = 7 * time.Second
	// steadyWarmUp is the beginning of each run of pgbench, in which Citus connects to the workers. It is not counted.
	steadyWarmUp = time.Second
	// suspendedTTL is a lease that outlasts the turns of the other contenders. It changes no interval of either
	// manager.
	suspendedTTL = 60

	steadyTableSQL = `CREATE TABLE accounts (id int PRIMARY KEY, balance int) WITH (fillfactor = 50);
		SELECT create_distributed_table('accounts', 'id', shard_count => 8);
		INSERT INTO accounts SELECT generate_series(1, 10000), 0`
	updateScript = "\\set id random(1, 10000)\nUPDATE accounts SET balance = balance + 1 WHERE id = :id;\n"
	readScript   = "\\set id random(1, 10000)\nSELECT balance FROM accounts WHERE id = :id;\n"
)

// steadyMetrics are the titles of the values that one turn yields.
var steadyMetrics = []string{
	"latency at 100 updates/s, median (ms)", "the same, p99 (ms)", "the same, CPU time per update (ms)",
	"updates/s, 8 clients", "reads/s, 8 clients",
}

// contender is a cluster, or a part of one, that has the machine to itself during its turns.
type contender struct {
	name    string
	cluster system
	// isUnmanaged means that only the cluster's PostgreSQL servers run.
	isUnmanaged bool
	turns       [][]float64 // the values of steadyMetrics in each turn
	primaries   []string    // by group, as of the first turn
}

func (c *contender) runs(p process.Process) bool {
	return c.cluster.owns(p) && (!c.isUnmanaged || strings.Contains(p.Cwd, "pgdata"))
}

// benchSteady compares the speed of healthy clusters: Matriarch's, the same servers without their agents, and the
// peer's. The contenders take short turns, and are suspended in between, so that a slow minute affects all of them.
// The turn without agents follows Matriarch's, so it is the only one that finds its servers already running.
func benchSteady(ctx context.Context, o options) (err error) {
	m := newMatriarch(o)
	contenders := []*contender{{name: "matriarch", cluster: m}, {name: "no manager", cluster: m, isUnmanaged: true}}
	for _, name := range o.peers {
		timeouts := patroniPeers[name]
		timeouts.TTL = suspendedTTL
		p, err := newPatroni(o, timeouts)
		if err != nil {
			return err
		}
		contenders = append(contenders, &contender{name: name, cluster: p})
	}
	for _, c := range contenders {
		if c.isUnmanaged {
			continue
		}
		defer func() { err = errors.Join(err, c.cluster.down(context.WithoutCancel(ctx))) }()
		if err := createSteadyCluster(ctx, o, c.cluster); err != nil {
			return fmt.Errorf("%s: %w (logs in %s)", c.name, err, keepLogs(o, c.cluster, run{System: c.name}))
		}
	}
	for round := range o.runs {
		for _, c := range contenders {
			values, err := c.takeTurn(ctx, o, contenders)
			if err != nil {
				return fmt.Errorf("%s: %w (logs in %s)", c.name, err, keepLogs(o, c.cluster, run{System: c.name}))
			}
			fmt.Fprintf(o.log, "round %d, %s: %.2f\n", round+1, c.name, values)
			c.turns = append(c.turns, values)
		}
	}
	var text strings.Builder
	writeSteadyTable(&text, contenders)
	fmt.Fprint(os.Stdout, text.String())
	return os.WriteFile(filepath.Join(o.out, "steady.txt"), []byte(text.String()), 0o644)
}

func createSteadyCluster(ctx context.Context, o options, s system) error {
	if err := errors.Join(s.down(ctx), s.up(ctx)); err != nil {
		return err
	}
	if m, ok := s.(*matriarch); ok {
		if err := m.setAndRestart(ctx, fmt.Sprintf("ttl=%ds", suspendedTTL)); err != nil {
			return err
		}
	}
	return o.runSQL(ctx, s, steadyTableSQL)
}

// runSQL runs statements on the coordinator, as the superuser.
func (o options) runSQL(ctx context.Context, s system, sql string) error {
	dsn, err := s.dsn(s.hosts(coordinator))
	if err == nil {
		_, err = o.runTool(ctx, "psql", "-c", sql, dsn)
	}
	return err
}

// takeTurn suspends the other contenders, and returns the values of steadyMetrics.
func (c *contender) takeTurn(ctx context.Context, o options, all []*contender) ([]float64, error) {
	if err := c.runAlone(all); err != nil {
		return nil, err
	}
	if !c.isUnmanaged {
		if err := errors.Join(c.cluster.waitHealthy(ctx), c.checkSamePrimaries(ctx)); err != nil {
			return nil, err
		}
		poll.Sleep(ctx, steadySettleTime+rand.N(2*time.Second)) // A manager's loop may meet any part of the turn.
	}
	dsn, err := c.cluster.dsn(c.cluster.hosts(coordinator))
	if err != nil {
		return nil, err
	}
	const pacedTime, saturatedTime = 10 * time.Second, 2 * time.Second
	before, err1 := sumCPU(c.runs)
	paced, err2 := o.measureLatencies(ctx, dsn, updateScript, pacedTime, "--client=2", "--rate=100")
	after, err3 := sumCPU(c.runs)
	updates, err4 := o.measureLatencies(ctx, dsn, updateScript, saturatedTime, "--client=8")
	reads, err5 := o.measureLatencies(ctx, dsn, readScript, saturatedTime, "--client=8")
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		return nil, err
	}
	pacedUpdates := float64(len(paced)) * (pacedTime + steadyWarmUp).Seconds() / pacedTime.Seconds()
	return []float64{
		findQuantile(paced, 0.5), findQuantile(paced, 0.99), ms(after-before) / pacedUpdates,
		float64(len(updates)) / saturatedTime.Seconds(), float64(len(reads)) / saturatedTime.Seconds(),
	}, nil
}

// checkSamePrimaries returns an error if a suspension has caused a failover, which would distort the results.
func (c *contender) checkSamePrimaries(ctx context.Context) error {
	const groups = 3
	for group := range groups {
		name, err := c.cluster.primary(ctx, group)
		switch {
		case err != nil:
			return err
		case len(c.turns) == 0:
			c.primaries = append(c.primaries, name)
		case name != c.primaries[group]:
			return fmt.Errorf("group %d has failed over from %s to %s", group, c.primaries[group], name)
		}
	}
	return nil
}

// runAlone resumes the processes of c, and suspends those of the other contenders. It repeats the search, because a
// process may have started another one meanwhile.
func (c *contender) runAlone(all []*contender) error {
	isOther := func(p process.Process) bool {
		return !c.runs(p) && slices.ContainsFunc(all, func(other *contender) bool { return other.runs(p) })
	}
	err := errors.Join(suspendAll(isOther), suspendAll(isOther))
	own, listErr := process.List(c.runs)
	for _, p := range own {
		err = errors.Join(err, process.Signal(p.PID, syscall.SIGCONT))
	}
	return errors.Join(err, listErr)
}

// sumCPU returns the CPU time that the matching processes and their exited children have used.
func sumCPU(match func(process.Process) bool) (sum time.Duration, _ error) {
	all, err := process.List(match)
	for _, p := range all {
		sum += p.CPU + p.ReapedCPU
	}
	return sum, err
}

// measureLatencies runs a script with pgbench, and returns the latency of each transaction in milliseconds.
func (o options) measureLatencies(
	ctx context.Context, dsn, script string, duration time.Duration, args ...string,
) ([]float64, error) {
	dir, err := os.MkdirTemp(o.dir, "pgbench")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "script")
	if err := os.WriteFile(file, []byte(script), 0o644); err != nil {
		return nil, err
	}
	args = append(args, "--no-vacuum", "--protocol=prepared", "--file="+file, "--log", "--log-prefix="+dir+"/log",
		fmt.Sprintf("--time=%.0f", (duration+steadyWarmUp).Seconds()), dsn)
	if _, err := o.runTool(ctx, "pgbench", args...); err != nil {
		return nil, err
	}
	logs, _ := filepath.Glob(dir + "/log.*")
	if len(logs) != 1 {
		return nil, fmt.Errorf("pgbench wrote %d logs instead of one", len(logs))
	}
	text, err := os.ReadFile(logs[0])
	if err != nil {
		return nil, err
	}
	return parseLatencies(string(text), duration)
}

// parseLatencies returns the latencies, in milliseconds, of the transactions that ended within the last part of a log
// of pgbench. A line has the client, a number, the latency in microseconds, the script, and the end in seconds and
// microseconds.
func parseLatencies(log string, last time.Duration) (latencies []float64, _ error) {
	var end time.Time
	for _, line := range slices.Backward(strings.Split(strings.TrimSpace(log), "\n")) {
		var unused, latency, seconds, micros int64
		if _, err := fmt.Sscan(line, &unused, &unused, &latency, &unused, &seconds, &micros); err != nil {
			return nil, fmt.Errorf("invalid line %s in the log of pgbench: %w", strconv.Quote(line), err)
		}
		at := time.Unix(seconds, micros*1000)
		if end.IsZero() {
			end = at
		}
		if end.Sub(at) < last {
			latencies = append(latencies, float64(latency)/1000)
		}
	}
	return latencies, nil
}

// findQuantile returns the value that the given share of values does not exceed. There must be at least one value.
func findQuantile(values []float64, share float64) float64 {
	return slices.Sorted(slices.Values(values))[int(math.Ceil(share*float64(len(values))))-1]
}

// estimateRatio returns the geometric mean of the ratios a[i]/b[i], and its 95 % confidence interval by Student's
// t-distribution of their logarithms. There must be at least three ratios.
func estimateRatio(a, b []float64) (mean, low, high float64) {
	var sum, squares float64
	for i := range a {
		x := math.Log(a[i] / b[i])
		sum += x
		squares += x * x
	}
	n := float64(len(a))
	d := n - 1
	t := 1.96 + 2.372/d + 2.822/(d*d) + 2.556/(d*d*d) // the Cornish-Fisher expansion for d degrees of freedom
	margin := t * math.Sqrt(max(squares-sum*sum/n, 0)/d/n)
	return math.Exp(sum / n), math.Exp(sum/n - margin), math.Exp(sum/n + margin)
}

func (c *contender) listValues(metric int) (values []float64) {
	for _, turn := range c.turns {
		values = append(values, turn[metric])
	}
	return values
}

// writeSteadyTable prints each contender's medians, and then the ratios of the first contender to each of the others.
func writeSteadyTable(w io.Writer, contenders []*contender) {
	subject, others := contenders[0], contenders[1:]
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "medians of %d turns; ratios with 95 %% intervals", len(subject.turns))
	for _, c := range contenders {
		fmt.Fprintf(table, "\t%s", c.name)
	}
	for _, c := range others {
		fmt.Fprintf(table, "\t%s / %s", subject.name, c.name)
	}
	for metric, title := range steadyMetrics {
		fmt.Fprintf(table, "\n%s", title)
		for _, c := range contenders {
			fmt.Fprintf(table, "\t%.4g", spreadOf(c.listValues(metric)).Median)
		}
		for _, c := range others {
			mean, low, high := estimateRatio(subject.listValues(metric), c.listValues(metric))
			fmt.Fprintf(table, "\t%.2f (%.2f-%.2f)", mean, low, high)
		}
	}
	fmt.Fprintln(table)
	_ = table.Flush()
}
