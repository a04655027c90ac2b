package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
)

// stages says, for each moment of a change of primary, which host logs which rule then. The primary is h1, its
// successor is h2, and h3 leads Raft.
var stages = map[string]struct {
	host int
	rule string
}{
	"check": {h3, "C165"}, "pause": {h3, "C170"}, "demote": {h1, "R117"}, "promote": {h2, "R200"},
	"resume": {h3, "C195"}, "elect": {h3, "C300"}, "confirm": {h2, "R220"},
}

var (
	switchoverStages = []string{"check", "pause", "demote", "promote", "resume"}
	failoverStages   = []string{"elect", "promote", "confirm"}
)

// stagedInjectors returns the injectors of the faults that need a preparation, or the right moment.
func (n *nemesis) stagedInjectors() map[string]injector {
	switchOver := n.operatorCommand(func(fault) []string {
		return []string{"switchover", "--candidate", host(h2), "--yes"}
	})
	crash := func(ctx context.Context, _ fault, _ int) (func() error, error) {
		return n.inject(ctx, fault{kind: "kill postmaster"}, h1)
	}
	hangWAL := func(_ fault, t int) (func() error, error) { return n.f.nodes[t].wal.hang() }
	hangTablespace := func(_ fault, t int) (func() error, error) { return n.f.nodes[t].tablespace.hang() }
	all := map[string]injector{
		"freeze postmaster":     n.freezePostmaster,
		"reboot beside lag":     n.rebootBesideLag,
		"WAL disk hangs":        n.exclusive(hangWAL),
		"tablespace disk hangs": n.exclusive(hangTablespace),
	}
	for _, stage := range failoverStages {
		all["failover at: "+stage] = n.cutPowerAt(stage, crash)
	}
	for _, stage := range switchoverStages {
		all["switchover at: "+stage] = n.cutPowerAt(stage, switchOver)
	}
	return all
}

// cutPowerAt returns an injector that begins a change of primary, and cuts a host's power at one of its stages.
func (n *nemesis) cutPowerAt(stage string, begin injector) injector {
	return func(ctx context.Context, f fault, t int) (func() error, error) {
		log, mark := n.f.nodes[stages[stage].host].log(), []byte(`"rule":"`+stages[stage].rule+`"`)
		before, err := os.ReadFile(log)
		if err != nil {
			return nil, err
		}
		if _, err := begin(ctx, fault{node: h3}, t); err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, connectLimit)
		defer cancel()
		err = poll.Until(ctx, time.Millisecond, func() (bool, error) {
			now, err := os.ReadFile(log)
			return err == nil && bytes.Contains(now[len(before):], mark), err
		})
		if err != nil {
			return nil, fmt.Errorf("the stage %s was not reached: %w", stage, err)
		}
		return n.powerCut(f, t)
	}
}

// freezePostmaster hangs only the postmaster, without a signal. The open sessions keep committing.
func (n *nemesis) freezePostmaster(_ context.Context, _ fault, t int) (func() error, error) {
	all, err := processes(t)
	frozen := cgroup(filepath.Join(string(n.f.nodes[t].cgroup), "postmaster"))
	if err := errors.Join(err, os.Mkdir(string(frozen), 0o750)); err != nil {
		return nil, err
	}
	for _, p := range selectProcesses(all, "postmaster", 0) {
		err = errors.Join(err, frozen.write("cgroup.procs", strconv.Itoa(p.pid)))
	}
	_, freezeErr := frozen.freeze()
	return func() error {
		remove := func() error { return os.Remove(string(frozen)) }
		return errors.Join(frozen.kill(), retryUntil(context.Background(), killTimeout, remove))
	}, errors.Join(err, freezeErr)
}

// rebootBesideLag leaves the standby h3 minutes behind on a slow link, and then reboots the other standby.
func (n *nemesis) rebootBesideLag(ctx context.Context, f fault, t int) (func() error, error) {
	unlimit := func() error { return sh("tc qdisc del dev " + swPort(h3) + " root") }
	if err := sh("tc qdisc add dev " + swPort(h3) + " root tbf rate 1mbit burst 8kb latency 200ms"); err != nil {
		return nil, err
	}
	_, err := n.f.nodes[h1].queryLocally(ctx, "app",
		"SELECT count(pg_logical_emit_message(true, 'lag', repeat('x', 1 << 20))) FROM generate_series(1, 30)")
	if err != nil {
		return unlimit, err
	}
	boot, err := n.powerCut(f, t)
	if err != nil {
		return unlimit, err
	}
	_ = retryUntil(ctx, 4*time.Second, func() error { // A primary may also keep the standby in the set.
		return n.f.nodes[h1].checkCondition(ctx, "current_setting('synchronous_standby_names') !~ '_"+host(t)+"_'")
	})
	return unlimit, boot()
}

// awaitLogin waits until a new client can log in, or the limit has passed. The measured clients keep their sessions.
func awaitLogin(ctx context.Context, dsn string, limit time.Duration) error {
	return retryUntil(ctx, limit, func() error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		return conn.Close(ctx)
	})
}
