package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// options holds the command-line flags, which the Makefile sets from its variables.
type options struct {
	exe, dir, out, pgBin string
	members              int // the number of nodes in the target worker group
	runs, backupGB       int
	busyLoops            int // per core
	idle, load, proxy    bool
	steady               bool
	databases, shards    int // for idle
	proxyMode            string
	oldPGBin             string // for the benchmark of a major upgrade
	upgradeSizes         string
	scenarios            []scenario
	peers                []string
	coord                []string
	log                  *os.File
}

func main() {
	if err := mainErr(); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1) //nolint:forbidigo // a program's main
	}
}

func mainErr() error {
	o, err := parse(os.Args[1:])
	if err != nil {
		return err
	}
	if ran, err := sandbox(); ran || err != nil {
		if _, reported := errors.AsType[*exec.ExitError](err); reported {
			os.Exit(1) //nolint:forbidigo // the inner process has printed the error
		}
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := parentContext(ctx)
	defer cancel()
	return bench(ctx, o)
}

func parse(args []string) (options, error) {
	o := options{log: os.Stderr}
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.StringVar(&o.exe, "matriarch", "bin/matriarch", "path of the matriarch binary")
	f.StringVar(&o.dir, "dir", "/var/tmp/matriarch-bench", "directory for the clusters; removed at the end")
	f.StringVar(&o.out, "out", "bench-out", "directory for results.json, table.txt and the charts")
	f.StringVar(&o.pgBin, "pg-bin", os.Getenv("MATRIARCH_PG_BIN"),
		"directory of the PostgreSQL binaries (default: the newest installed version)")
	f.IntVar(&o.runs, "runs", 5, "number of runs of each scenario")
	f.IntVar(&o.backupGB, "backup", 0,
		"instead of the scenarios, measure archiving, restore points, and a restore of this many GB")
	f.BoolVar(&o.idle, "idle", false, "instead of the scenarios, measure the CPU time of idle nodes")
	f.IntVar(&o.databases, "databases", 1, "with -idle, the number of Citus databases")
	f.IntVar(&o.shards, "shards", 0, "with -idle, the number of additional shards")
	f.BoolVar(&o.steady, "steady", false, "instead of the scenarios, compare the speed of healthy clusters")
	f.BoolVar(&o.load, "load", false, "instead of the scenarios, measure a cluster without Citus under pgbench")
	f.BoolVar(&o.proxy, "proxy", false, "instead of the scenarios, compare the proxy and the gateway with HAProxy")
	f.IntVar(&o.busyLoops, "starved", 0,
		"instead of the scenarios, count the failovers beside this many busy loops per core")
	f.StringVar(&o.oldPGBin, "upgrade", "",
		"instead of the scenarios, measure a major upgrade from the PostgreSQL binaries in this directory")
	f.StringVar(&o.upgradeSizes, "megabytes", "100,5000", "with -upgrade, the comma-separated sizes of the data")
	f.StringVar(&o.proxyMode, "proxy-mode", "move", "with -load, the mode of the proxies: move or pass")
	f.IntVar(&o.members, "members", 2, "number of nodes in worker group 1")
	names := f.String("scenarios", "", "comma-separated scenarios to run (default: all)")
	peers := f.String("peer", "",
		"comma-separated systems to compare with: patroni, and patroni-fast with its shortest timeouts")
	floor := f.Bool("floor", false, "compare switchovers with the same steps performed manually")
	coord := f.String("coordinator", "", "comma-separated host:port addresses of a proxy through which "+
		"Matriarch's clients reach the coordinator's primary (default: connect directly)")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	var err error
	o.scenarios, err = selectScenarios(*names)
	if err != nil {
		return o, err
	}
	if o.runs < 1 {
		return o, fmt.Errorf("invalid -runs %d: must be at least 1", o.runs)
	}
	comma := func(r rune) bool { return r == ',' || r == ' ' }
	o.peers, o.coord = strings.FieldsFunc(*peers, comma), strings.FieldsFunc(*coord, comma)
	for _, peer := range o.peers {
		if _, isKnown := patroniPeers[peer]; !isKnown {
			return o, fmt.Errorf("unknown peer %q: use patroni or patroni-fast", peer)
		}
	}
	if o.members < 2 || o.members > 9 || o.members > 2 && len(o.peers) > 0 {
		return o, fmt.Errorf("invalid -members %d: must be 2 to 9, and exactly 2 with -peer", o.members)
	}
	if *floor {
		o.peers = append(o.peers, manualName)
	}
	if o.busyLoops > 0 && (*floor || len(o.peers) > 1) {
		return o, errors.New("-starved accepts at most one peer, and not -floor")
	}
	if (o.steady || o.idle) && *floor {
		return o, errors.New("-steady and -idle do not accept -floor")
	}
	if o.steady && (o.runs < 3 || len(o.peers) > 1) {
		return o, errors.New("-steady needs at least 3 runs, and accepts at most one peer")
	}
	if o.pgBin == "" {
		found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
		if len(found) == 0 {
			return o, errors.New("PostgreSQL not found in /usr/lib/postgresql: " +
				"specify the directory of its binaries with -pg-bin or MATRIARCH_PG_BIN")
		}
		o.pgBin = found[len(found)-1]
	}
	for _, path := range []*string{&o.exe, &o.dir, &o.out} {
		*path, err = filepath.Abs(*path)
		if err != nil {
			return o, err
		}
	}
	return o, nil
}

// bench runs all scenarios with each system in turn. It writes the results even if it is interrupted.
func bench(ctx context.Context, o options) error {
	unlock, err := lockDirectory(o.dir)
	if err != nil {
		return err
	}
	defer unlock()
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return fmt.Errorf("results: %w", err)
	}
	if o.idle {
		return benchIdle(ctx, o)
	}
	if o.steady {
		return benchSteady(ctx, o)
	}
	if o.load {
		return benchLoad(ctx, o)
	}
	if o.proxy {
		return benchProxy(ctx, o)
	}
	if o.oldPGBin != "" {
		return benchUpgrade(ctx, o)
	}
	if o.busyLoops > 0 {
		return benchStarved(ctx, o)
	}
	if o.backupGB > 0 {
		return benchBackups(ctx, o)
	}
	res := &results{At: time.Now().UTC(), Runs: o.runs, Machine: describeMachine(o.pgBin), Systems: map[string]string{}}
	var errs []error
	for _, name := range append([]string{"matriarch"}, o.peers...) {
		f, err := newSystem(name, o)
		if err == nil {
			err = runScenarios(ctx, o, name, f, res)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(append(errs, writeResults(o, res))...)
}

func newSystem(name string, o options) (system, error) {
	if timeouts, isPatroni := patroniPeers[name]; isPatroni {
		return newPatroni(o, timeouts)
	}
	if name == manualName {
		return newManualSwitchover(o), nil
	}
	return newMatriarch(o), nil
}

// lockDirectory creates and locks the work directory. The returned function removes the directory and releases the
// lock.
func lockDirectory(dir string) (func(), error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("directory: %w", err)
	}
	info, err := os.Lstat(dir)
	if err != nil || !info.IsDir() || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() || info.Mode()&0o022 != 0 {
		return nil, fmt.Errorf("another user can change %s: remove it, or specify another directory with -dir", dir)
	}
	lock, err := os.OpenFile(filepath.Join(dir, ".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("directory: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = lock.Close()
		return nil, fmt.Errorf("another bench is running in %s: specify another directory with -dir, or wait", dir)
	}
	return func() { _ = os.RemoveAll(dir); _ = lock.Close() }, nil
}

// runScenarios cycles through the scenarios, so that changes in machine load affect all of them equally. The cluster is
// replaced after a failed run.
func runScenarios(ctx context.Context, o options, name string, f system, res *results) (err error) {
	defer func() { err = errors.Join(err, f.down(context.WithoutCancel(ctx))) }()
	res.Systems[name], err = f.describe(ctx)
	if err != nil {
		return err
	}
	var st *testCluster
	for n := 1; n <= o.runs; n++ {
		for _, sc := range o.scenarios {
			if name == manualName && sc.kill != "" {
				continue
			}
			if st == nil {
				st, err = newTestCluster(ctx, o, name, f)
				if err != nil {
					return err
				}
				res.setCitusVersion(st.citus)
			}
			r, err := st.runScenario(ctx, sc, n)
			if err != nil {
				r.Failed, r.Clients = err.Error(), nil
				fmt.Fprintf(o.log, "%s, %s, run %d FAILED: %v (logs in %s)\n",
					name, sc.Title, n, err, keepLogs(o, f, r))
				st = nil
			} else {
				fmt.Fprintln(o.log, r.progressLine(sc))
			}
			if h, ok := f.(*manualSwitchover); ok && h.isUsed() {
				st = nil
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			res.Each = append(res.Each, r)
		}
	}
	return nil
}

func newTestCluster(ctx context.Context, o options, name string, f system) (*testCluster, error) {
	began := time.Now()
	if err := f.down(ctx); err != nil {
		return nil, err
	}
	if err := f.up(ctx); err != nil {
		return nil, fmt.Errorf("%w (logs in %s)", err, keepLogs(o, f, run{System: name, Scenario: "up"}))
	}
	st := &testCluster{system: f, name: name, lastFailure: map[int]time.Time{}}
	if m, isMatriarch := f.(*matriarch); isMatriarch {
		st.coord = o.coord
		if slices.Contains(o.peers, manualName) {
			st.holdingProxies = m.listProxies()
		}
		if err := o.runSQL(ctx, m, createProxyRoleSQL); err != nil {
			return nil, err
		}
	}
	dsn, err := f.dsn(f.hosts(coordinator))
	if err != nil {
		return nil, err
	}
	st.slots, st.citus, err = createTables(ctx, dsn)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(o.log, "%s: all nodes are up after %.1f s\n", name, time.Since(began).Seconds())
	return st, nil
}

// keepLogs copies the logs of a failed run to the output directory, and returns their location.
func keepLogs(o options, f system, r run) string {
	dir := filepath.Join(o.out, fmt.Sprintf("failed-%s-%s-%d", r.System, r.Scenario, r.N))
	for _, file := range f.logs() {
		b, err := os.ReadFile(file)
		if err == nil && os.MkdirAll(dir, 0o755) == nil {
			_ = os.WriteFile(filepath.Join(dir, filepath.Base(filepath.Dir(file))+".log"), b, 0o644)
		}
	}
	return dir
}

func writeResults(o options, res *results) error {
	res.summarise(o.scenarios)
	b, err := json.MarshalIndent(res, "", " ")
	if err != nil {
		return fmt.Errorf("results: %w", err)
	}
	if err := os.WriteFile(filepath.Join(o.out, "results.json"), append(b, '\n'), 0o644); err != nil {
		return fmt.Errorf("results: %w", err)
	}
	for _, sc := range o.scenarios {
		if err := drawScenario(o.out, sc, res); err != nil {
			return err
		}
	}
	text := res.table(o.scenarios)
	if err := os.WriteFile(filepath.Join(o.out, "table.txt"), []byte(text), 0o644); err != nil {
		return fmt.Errorf("results: %w", err)
	}
	_, err = os.Stdout.WriteString(text)
	return err
}
