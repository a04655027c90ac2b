package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo"
	"matriarch/internal/cli/demo/process"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

// manualName names the manual switchover in reports. Like the name of every system that is compared with Matriarch, it
// must sort after "matriarch".
const manualName = "steps by hand"

// manualSwitchover measures the lower bound for any switchover. It suspends the agents and sentinels of a cluster that
// Matriarch created, and performs only the unavoidable steps. It is not safe: nothing is fenced, and no standby
// acknowledges the new primary's commits. Each cluster can be used for only one switchover.
type manualSwitchover struct {
	*matriarch
	group    int
	from, to demo.NodeStatus
	next     *pgx.Conn         // the server that takes over
	others   map[int]*pgx.Conn // primaries of the other groups
	clients  []*client
	used     bool
}

func newManualSwitchover(o options) *manualSwitchover {
	return &manualSwitchover{matriarch: newMatriarch(o)}
}

func (b *manualSwitchover) describe(context.Context) (string, error) {
	return "hold the clients, stop, promote by signal, update pg_dist_node; no synchronous standby afterwards", nil
}

// isUsed reports whether the cluster has had its switchover and must be replaced.
func (b *manualSwitchover) isUsed() bool { return b.used }

func (b *manualSwitchover) up(ctx context.Context) error {
	b.used = false
	return b.matriarch.up(ctx)
}

// waitHealthy waits until the cluster is healthy. After the switchover it only recovers leftover prepared transactions,
// because no Raft leader is running to do so.
func (b *manualSwitchover) waitHealthy(ctx context.Context) error {
	if !b.used {
		return b.matriarch.waitHealthy(ctx)
	}
	dsn, err := b.dsn(b.hosts(coordinator))
	if err != nil {
		return err
	}
	c, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	_, err = c.Exec(ctx, "SELECT recover_prepared_transactions()")
	return errors.Join(err, c.Close(ctx))
}

var syncNames = regexp.MustCompile(`(?m)^(synchronous_standby_names|default_transaction_read_only) = .*$`)

// prepare does everything that is possible before clients are affected. It opens sessions, suspends the agents and
// sentinels, and changes the new primary's parameters.
func (b *manualSwitchover) prepare(ctx context.Context, group int) error {
	all, err := b.Status(ctx)
	if err != nil {
		return err
	}
	b.group, b.others = group, map[int]*pgx.Conn{}
	for _, n := range all {
		switch {
		case n.Role == view.RolePrimary && n.Group == group:
			b.from = n
		case n.Role == view.RoleQuorumStandby && n.Group == group:
			b.to = n
		}
	}
	if b.from.Name == "" || b.to.Name == "" {
		return fmt.Errorf("group %d has no primary or no standby", group)
	}
	b.next, err = b.open(ctx, b.to)
	if err != nil {
		return err
	}
	for _, n := range all {
		if n.Role == view.RolePrimary && n.Group != group {
			b.others[n.Group], err = b.open(ctx, n)
			if err != nil {
				return err
			}
		}
	}
	if err := b.checkpoint(ctx); err != nil {
		return err
	}
	for _, n := range all {
		if err := process.Signal(n.Pids.Agent, syscall.SIGSTOP); err != nil {
			return err
		}
		if err := process.Signal(n.Pids.Sentinel, syscall.SIGSTOP); err != nil {
			return err
		}
	}
	file := filepath.Join(b.to.StateDir, "pg", "managed.conf")
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file, syncNames.ReplaceAll(text, []byte("# $0")), 0o644); err != nil {
		return err
	}
	reloaded := func(ctx context.Context) error {
		var names string
		if err := b.next.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names); err != nil || names != "" {
			return fmt.Errorf("synchronous_standby_names is %q: %w", names, err)
		}
		return nil
	}
	return errors.Join(
		process.Signal(b.to.Pids.Postmaster, syscall.SIGHUP),
		retryUntil(ctx, "wait for the configuration reload", healthyTimeout, reloaded),
	)
}

// checkpoint runs a checkpoint so that the shutdown has little to write, as Matriarch's switchover does.
func (b *manualSwitchover) checkpoint(ctx context.Context) error {
	c, err := b.open(ctx, b.from)
	if err != nil {
		return err
	}
	_, err = c.Exec(ctx, "CHECKPOINT")
	return errors.Join(err, c.Close(ctx))
}

