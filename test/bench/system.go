package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/cli/demo/process"
	"matriarch/internal/util/poll"
	"matriarch/test/harness/driver"
)

// database is the database in which Citus is installed.
const database = "app"

// system is a seven-node cluster under one HA manager. Group 0 has three nodes, and groups 1 and 2 have two each.
type system interface {
	// describe returns the manager's version and settings, for the report.
	describe(ctx context.Context) (string, error)
	// up creates the cluster and waits until it is healthy. down removes whatever exists of it.
	up(ctx context.Context) error
	down(ctx context.Context) error
	// hosts returns the host:port of every node of a group.
	hosts(group int) []string
	// dsn returns a connection string that selects the primary among the hosts.
	dsn(hosts []string) (string, error)
	primary(ctx context.Context, group int) (string, error)
	// switchover returns when the manager reports that the switchover is complete.
	switchover(ctx context.Context, group int) (switchoverResult, error)
	// kill sends SIGKILL to all processes of a node, or only to its postmaster or agent. start restarts the processes
	// that do not restart automatically.
	kill(ctx context.Context, node, only string) error
	start(ctx context.Context, node string) error
	// freeze suspends a node's agent with SIGSTOP and resumes it after hold.
	freeze(ctx context.Context, node string, hold time.Duration) error
	// suspend suspends all processes of a node with SIGSTOP, until they are killed.
	suspend(ctx context.Context, node string) error
	// reload makes every node read its configuration file again.
	reload(ctx context.Context) error
	// isVoter reports whether a node can become the Raft leader, and transferLeadership makes it the leader. For a
	// manager with an external consensus store, isVoter returns true and transferLeadership does nothing.
	isVoter(ctx context.Context, node string) (bool, error)
	transferLeadership(ctx context.Context, node string) error
	// waitHealthy waits until every node is back in its role and Citus knows all primaries.
	waitHealthy(ctx context.Context) error
	// pauseParts returns the logged phases of the query pause of a switchover after since, or nil if none were logged.
	pauseParts(since time.Time) ([]step, error)
	// owns reports whether a process belongs to the cluster.
	owns(p process.Process) bool
	// logs returns the log files to save after a failure.
	logs() []string
}

// switchoverResult is a manager's report of a completed switchover.
type switchoverResult struct {
	Steps    []step  `json:"steps,omitempty"`
	Pause    []step  `json:"pause,omitempty"` // phases of the query pause
	PausedMS float64 `json:"paused_ms,omitempty"`
	Outcome  string  `json:"outcome,omitempty"`
}

// step is a phase or milestone, with its time in milliseconds.
type step struct {
	Phase string  `json:"phase"`
	Took  float64 `json:"ms"`
}

// healthyTimeout is how long a cluster may take to become healthy.
const healthyTimeout = 3 * time.Minute

// clientDSN returns a connection string that selects the host that accepts writes.
func clientDSN(hosts []string, password string, how url.Values) string {
	u := url.URL{
		Scheme: "postgres", User: url.UserPassword("postgres", password),
		Host: strings.Join(hosts, ","), Path: "/" + database,
	}
	how.Set("target_session_attrs", "read-write")
	how.Set("connect_timeout", "2")
	how.Set("application_name", "bench")
	u.RawQuery = how.Encode()
	return u.String()
}

// retryUntil calls ok until it succeeds. After the limit, it returns an error that wraps the last failure.
func retryUntil(ctx context.Context, what string, limit time.Duration, ok func(context.Context) error) error {
	checkCtx, cancel := context.WithTimeout(ctx, 2*limit) // The timeout ends a check that hangs.
	defer cancel()
	if err := driver.Retry(ctx, limit, 300*time.Millisecond, func() error { return ok(checkCtx) }); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

func killAll(match func(process.Process) bool) error {
	return process.KillAll(func() ([]process.Process, error) { return process.List(match) })
}

// suspendAll sends SIGSTOP to the matching processes.
func suspendAll(match func(process.Process) bool) error {
	all, err := process.List(match)
	for _, p := range all {
		_ = process.Signal(p.PID, syscall.SIGSTOP) // A backend may have exited.
	}
	return err
}

// freezeAll suspends the matching processes and resumes them after hold.
func freezeAll(ctx context.Context, hold time.Duration, match func(process.Process) bool) error {
	all, err := process.List(match)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return errors.New("no matching process is running")
	}
	for _, p := range all {
		if err := process.Signal(p.PID, syscall.SIGSTOP); err != nil {
			return err
		}
		defer func() { _ = process.Signal(p.PID, syscall.SIGCONT) }()
	}
	poll.Sleep(ctx, hold)
	return ctx.Err()
}
