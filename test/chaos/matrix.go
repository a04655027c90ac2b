package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	matriarchSystem, patroniSystem = "matriarch", "patroni"
	// A client connects to a gateway on its own host, to a proxy on a surviving host, or with a string that lists all
	// hosts.
	gatewayRoute, proxyRoute, stringRoute = "gateway", "proxy", "string"
	// A matrix's name is also that of its flag, its report and its directory.
	failureMatrix, loadMatrix = "failures", "loads"
)

// matrixOptions are the flags of the failure matrix and the load matrix.
type matrixOptions struct {
	name                string // name is failureMatrix or loadMatrix.
	filter, peer        string
	jobs                int
	hold, giveUp        time.Duration
	onlyPeer, keepsLogs bool
}

func (o *matrixOptions) addFlags(f *flag.FlagSet) {
	for name, title := range map[string]string{failureMatrix: "failure matrix", loadMatrix: "load matrix"} {
		usage := `run the cases of the ` + title + ` that match this regular expression, or "all"; "list" lists them`
		f.Func(name, usage, func(filter string) error {
			o.name = name
			o.filter = filter
			return nil
		})
	}
	f.StringVar(&o.peer, "peer", "", `with a matrix, also measure this system: "patroni"`)
	f.BoolVar(&o.onlyPeer, "only-peer", false, "with -peer, do not measure Matriarch")
	f.IntVar(&o.jobs, "jobs", 1, "with a matrix, the number of cases that run at a time")
	f.DurationVar(&o.hold, "hold", 0, "with -failures, watch the clients for at least this long after the fault; "+
		"with -loads, the duration of a load that has no natural end (default: 45s)")
	f.DurationVar(&o.giveUp, "give-up", 0,
		"with -failures, stop waiting for blocked clients after this long (default: 25s, or 45s for Patroni)")
	f.BoolVar(&o.keepsLogs, "keep-logs", false, "with a matrix, also keep the nodes' logs of cases that pass")
}

// limits are the longest gaps between commits that Matriarch promises for each route.
type limits struct{ viaGateway, viaProxy, viaString time.Duration }

var (
	crashLimits = limits{2 * time.Second, 2 * time.Second, 2 * time.Second}
	hostLimits  = limits{5 * time.Second, 5 * time.Second, 12 * time.Second}
	hangLimits  = limits{10 * time.Second, 10 * time.Second, 14 * time.Second}
)

// failure is what happens to the victim of a case.
type failure struct {
	name   string
	kinds  []string // These faults are injected together.
	limits limits
	// If pause is set, the failure ends after this time. It must cause no failover, and no error through the gateway.
	pause time.Duration
}

var failures = []failure{
	{"crash-postmaster", []string{"kill postmaster"}, crashLimits, 0},
	{"crash-agent", []string{"kill agent"}, crashLimits, 0},
	{"crash-proxy", []string{"kill proxy"}, crashLimits, 0},
	{"crash-all", []string{"kill all"}, crashLimits, 0},
	{"power", []string{"power cut"}, hostLimits, 0},
	{"freeze", []string{"unplug", "freeze host"}, hostLimits, 0},
	{"cut", []string{"cut node"}, hostLimits, 0},
	{"reject", []string{"reject node"}, hostLimits, 0},
	{"drop-in", []string{"cut to"}, hostLimits, 0},
	{"drop-out", []string{"cut from"}, hostLimits, 0},
	{"disk", []string{"disk hangs"}, hangLimits, 0},
	{"hang", []string{"stop postgres"}, hangLimits, 0},
	{"pause", []string{"unplug"}, hostLimits, 2 * time.Second},
}

// The first node of each group is its primary.
var (
	threeShape = shape{groupOf: []int{0, 0, 0}, usesDefaults: true}
	pairShape  = shape{groupOf: []int{0, 0, arbiterGroup}, usesDefaults: true}
	citusShape = shape{groupOf: []int{0, 0, 1, 1}, usesDefaults: true}
)

// victim is the host that fails, and its cluster.
type victim struct {
	name     string
	shape    shape
	host     int
	survivor int    // This host's proxy serves proxyRoute.
	leaders  []int  // The first voter among these hosts leads Raft.
	omitted  string // These failures would show nothing that other cases do not.
}

var victims = []victim{
	{"three/primary", threeShape, h1, h2, []int{h3}, ""},
	{"three/standby", threeShape, h2, h3, []int{h3}, omittedVariants + " reject pause"},
	{"three/leader", threeShape, h3, h2, []int{h3}, "crash-postmaster crash-proxy freeze reject hang"},
	{"three/primary-leader", threeShape, h1, h2, []int{h1}, "crash-postmaster crash-proxy freeze hang"},
	{"pair/primary", pairShape, h1, h2, []int{h2}, "crash-agent crash-proxy freeze drop-in drop-out"},
	{"pair/standby", pairShape, h2, h1, []int{h2}, "crash-agent crash-proxy freeze reject pause"},
	{"citus/coordinator", citusShape, h1, h2, []int{h2, h4}, omittedVariants + " pause"},
	{"citus/worker", citusShape, h3, h2, []int{h2, h4}, omittedVariants},
	{"citus/worker-standby", citusShape, h4, h2, []int{h2, h4}, omittedVariants + " cut reject pause"},
}

// omittedVariants are the less common forms of a crash and of a lost host.
const omittedVariants = "crash-agent crash-proxy crash-all freeze drop-in drop-out"

