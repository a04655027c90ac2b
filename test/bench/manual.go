package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
// Matriarch created, and performs only the unavoidable steps. They end with a commit that a standby has
// acknowledged, but nothing is fenced. Each cluster can be used for only one switchover.
type manualSwitchover struct {
	*matriarch
	group    int
	from, to demo.NodeStatus
	standbys []demo.NodeStatus // the other members of the group
	restart  *exec.Cmd         // starts the former primary again
	next     *pgx.Conn         // the server that takes over
	others   map[int]*pgx.Conn // primaries of the other groups
	clients  []*client
	used     bool
}

func newManualSwitchover(o options) *manualSwitchover {
	return &manualSwitchover{matriarch: newMatriarch(o)}
}

func (b *manualSwitchover) describe(context.Context) (string, error) {
	return "hold the clients, stop, start as a standby, promote by signal, update pg_dist_node with a " +
		"synchronous commit", nil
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

// prepare does everything that is possible before clients are affected. It opens sessions, suspends the agents and
// sentinels, and writes the configuration that the group's servers need afterwards.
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
	b.standbys = slices.DeleteFunc(slices.Clone(all), func(n demo.NodeStatus) bool {
		return n.Group != group || n.Name == b.from.Name || n.Name == b.to.Name
	})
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
	for _, n := range all {
		if err := process.Signal(n.Pids.Agent, syscall.SIGSTOP); err != nil {
			return err
		}
		if err := process.Signal(n.Pids.Sentinel, syscall.SIGSTOP); err != nil {
			return err
		}
	}
	if err := errors.Join(b.configureCandidate(ctx), b.configureFollowers()); err != nil {
		return err
	}
	return b.prepareShutdown(ctx)
}

// anyStandby is the new primary's synchronous_standby_names.
const anyStandby = "ANY 1 (*)"

// configureCandidate makes the next primary admit its standbys, and wait for one of them.
func (b *manualSwitchover) configureCandidate(ctx context.Context) error {
	file := filepath.Join(b.to.StateDir, "pg", "hba.conf")
	rules, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	reloaded := func(ctx context.Context) error {
		var names string
		err := b.next.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names)
		if err == nil && names != anyStandby {
			err = fmt.Errorf("synchronous_standby_names is %q", names)
		}
		return err
	}
	return errors.Join(
		os.WriteFile(file, append([]byte("hostssl replication postgres 127.0.0.0/8 trust\n"), rules...), 0o644),
		overrideParameters(b.to, "synchronous_standby_names = '"+anyStandby+"'"),
		process.Signal(b.to.Pids.Postmaster, syscall.SIGHUP),
		retryUntil(ctx, "wait for the configuration reload", healthyTimeout, reloaded),
	)
}

// configureFollowers makes the other servers follow the next primary from their next start or reload on.
func (b *manualSwitchover) configureFollowers() error {
	upstream := fmt.Sprintf("primary_conninfo = 'host=%s port=%d user=postgres sslmode=require'\n"+
		"primary_slot_name = ''", b.to.Address, b.to.Port)
	err := errors.Join(overrideParameters(b.from, upstream),
		os.WriteFile(filepath.Join(b.from.DataDir, "standby.signal"), nil, 0o644))
	for _, n := range b.standbys {
		err = errors.Join(err, overrideParameters(n, upstream))
	}
	if err == nil {
		b.restart, err = copyServerCommand(b.from)
	}
	return err
}

// overrideParameters replaces a server's postgresql.auto.conf.
func overrideParameters(n demo.NodeStatus, lines string) error {
	return os.WriteFile(filepath.Join(n.DataDir, "postgresql.auto.conf"), []byte(lines+"\n"), 0o644)
}

// copyServerCommand returns the command with which a running server was started.
func copyServerCommand(n demo.NodeStatus) (*exec.Cmd, error) {
	found, err := process.List(func(p process.Process) bool { return p.PID == n.Pids.Postmaster })
	if err != nil || len(found) == 0 {
		return nil, cmp.Or(err, fmt.Errorf("node %s has no postmaster", n.Name))
	}
	var owner syscall.Stat_t
	if err := syscall.Stat(n.DataDir, &owner); err != nil {
		return nil, err
	}
	cmd := &exec.Cmd{Path: found[0].Args[0], Args: found[0].Args, Dir: n.DataDir}
	cmd.Env = append(os.Environ(), "HOME="+n.DataDir) // libpq fails if it may not read the home directory.
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}}
	}
	return cmd, nil
}

// prepareShutdown runs a checkpoint and fills most of the WAL segment, as Matriarch's switchover does.
func (b *manualSwitchover) prepareShutdown(ctx context.Context) error {
	const pad = `SELECT pg_logical_emit_message(true, 'bench',
		repeat('.', 15 * 1024 * 1024 - ((pg_current_wal_insert_lsn() - '0/0') % (16 * 1024 * 1024))::int))`
	c, err := b.open(ctx, b.from)
	if err != nil {
		return err
	}
	_, err = c.Exec(ctx, "CHECKPOINT")
	if err == nil {
		_, err = c.Exec(ctx, pad)
	}
	return errors.Join(err, c.Close(ctx))
}

// redirectFollowers starts the former primary as a standby, and makes the other standbys follow the next primary.
func (b *manualSwitchover) redirectFollowers() error {
	err := b.restart.Start()
	if err == nil {
		go func() { _ = b.restart.Wait() }() // The server is killed with its cluster.
	}
	for _, n := range b.standbys {
		err = errors.Join(err, process.Signal(n.Pids.Postmaster, syscall.SIGHUP))
	}
	return err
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
	if err := b.redirectFollowers(); err != nil {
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
	did("commit")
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
// lists that server as a secondary, which would conflict. The new primary's commit waits for a standby.
func (b *manualSwitchover) updateMetadata(ctx context.Context) error {
	host, text, err := net.SplitHostPort(b.to.Postgres)
	if err != nil {
		return err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, outageWait)
	defer cancel()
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
