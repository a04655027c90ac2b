package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/cli/demo/workload"
)

const (
	convergeLimit = 60 * time.Second
	connectLimit  = 30 * time.Second
	readLimit     = 60 * time.Second // for reading a node's table
	checkLimit    = 10 * time.Second // for checking one register
)

// load is the client workload of one group, with its recorded results. The load that goes through the coordinator only
// inserts numbers into a distributed table.
type load struct {
	group          int
	viaCoordinator bool
	numbers        *workload.Ledger
	registers      registers
	sampler        sampler
}

// verdict is the result of a run.
type verdict struct {
	began      time.Time // when the clients started
	loads      []*load
	converged  time.Duration
	injected   []injectedFault
	history    history
	stall      time.Duration // the longest stall of the test machine
	violations []string
}

func (v *verdict) addViolation(format string, args ...any) {
	v.violations = append(v.violations, fmt.Sprintf(format, args...))
}

func (l *load) String() string {
	if l.viaCoordinator {
		return "through the coordinator"
	}
	return fmt.Sprintf("group %d", l.group)
}

func (l *load) table() string {
	if l.viaCoordinator {
		return "chaos_distributed"
	}
	return "chaos_set"
}

// longestGap returns the longest time without an acknowledged insert in any load.
func (v *verdict) longestGap() time.Duration {
	var out time.Duration
	for _, l := range v.loads {
		out = max(out, l.numbers.LongestGap(v.began).Took)
	}
	return out
}

func (v *verdict) summary(o options, faults int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s, early failover %t, %d faults, converged after %s", o.runName(), o.total, o.early, faults,
		v.converged.Round(100*time.Millisecond))
	fmt.Fprintf(&b, "; %d elections, %d clones", v.countEvents(fsm.EventGranted), v.countEvents(fsm.EventCloning))
	for _, l := range v.loads {
		gap := l.numbers.LongestGap(v.began)
		fmt.Fprintf(&b, "; %s: %d numbers acknowledged of %d, longest gap %s from %s",
			l, len(l.numbers.Acks()), l.numbers.Tried(),
			gap.Took.Round(10*time.Millisecond), gap.From.UTC().Format("15:04:05"))
		if !l.viaCoordinator {
			fmt.Fprintf(&b, ", %d operations on registers, %d of %d samples acknowledged", len(l.registers.ops),
				len(l.sampler.acks), l.sampler.tries)
		}
	}
	fmt.Fprintf(&b, "; the machine stalled for at most %s; %d violations", v.stall.Round(10*time.Millisecond),
		len(v.violations))
	return b.String()
}

func (f *lab) run(ctx context.Context, o options, net *network, faults []fault) (*verdict, error) {
	v := &verdict{history: history{}}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if err := f.upWithBackups(ctx, o); err != nil {
		return v, err
	}
	for _, g := range groups() {
		if err := f.prepare(ctx, g, o.early); err != nil {
			return v, err
		}
		v.loads = append(v.loads, &load{group: g, numbers: &workload.Ledger{}})
	}
	if f.citus {
		err := f.exec(ctx, 0, "CREATE TABLE chaos_distributed (n bigint PRIMARY KEY)",
			"SELECT create_distributed_table('chaos_distributed', 'n', shard_count => 8)")
		if err != nil {
			return v, err
		}
		v.loads = append(v.loads, &load{viaCoordinator: true, numbers: &workload.Ledger{}})
	}
	health := &oracle{lab: f}
	if err := health.prepare(ctx); err != nil {
		return v, err
	}
	printed, err := f.startPrintedClient(ctx, o.out)
	if err != nil {
		return v, err
	}
	gateway, err := f.startGateway(ctx, nil, h1)
	if err != nil {
		return v, err
	}
	impatient, err := f.startImpatientClients(ctx, impatientOptions{
		via:    routes{viaGateway: gateway, viaString: printed.clients[0].conninfo},
		login:  " user=" + clientRole + " password=" + clientPassword,
		groups: groups(),
	})
	if err != nil {
		return v, err
	}
	lctx, stopLoad := context.WithCancel(ctx)
	defer stopLoad()
	stall := worstStall(lctx)
	var clients sync.WaitGroup
	v.began = time.Now()
	for _, l := range v.loads {
		f.startClients(lctx, l, o, &clients)
	}
	health.start(lctx, &clients)
	clients.Go(func() { v.history.follow(lctx, f) })
	f.trace.logf("the cluster is up; injecting %d faults", len(faults))
	primary := func(g int) int { return v.loads[g].sampler.lastNode(members(g)[0]) }
	n := newNemesis(f, net)
	n.primary = primary
	if err := n.run(ctx, faults); err != nil {
		v.addViolation("nemesis: %v", err)
	}
	v.injected = n.injected
	f.trace.logf("all faults are repaired")
	took, err := f.converge(ctx, convergeLimit)
	v.converged = took
	if err != nil {
		v.addViolation("convergence: %v", err)
	}
	if err := health.awaitClient(ctx); err != nil {
		v.addViolation("%v", err)
	}
	stopLoad()
	ended := time.Now()
	clients.Wait()
	health.checkAgreement(v, ended)
	f.checkPrintedClient(ctx, printed, health.observations, v)
	f.checkImpatientClients(ctx, impatient, v)
	v.stall = <-stall
	if err := retryUntil(ctx, readLimit, func() error { return v.history.update(ctx, f) }); err != nil {
		v.addViolation("%v", err)
	}
	v.checkClones()
	for _, l := range v.loads {
		f.check(ctx, l, v)
	}
	if o.backupScript != "" {
		if err := f.checkRestore(ctx, v); err != nil {
			v.addViolation("restore: %v", err)
		}
	}
	return v, nil
}