func (b *manualSwitchover) open(ctx context.Context, n demo.NodeStatus) (*pgx.Conn, error) {
	dsn, err := b.dsn([]string{n.Postgres})
	if err != nil {
		return nil, err
	}
	c, err := pgx.Connect(ctx, strings.Replace(dsn, "target_session_attrs=read-write", "target_session_attrs=any", 1))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", n.Name, err)
	}
	_, err = c.Exec(ctx, "SELECT count(*) FROM pg_dist_node") // warm up the session's caches
	return c, err
}

// switchover stops the primary, promotes the standby and updates the Citus metadata, as fast as possible.
func (b *manualSwitchover) switchover(ctx context.Context, _ int) (s switchoverResult, err error) {
	b.used = true
	defer b.close(ctx)
	began := time.Now()
	did := func(phase string) {
		s.Steps = append(s.Steps, step{phase, ms(time.Since(began))})
		began = time.Now()
	}
	defer b.holdClients()()
	did("hold")
	if err := process.Signal(b.from.Pids.Postmaster, syscall.SIGINT); err != nil {
		return s, err
	}
	if err := pollFast(ctx, "the shutdown of "+b.from.Name, func() (bool, error) {
		_, err := os.Stat(filepath.Join(b.from.DataDir, "postmaster.pid"))
		return errors.Is(err, os.ErrNotExist), nil
	}); err != nil {
		return s, err
	}
	did("stop")
	if err := os.WriteFile(filepath.Join(b.to.DataDir, "promote"), nil, 0o644); err != nil {
		return s, err
	}
	if err := process.Signal(b.to.Pids.Postmaster, syscall.SIGUSR1); err != nil {
		return s, err
	}
	if err := pollFast(ctx, "the promotion of "+b.to.Name, func() (bool, error) {
		var standby bool
		err := b.next.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby)
		return !standby, err
	}); err != nil {
		return s, err
	}
	did("promote")
	err = b.updateMetadata(ctx)
	did("rows")
	return s, err
}

// holdClients lets all clients finish their operations, and makes them wait until release is called. Clients that
// retried instead would take CPU time from the shutdown and the promotion.
func (b *manualSwitchover) holdClients() (release func()) {
	var held sync.WaitGroup
	for _, c := range b.clients {
		held.Go(c.gate.Lock)
	}
	held.Wait()
	return func() {
		for _, c := range b.clients {
			c.gate.Unlock()
		}
	}
}

// updateMetadata points pg_dist_node to the new primary, on all primaries concurrently. It first deletes the row that
// lists that server as a secondary, which would conflict.
func (b *manualSwitchover) updateMetadata(ctx context.Context) error {
	host, text, err := net.SplitHostPort(b.to.Postgres)
	if err != nil {
		return err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	for _, c := range append(values(b.others), b.next) {
		wg.Go(func() {
			err := pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
				batch := &pgx.Batch{}
				batch.Queue(`DELETE FROM pg_dist_node
					WHERE nodename = $1 AND nodeport = $2::int AND noderole = 'secondary'`, host, port)
				batch.Queue(`UPDATE pg_dist_node SET nodename = $1, nodeport = $2::int
					WHERE groupid = $3::int AND noderole = 'primary'`, host, port, b.group)
				return tx.SendBatch(ctx, batch).Close()
			})
			mu.Lock()
			defer mu.Unlock()
			errs = append(errs, err)
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func values(m map[int]*pgx.Conn) (out []*pgx.Conn) {
	for _, c := range m {
		out = append(out, c)
	}
	return out
}

func (b *manualSwitchover) close(ctx context.Context) {
	for _, c := range append(values(b.others), b.next) {
		_ = c.Close(context.WithoutCancel(ctx))
	}
}

// pollFast calls ok every millisecond until it returns true or an error, for at most ten seconds.
func pollFast(ctx context.Context, what string, ok func() (bool, error)) error {
	for end := time.Now().Add(10 * time.Second); ; {
		done, err := ok()
		switch {
		case done || err != nil:
			return err
		case time.Now().After(end):
			return fmt.Errorf("timed out waiting for %s", what)
		case !poll.Sleep(ctx, time.Millisecond):
			return ctx.Err()
		}
	}
}

// pauseParts returns no steps, because a manual switchover takes no lock.
func (b *manualSwitchover) pauseParts(time.Time) ([]step, error) { return nil, nil }
