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
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"matriarch/test/harness/full"
)

// stage is a set of packages that `go test` runs with the same flags.
type stage struct {
	name     string
	packages *regexp.Regexp // matches directories; nil stands for the packages that no other stage has
	timeout  time.Duration  // for each package; a last resort for tests that hang
	flags    []string
	env      []string
	// buildsProduct says that the tests compile the binary, so that Go's test cache does not know what they depend on.
	buildsProduct bool
	// nice is the priority of the stage's session. Many kernels first divide the CPU time between sessions ("autogroup"
	// in sched(7)), and each agent and each process of PostgreSQL has a session of its own.
	nice int
}

const (
	simulationDir = "test/sim"
	// idleNice leaves a stage only the CPU time that no other process wants.
	idleNice = 19
	// harnessNice gives the tests and their clients the share of three sessions. Only root may use it.
	harnessNice = -5
)

// plainPackages run without the race detector, which would make them several times slower. They run PostgreSQL or a
// browser, or have little concurrency. Package osuser fails with cgo.
const plainPackages = `^(citus|cmd|deploy|docs|fsm|pgmanager|internal/(cli|enroll))(/|$)` +
	`|^test/(bench|citus-standin|field|formats|page|policy|rollout|runner|scale)$` +
	`|^internal/(backup|config|diagnose/(bundle|doctor)|local/(serverconfig|statedir)|util/(osuser|redact)|view)$`

// listStages returns the stages. The first runs beside the others, because the simulation's clocks are virtual. The
// others run one after another, because whole clusters miss their timeouts when they compete with other servers.
func listStages() []stage {
	// These tests spend much of their time waiting for servers, so one more of them runs at once than there are cores.
	jobs := strconv.Itoa(runtime.NumCPU() + 1)
	clusters := jobs // `make test` often runs on shared machines.
	if full.Enabled() {
		clusters = strconv.Itoa(2 * runtime.NumCPU())
	}
	clusterStage := func(name string) stage {
		return stage{
			name: name, packages: regexp.MustCompile("^test/" + name + "$"), nice: harnessNice, timeout: 3 * time.Hour,
			flags: []string{"-parallel", clusters, "-artifacts"}, buildsProduct: true,
		}
	}
	return []stage{
		{
			name: "sim", packages: regexp.MustCompile("^" + simulationDir + "$"), nice: idleNice,
			timeout: 6 * time.Hour,
		},
		{
			name: "race", timeout: 20 * time.Minute, flags: []string{"-race", "-p", jobs},
			env: []string{"CGO_ENABLED=1", "GORACE=atexit_sleep_ms=0"},
		},
		{
			name: "plain", packages: regexp.MustCompile(plainPackages), timeout: 20 * time.Minute,
			flags: []string{"-p", jobs},
		},
		clusterStage("e2e"),
		clusterStage("takeover"),
		clusterStage("chaos"),
	}
}

// findStage returns the index of the stage that runs the package in dir.
func findStage(stages []stage, dir string) int {
	matches := func(s stage) bool { return s.packages != nil && s.packages.MatchString(dir) }
	if i := slices.IndexFunc(stages, matches); i >= 0 {
		return i
	}
	return slices.IndexFunc(stages, func(s stage) bool { return s.packages == nil })
}

// stageCost is what a stage took. The simulation adds to the use of the CPU in the stages beside it.
type stageCost struct {
	name    string
	elapsed time.Duration
	cpuUse  float64 // the share of the machine's CPU time that was not idle, from 0 to 1
}

// runStages runs the selected tests. It returns the cost of each stage that had any, and an error for each that failed.
func runStages(ctx context.Context, selected []testPackage) (costs []stageCost, err error) {
	stages := listStages()
	byStage := make([][]testPackage, len(stages))
	for _, p := range selected {
		i := findStage(stages, p.Dir)
		byStage[i] = append(byStage[i], p)
	}
	if len(byStage[0]) == len(selected) { // No other stage needs the CPU.
		stages[0].nice = 0
	}
	costs, errs := make([]stageCost, len(stages)), make([]error, len(stages))
	prefix := fmt.Sprintf("%s/%03d", runDir, len(listEventFiles())) // The files of a repetition sort after the others.
	runStage := func(i int) {
		if len(byStage[i]) > 0 && ctx.Err() == nil {
			costs[i], errs[i] = stages[i].run(ctx, byStage[i], prefix)
		}
	}
	var simulation sync.WaitGroup
	simulation.Go(func() { runStage(0) })
	for i := 1; i < len(stages); i++ {
		runStage(i)
	}
	simulation.Wait()
	return slices.DeleteFunc(costs, func(c stageCost) bool { return c.name == "" }), errors.Join(errs...)
}