func (f *lab) prepare(ctx context.Context, group int, early bool) error {
	if !early {
		_, err := f.runCommand(ctx, 10*time.Second,
			"config", "set", "--group", fmt.Sprint(group), "early_failover=false")
		if err != nil {
			return err
		}
	}
	return f.exec(ctx, group, tables...)
}

// exec runs statements on a group's primary.
func (f *lab) exec(ctx context.Context, group int, statements ...string) error {
	var conn *pgx.Conn
	err := retryUntil(ctx, connectLimit, func() (err error) {
		conn, err = pgx.Connect(ctx, f.dsn("read-write", members(group)...))
		return err
	})
	if err != nil {
		return fmt.Errorf("connect to group %d: %w", group, err)
	}
	defer func() { _ = conn.Close(ctx) }()
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("group %d: %s: %w", group, sql, err)
		}
	}
	return nil
}

// startClients starts the clients that insert numbers and, for the load of a group, three register clients and a
// sampler for each node.
func (f *lab) startClients(ctx context.Context, l *load, o options, wg *sync.WaitGroup) {
	began, dsn := f.trace.began, f.dsn("read-write", members(l.group)...)
	adders := 1
	if l.viaCoordinator {
		adders = len(groups())
	}
	for range adders {
		wg.Go(func() { addNumbers(ctx, l.numbers, dsn, l.table()) })
	}
	if l.viaCoordinator {
		return
	}
	for c := range 3 {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(o.seed, uint64(100+10*l.group+c))) //nolint:gosec // replayable on purpose
			l.registers.runClient(ctx, dsn, c, !o.early, began, rnd)
		})
	}
	for _, i := range members(l.group) {
		wg.Go(func() { l.sampler.sample(ctx, f.dsn("any", i), i, began, !o.early) })
	}
}

// check compares the table on every node with the acknowledgements that clients received. A distributed table is read
// through the coordinator. It also checks for two primaries and for linearizability.
func (f *lab) check(ctx context.Context, l *load, v *verdict) {
	look := map[string]string{}
	if l.viaCoordinator {
		look[l.String()] = f.dsn("read-write", members(l.group)...)
	} else {
		for _, i := range members(l.group) {
			look[fmt.Sprintf("%s, %s", l, host(i))] = f.dsn("any", i)
		}
	}
	for where, dsn := range look {
		err := retryUntil(ctx, readLimit, func() error {
			present, err := readNumbers(ctx, dsn, l.table())
			if err != nil {
				return err
			}
			if t := l.numbers.Tally(present); t.Lost+t.Unexpected > 0 {
				return fmt.Errorf("%d acknowledged numbers are missing (%v), %d were never added (%v)",
					t.Lost, t.LostNumbers[:min(t.Lost, 20)], t.Unexpected, t.UnexpectedNumbers[:min(t.Unexpected, 20)])
			}
			return nil
		})
		if err != nil {
			v.addViolation("%s: %v", where, err)
		}
	}
	if len(l.numbers.Acks()) == 0 || !l.viaCoordinator && len(l.sampler.acks) == 0 {
		v.addViolation("%s: nothing was ever acknowledged", l)
	}
	for _, s := range findTwoPrimaries(l.sampler.acks) {
		v.addViolation("%s: %s", l, s)
	}
	switch result, worst := checkLinearizable(l.registers.ops, checkLimit); result {
	case porcupine.Illegal:
		v.addViolation("%s: a register is not linearizable:\n%s", l, formatHistory(worst))
	case porcupine.Unknown:
		f.trace.logf("%s: the linearizability check timed out after %s", l, checkLimit)
	}
}

func readNumbers(ctx context.Context, dsn, table string) ([]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, err := conn.Query(ctx, "SELECT n FROM "+table)
	if err != nil {
		return nil, err
	}
	all, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, errors.New("the set is empty")
	}
	return all, nil
}
