package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

type options struct {
	exe, dir, out, pgBin   string
	scenario, only         string
	backupScript           string
	total                  time.Duration
	seed                   uint64
	early, citus, planOnly bool
	matrix                 matrixOptions
}

// init locks the main thread so that it stays in its original network namespace, which counts as the namespace of the
// process. Goroutines that enter another namespace then run on other threads. Otherwise this program could appear to
// belong to a host, and a fault would stop or kill it together with that host.
func init() { runtime.LockOSThread() }

func main() {
	if err := mainErr(os.Args[1:]); err != nil {
		_, innerFailed := errors.AsType[*exec.ExitError](err)
		if !innerFailed { // Otherwise the inner process has printed the error.
			fmt.Fprintln(os.Stderr, "chaos:", err)
		}
		code := 1
		if errors.Is(err, errStalled) && !innerFailed {
			code = exitStalled
		}
		os.Exit(code) //nolint:forbidigo // a program's main
	}
}

func mainErr(args []string) error {
	o, err := parse(args)
	if err != nil {
		return err
	}
	if o.matrix.filter != "" {
		return runMatrix(o, args)
	}
	if o.scenario == "list" {
		fmt.Fprint(os.Stdout, listScenarios())
		return nil
	}
	if o.planOnly {
		for _, f := range planFaults(o.seed, o.total, excludedKinds(o.early, nil)) {
			fmt.Fprintln(os.Stdout, f)
		}
		return nil
	}
	if o.scenario == "all" {
		return runAllScenarios(args)
	}
	if ran, err := runWithRetries(sandbox, args); ran || err != nil {
		return err
	}
	ctx, cancel := parentContext()
	defer cancel()
	return runOnce(ctx, o)
}

// runAllScenarios runs every scenario in sequence.
func runAllScenarios(args []string) error {
	var errs []error
	for _, s := range scenarios {
		_, err := runWithRetries(sandbox, append(slices.Clone(args), "-scenario", s.name))
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func parse(args []string) (options, error) {
	o := options{dir: os.Getenv(insideVar)}
	f := flag.NewFlagSet("chaos", flag.ContinueOnError)
	minutes := f.Float64("minutes", 2, "duration of fault injection, in minutes")
	f.Uint64Var(&o.seed, "seed", 1, "seed for the random faults")
	early := f.String("early", "auto", "early failover: on, off, or auto (on for even seeds); when it is off, "+
		"local writes and plain reads are also checked, and faults that suspend the sentinel are skipped")
	f.StringVar(&o.scenario, "scenario", "",
		`run this scenario instead of random faults; "all" runs every scenario, and "list" lists them`)
	f.StringVar(&o.only, "only", "", "inject only these kinds of the scenario's faults, separated by commas")
	f.BoolVar(&o.citus, "citus", true, "use Citus, and add clients that connect through the coordinator")
	f.StringVar(&o.backupScript, "backups", "", "take backups with this script, and end with a restore")
	f.BoolVar(&o.planOnly, "plan", false, "print the faults for the seed and exit")
	f.StringVar(&o.exe, "matriarch", "bin/matriarch", "path of the matriarch binary")
	f.StringVar(&o.out, "out", "chaos-out", "directory for the trace, and for the logs of a failed run")
	f.StringVar(&o.pgBin, "pg-bin", os.Getenv("MATRIARCH_PG_BIN"),
		"directory of the PostgreSQL binaries (default: the newest installed version)")
	o.matrix.addFlags(f)
	if err := f.Parse(args); err != nil {
		return o, err
	}
	switch *early {
	case "on", "off":
		o.early = *early == "on"
	case "auto":
		o.early = o.seed%2 == 0
	default:
		return o, fmt.Errorf("-early %q must be on, off or auto", *early)
	}
	o.total = time.Duration(*minutes * float64(time.Minute))
	if o.matrix.filter == "" {
		o.out = filepath.Join(o.out, fmt.Sprintf("seed-%d", o.seed))
	}
	if o.scenario != "" && o.scenario != "list" && o.scenario != "all" {
		s, err := o.selectScenario()
		if err != nil {
			return o, err
		}
		o.early, o.total, o.out = s.early, s.duration(), filepath.Join(filepath.Dir(o.out), s.name)
	} else if o.only != "" {
		return o, errors.New("-only requires the name of one scenario")
	}
	var err error
	for _, path := range []*string{&o.exe, &o.out} {
		*path, err = filepath.Abs(*path)
		if err != nil {
			return o, err
		}
	}
	return o, nil
}

func (o options) selectScenario() (scenario, error) {
	s, err := scenarioNamed(o.scenario)
	if err != nil || o.only == "" {
		return s, err
	}
	return s.only(strings.Split(o.only, ","))
}

// faults returns the faults of the selected scenario or, without a scenario, those generated from the seed.
func (o options) faults(m machine) ([]fault, scenario, error) {
	if o.scenario == "" {
		return planFaults(o.seed, o.total, excludedKinds(o.early, m.missingFeatures())), scenario{}, nil
	}
	s, err := o.selectScenario()
	leave := excludedKinds(o.early, m.missingFeatures())
	for _, f := range s.faults {
		if leave[f.kind] {
			err = fmt.Errorf("scenario %s needs %q: %s", s.name, f.kind, m)
		}
	}
	return s.faults, s, err
}

func (o options) runName() string {
	if o.scenario != "" {
		return "scenario " + o.scenario
	}
	return fmt.Sprintf("seed %d", o.seed)
}

// trace is a timestamped log of the run.
type trace struct {
	mu    sync.Mutex
	began time.Time
	out   io.Writer
}

func (t *trace) logf(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	line := fmt.Sprintf("%s %8.3fs %s\n", now.UTC().Format("15:04:05.000"), now.Sub(t.began).Seconds(),
		fmt.Sprintf(format, args...))
	_, _ = io.WriteString(t.out, line)
}

// keepLogsGap is the write gap above which the logs are saved even if the run passes.
const keepLogsGap = 10 * time.Second

// runOnce creates a cluster, injects the faults and reports the result.
func runOnce(ctx context.Context, o options) error {
	if err := os.MkdirAll(o.out, 0o755); err != nil { //nolint:gosec // the results are not secret
		return err
	}
	file, err := os.Create(filepath.Join(o.out, "trace.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	tr := &trace{began: time.Now(), out: io.MultiWriter(file, os.Stderr)}
	net, err := newNetwork(len(groupOf))
	if err != nil {
		return err
	}
	m := thisMachine(o.dir)
	tr.logf("%s", m)
	faults, s, err := o.faults(m)
	if err != nil {
		return err
	}
	f, err := newLab(o, shape{groupOf: groupOf}, m, tr)
	if err != nil {
		return err
	}
	v, err := f.run(ctx, o, net, faults)
	if err != nil {
		v.addViolation("%v", err)
	}
	inconclusive := s.checkLimits(v)
	tr.logf("%s", v.summary(o, len(faults)))
	if s.measured {
		tr.logf("%s", v.outageReport())
	}
	if len(v.violations) == 0 {
		if inconclusive != nil {
			return inconclusive
		}
		if v.longestGap() > keepLogsGap {
			return f.saveLogs(o.out)
		}
		return nil
	}
	for _, b := range v.violations {
		tr.logf("FAILED: %s", b)
	}
	return errors.Join(fmt.Errorf("%s failed: see %s", o.runName(), o.out), f.saveLogs(o.out))
}