// run runs the whole packages with one command, and the partial ones with another. Their output goes to files whose
// paths begin with prefix.
func (s stage) run(ctx context.Context, packages []testPackage, prefix string) (stageCost, error) {
	fmt.Fprintf(os.Stdout, "Stage %s: compiling and testing, packages: %d\n", s.name, len(packages))
	began := time.Now()
	busyBefore, totalBefore := readCPUTimes()
	var whole, partial, names []string
	for _, p := range packages {
		if p.IsPartial {
			partial = append(partial, "./"+p.Dir)
			names = append(names, p.Tests...)
		} else {
			whole = append(whole, "./"+p.Dir)
		}
	}
	var err error
	if len(whole) > 0 {
		err = s.runGoTest(ctx, prefix+"-"+s.name+".json", whole)
	}
	if len(partial) > 0 && ctx.Err() == nil {
		args := append([]string{"-run", "^(" + strings.Join(names, "|") + ")$"}, partial...)
		err = errors.Join(err, s.runGoTest(ctx, prefix+"-"+s.name+"-partial.json", args))
	}
	busy, total := readCPUTimes()
	return stageCost{s.name, time.Since(began), (busy - busyBefore) / max(total-totalBefore, 0.01)}, err
}

// endWithInput is a shell script that runs its arguments, and ends its process group when its standard input is closed.
// The tests thus end even if the runner is killed. SIGINT lets `go test` remove its temporary files.
const endWithInput = `exec 3<&0
{ cat <&3; kill -INT 0; sleep 5; kill -KILL 0; } >/dev/null 2>&1 &
exec "$@" 3<&- </dev/null`

// runGoTest runs `go test` in a session of its own, until ctx ends. It omits go vet, which `make check` runs.
func (s stage) runGoTest(ctx context.Context, eventFile string, selection []string) error {
	outputDir, err := filepath.Abs(runDir)
	if err != nil {
		return err
	}
	args := slices.Concat([]string{
		"-c", endWithInput, "-", ".cache/gotestsum",
		"--format", "pkgname-and-test-fails", "--hide-summary", "all", "--jsonfile", eventFile, "--",
		"-vet=off", "-ldflags=-s -w", "-timeout", s.timeout.String(), "-outputdir", outputDir,
	}, s.flags)
	args = append(args, s.chooseCacheFlag(ctx))
	cmd := exec.CommandContext(ctx, "sh", append(args, selection...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), s.env...), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	cmd.Cancel = input.Close
	if err := cmd.Start(); err != nil {
		return err
	}
	// The tests also work if a priority cannot be set. A kernel without autogroups uses that of the processes.
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", cmd.Process.Pid), []byte(strconv.Itoa(s.nice)), 0)
	if s.nice > 0 {
		_ = syscall.Setpriority(syscall.PRIO_PGRP, cmd.Process.Pid, s.nice)
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("stage %s has failed: %w", s.name, err)
	}
	return nil
}

// hashOtherInputs is a script that prints a checksum of what tests depend on without Go's knowledge: the user, the
// installed programs, the names of the repository's files, and the scripts and other files that child processes read.
const hashOtherInputs = `set -eo pipefail
{
	id -u
	ls -lL --full-time /var/lib/dpkg/status ${MATRIARCH_PG_BIN:+"$MATRIARCH_PG_BIN/postgres"}
	git ls-files --cached --others --exclude-standard | sort
	git ls-files --cached --others --exclude-standard -z ':!*.go' ':!*.md' | sort -z | xargs -0 cat
} | sha256sum | cut -c1-16`

// chooseCacheFlag returns a flag that disables Go's test cache, or one that adds the other inputs to its key.
func (s stage) chooseCacheFlag(ctx context.Context) string {
	if full.Enabled() || s.buildsProduct {
		return "-count=1"
	}
	checksum, err := exec.CommandContext(ctx, "bash", "-c", hashOtherInputs).Output()
	if err != nil {
		return "-count=1"
	}
	return "-skip=inputs_" + strings.TrimSpace(string(checksum)) // This flag is part of the key, and matches no test.
}

// readCPUTimes returns the machine's CPU time since its start, in seconds. It returns zeros if /proc is unreadable.
func readCPUTimes() (busy, total float64) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, 0
	}
	stat, _ := fs.Stat()
	t := stat.CPUTotal
	busy = t.User + t.Nice + t.System + t.IRQ + t.SoftIRQ + t.Steal
	return busy, busy + t.Idle + t.Iowait
}

func formatCosts(costs []stageCost, total time.Duration) string {
	var b strings.Builder
	b.WriteString("The stages, with the machine's use of the CPU:\n")
	for _, c := range costs {
		fmt.Fprintf(&b, "  %4.0f s  %3.0f %%  %s\n", c.elapsed.Seconds(), 100*c.cpuUse, c.name)
	}
	fmt.Fprintf(&b, "  %4.0f s         in all, on %d cores\n", total.Seconds(), runtime.NumCPU())
	return b.String()
}
