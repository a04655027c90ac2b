// Package driver runs the matriarch program for the end-to-end tests, the chaos tests and the benchmark, as an operator
// and a service manager would. Each of those tiers provides its own hosts: loopback addresses, or network namespaces
// with disks that can fail. Their clients record writes in a workload.Ledger.
package driver

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

// StarvedAttribute is the key of testing.T.Attr that marks a test that has failed on a starved machine.
const StarvedAttribute = "starved"

// Output runs a command and returns its standard output. An error includes the command line and the standard error.
func Output(cmd *exec.Cmd) ([]byte, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return out, nil
}

// Run runs the program exe with a node's configuration file, and returns its standard output.
func Run(ctx context.Context, exe, config string, args ...string) ([]byte, error) {
	return Output(exec.CommandContext(ctx, exe, append([]string{"--config", config}, args...)...))
}

// Parse decodes what a command has printed with --output json. It passes on the command's error.
func Parse[T any](out []byte, err error) (result T, _ error) {
	if err != nil {
		return result, err
	}
	if err := json.Unmarshal(out, &result); err != nil {
		return result, fmt.Errorf("could not parse %q: %w", out, err)
	}
	return result, nil
}

// ParseToken returns the join token in the JSON output of bootstrap or `token create`.
func ParseToken(out []byte, err error) (string, error) {
	created, err := Parse[struct{ Token string }](out, err)
	if err == nil && created.Token == "" {
		err = fmt.Errorf("no token in %q", out)
	}
	return created.Token, err
}

// StartService starts a command in a session of its own, and appends its output to a file.
func StartService(cmd *exec.Cmd, logFile string) error {
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/", log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

// CheckSettled returns an error unless the cluster is healthy, has the given number of members, and is not changing.
func CheckSettled(c view.Cluster, members int) error {
	if !c.Healthy || len(c.Members) != members {
		return fmt.Errorf("%d of %d members; %s", len(c.Members), members, strings.Join(c.HealthProblems, "; "))
	}
	timelines := map[int]uint32{}
	for _, m := range c.Members {
		if other, ok := timelines[int(m.Group)]; ok && other != uint32(m.Timeline) {
			return fmt.Errorf("group %d: %s is on timeline %d, but another member is on %d", m.Group, m.Name,
				m.Timeline, other)
		}
		timelines[int(m.Group)] = uint32(m.Timeline)
	}
	for _, g := range c.Groups {
		if len(g.Joint) > 0 || g.Operation != nil || g.Degraded {
			return fmt.Errorf("group %d is being changed", g.ID)
		}
	}
	return nil
}

// maxBackoff is the longest pause that Retry makes merely because it has waited for long.
const maxBackoff = 500 * time.Millisecond

// Retry calls check until it returns nil. After the limit, it returns the last error. The pause between calls is at
// least the interval. It is longer after a slow call or a long wait, because steady polling takes several times as much
// CPU time as an idle cluster. Retry can therefore miss a state that does not last.
func Retry(ctx context.Context, limit, interval time.Duration, check func() error) error {
	start := time.Now()
	deadline := start.Add(limit)
	for {
		began := time.Now()
		err := check()
		if err == nil {
			return nil
		}
		backoff := min(time.Since(start)/6, maxBackoff)
		pause := min(max(interval, 3*time.Since(began), backoff), time.Until(deadline))
		if began.After(deadline) || !poll.Sleep(ctx, pause) {
			return fmt.Errorf("waited %s: %w", limit, err)
		}
	}
}
