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

	"matriarch/internal/demo"
	"matriarch/internal/demo/process"
	"matriarch/internal/poll"
	"matriarch/internal/view"
)

// handName comes after Matriarch's in the alphabet, as every system that is compared with it.
const handName = "steps by hand"

// byHand is the floor under every switchover: a cluster that Matriarch made, whose programs are stopped, and the steps that nobody can leave out. It
// keeps no promise: nothing is fenced, and no standby confirms what the new primary commits. Each cluster serves for one event.
type byHand struct {
	*matriarch
	group    int
	from, to demo.NodeStatus
	next     *pgx.Conn         // the server that takes over
	others   map[int]*pgx.Conn // primaries of the other groups
	over     bool
}

func newByHand(o options) *byHand { return &byHand{matriarch: newMatriarch(o)} }

func (b *byHand) describe(context.Context) (string, error) {
	return "stop, promote by signal, swap the rows; no standby confirms commits afterwards", nil
}

// once: the cluster has to be replaced after an event.
func (b *byHand) once() bool { return b.over }

func (b *byHand) up(ctx context.Context) error {
	b.over = false
	return b.matriarch.up(ctx)
}

// whole finishes the prepared transactions that the event left: no leader does it here.
func (b *byHand) whole(ctx context.Context) error {
	if !b.over {
		return b.matriarch.whole(ctx)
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

// prepare does everything that can be done before clients notice: sessions, settings, and no program that would take part.
func (b *byHand) prepare(ctx context.Context, group int) error {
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
	if b.next, err = b.open(ctx, b.to); err != nil {
		return err
	}
	for _, n := range all {
		if n.Role == view.RolePrimary && n.Group != group {
			if b.others[n.Group], err = b.open(ctx, n); err != nil {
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
	return errors.Join(process.Signal(b.to.Pids.Postmaster, syscall.SIGHUP), until(ctx, "new settings", wholeWait, func(ctx context.Context) error {
		var names string
		if err := b.next.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names); err != nil || names != "" {
			return fmt.Errorf("they are %q: %w", names, err)
		}
		return nil
	}))
}

// checkpoint leaves the shutdown little to write, as Matriarch's switchover does.
func (b *byHand) checkpoint(ctx context.Context) error {
	c, err := b.open(ctx, b.from)
	if err != nil {
		return err
	}
	_, err = c.Exec(ctx, "CHECKPOINT")
	return errors.Join(err, c.Close(ctx))
}

func (b *byHand) open(ctx context.Context, n demo.NodeStatus) (*pgx.Conn, error) {
	dsn, err := b.dsn([]string{n.Postgres})
	if err != nil {
		return nil, err
	}
	c, err := pgx.Connect(ctx, strings.Replace(dsn, "target_session_attrs=read-write", "target_session_attrs=any", 1))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", n.Name, err)
	}
	_, err = c.Exec(ctx, "SELECT count(*) FROM pg_dist_node") // it loads what its next statement needs
	return c, err
}

// switchover is what an operator with quick fingers would do.
func (b *byHand) switchover(ctx context.Context, _ int) (s switched, err error) {
	b.over = true
	defer b.close(ctx)
	began := time.Now()
	did := func(phase string) {
		s.Steps = append(s.Steps, step{phase, ms(time.Since(began))})
		began = time.Now()
	}
	if err := process.Signal(b.from.Pids.Postmaster, syscall.SIGINT); err != nil {
		return s, err
	}
	if err := soon(ctx, "the end of "+b.from.Name, func() (bool, error) {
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
	if err := soon(ctx, "the promotion of "+b.to.Name, func() (bool, error) {
		var standby bool
		err := b.next.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby)
		return !standby, err
	}); err != nil {
		return s, err
	}
	did("promote")
	err = b.swap(ctx)
	did("rows")
	return s, err
}

// swap leads Citus to the new primary, on every server at once. Its row as a standby is in the way.
func (b *byHand) swap(ctx context.Context) error {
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
				batch.Queue("DELETE FROM pg_dist_node WHERE nodename = $1 AND nodeport = $2::int AND noderole = 'secondary'", host, port)
				batch.Queue("UPDATE pg_dist_node SET nodename = $1, nodeport = $2::int WHERE groupid = $3::int AND noderole = 'primary'", host, port, b.group)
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

func (b *byHand) close(ctx context.Context) {
	for _, c := range append(values(b.others), b.next) {
		_ = c.Close(context.WithoutCancel(ctx))
	}
}

// soon polls for what takes some milliseconds.
func soon(ctx context.Context, what string, ok func() (bool, error)) error {
	for end := time.Now().Add(10 * time.Second); ; {
		done, err := ok()
		switch {
		case done || err != nil:
			return err
		case time.Now().After(end):
			return fmt.Errorf("%s takes too long", what)
		case !poll.Sleep(ctx, time.Millisecond):
			return ctx.Err()
		}
	}
}

// pauseParts: nobody pauses anything.
func (b *byHand) pauseParts(time.Time) ([]step, error) { return nil, nil }