// listStagedCases returns the cases that need a victim or a preparation of their own.
func listStagedCases() (cases []matrixCase) {
	add := func(v victim, name, kind string, l limits) {
		cases = append(cases, matrixCase{victim: v, failure: failure{name, []string{kind}, l, 0}})
	}
	primary, standby, volumes := victims[0], victims[1], victims[0]
	volumes.name, volumes.shape.hasWALDisk = "volumes/primary", true
	add(volumes, "data-disk", "disk hangs", hangLimits)
	add(volumes, "wal-disk", "WAL disk hangs", hangLimits)
	volumes.shape.hasTablespace = true
	add(volumes, "tablespace-disk", "tablespace disk hangs", hangLimits)
	add(primary, hungPostmaster, "freeze postmaster", hangLimits)
	add(victim{"lagging/standby", threeShape, h2, h1, []int{h1}, ""}, "reboot", "reboot beside lag", hangLimits)
	for _, stage := range switchoverStages {
		add(primary, "switchover-"+stage, "switchover at: "+stage, hostLimits)
		add(standby, "switchover-"+stage, "switchover at: "+stage, hostLimits)
	}
	for _, stage := range failoverStages {
		add(primary, "failover-"+stage, "failover at: "+stage, hostLimits)
		add(standby, "failover-"+stage, "failover at: "+stage, hostLimits)
	}
	return cases
}

// hungPostmaster names the failure that only new clients notice.
const hungPostmaster = "hang-postmaster"

// matrixCase is one failure of one host, or one load, under one system.
type matrixCase struct {
	system  string
	victim  victim
	failure failure
	load    *loadCase // load is nil in the failure matrix.
}

func (c matrixCase) name() string {
	if c.load != nil {
		return c.load.name
	}
	return c.victim.name + "/" + c.failure.name
}

// listCases returns all cases of the selected matrix, without a system.
func (o matrixOptions) listCases() (cases []matrixCase) {
	if o.name == loadMatrix {
		for i := range loads {
			cases = append(cases, matrixCase{victim: loadVictim, load: &loads[i]})
		}
		return cases
	}
	for _, v := range victims {
		for _, f := range failures {
			if !slices.Contains(strings.Fields(v.omitted), f.name) {
				cases = append(cases, matrixCase{victim: v, failure: f})
			}
		}
	}
	if o.peer == "" { // The stages are Matriarch's own.
		cases = append(cases, listStagedCases()...)
	}
	return cases
}

// outDir returns the directory of the case's result and logs.
func (c matrixCase) outDir(o options) string {
	return filepath.Join(o.out, o.matrix.name, c.system, strings.ReplaceAll(c.name(), "/", "_"))
}

func (o matrixOptions) selectCases() ([]matrixCase, error) {
	if o.peer != "" && o.peer != patroniSystem {
		return nil, fmt.Errorf("-peer %q must be %s", o.peer, patroniSystem)
	}
	filter, err := regexp.Compile(o.filter)
	if err != nil {
		return nil, fmt.Errorf("-%s: %w", o.name, err)
	}
	var cases []matrixCase
	for _, c := range o.listCases() {
		if o.filter != "all" && o.filter != "list" && !filter.MatchString(c.name()) {
			continue
		}
		if !o.onlyPeer {
			c.system = matriarchSystem
			cases = append(cases, c)
		}
		if o.peer != "" && c.failure.name != "crash-proxy" { // Patroni's hosts have no proxy.
			c.system = o.peer
			cases = append(cases, c)
		}
	}
	if len(cases) == 0 {
		return nil, fmt.Errorf("no case matches %q: use -%s list", o.filter, o.name)
	}
	return cases, nil
}

// runMatrix runs the selected cases and prints the report. Inside a sandbox, exactly one case is selected.
func runMatrix(o options, args []string) error {
	cases, err := o.matrix.selectCases()
	switch {
	case err != nil:
		return err
	case o.dir != "":
		return cases[0].runAndSave(o)
	case o.matrix.filter == "list":
		for _, c := range cases {
			fmt.Fprintln(os.Stdout, c.name())
		}
		return nil
	}
	results := runCases(o, args, cases)
	report := formatMatrix(o.matrix.name, results)
	fmt.Fprint(os.Stdout, "\n"+report)
	err = os.WriteFile(filepath.Join(o.out, o.matrix.name+".md"), []byte(report), 0o600)
	if slices.ContainsFunc(results, caseResult.failsRun) {
		return errors.Join(err, fmt.Errorf("some cases failed: see %s", filepath.Join(o.out, o.matrix.name)))
	}
	return err
}

// runCases runs each case in its own sandbox, and prints a line when it finishes.
func runCases(o options, args []string, cases []matrixCase) []caseResult {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	results := make([]caseResult, len(cases))
	slots := make(chan struct{}, max(o.matrix.jobs, 1))
	var wg sync.WaitGroup
	for i, c := range cases {
		runsAlone := c.load != nil && c.load.usesAllCPUs
		if runsAlone {
			wg.Wait()
		}
		slots <- struct{}{}
		r := &results[i]
		r.matrixCase = c
		wg.Go(func() {
			defer func() { <-slots }()
			if ctx.Err() != nil {
				r.Error = "the run was interrupted"
				return
			}
			if err := c.runInSandbox(o, args, r); err != nil {
				r.Error = err.Error()
			}
			fmt.Fprintln(os.Stdout, r.formatLine())
		})
		if runsAlone {
			wg.Wait()
		}
	}
	wg.Wait()
	return results
}

func (c matrixCase) runInSandbox(o options, args []string, r *caseResult) error {
	dir := c.outDir(o)
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o750)); err != nil {
		return err
	}
	selection := []string{"-" + o.matrix.name, "^" + c.name() + "$", "-only-peer"}
	if c.system == matriarchSystem {
		selection[2] = "-peer="
	}
	if _, err := sandbox(slices.Concat(args, selection)); err != nil {
		return err
	}
	saved, err := os.ReadFile(filepath.Join(dir, resultFile))
	if err != nil {
		return err
	}
	return json.Unmarshal(saved, r)
}
