package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestRandomBackups runs writes, failovers, changes of parameters and of the repository, backups, expiry and restores
// in random order. Whenever backup list promises a range, a restore to a time in that range has to succeed, and has to
// contain exactly the commits up to that time.
//
// MATRIARCH_SEED repeats the steps and their choices, and MATRIARCH_BACKUP_STEPS sets their number.
func TestRandomBackups(t *testing.T) {
	needsPgBackRest(t)
	full.Only(t)
	count := 20
	if n, err := strconv.Atoi(os.Getenv("MATRIARCH_BACKUP_STEPS")); err == nil {
		count = n
	}
	defer t.Logf("repeat with: MATRIARCH_FULL=1 MATRIARCH_SEED=%d MATRIARCH_BACKUP_STEPS=%d "+
		"go test -timeout 0 -run TestRandomBackups ./test/e2e", full.Seed(), count)
	c, primary := threeWithBackup(t)
	if pgtest.Tools(t).Version.Major() >= 18 { // Earlier versions have as many origins as slots.
		mustRun(t, primary, "config", "set", "-p", "max_active_replication_origins=16", "--yes")
		runCommand(c, primary, "restart", "--group", "0", "--pending", "--yes")
		c.WaitHealthy()
		primary = c.WaitPrimary(0)
	}
	primary.Exec(cluster.Database, "CREATE TABLE ledger (id int PRIMARY KEY)")
	r := &backupRun{t: t, c: c, ledger: startLedger(t, c.Nodes)}
	r.archiveWAL()

	var deck []backupStep
	for i := range count {
		// Each step has its own generator, so that timing cannot change the choices of later steps.
		r.rand, r.step = rand.New(rand.NewPCG(full.Seed(), uint64(i))), i
		if len(deck) == 0 {
			deck = slices.Clone(backupSteps)
			r.rand.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		t.Logf("%s step %d: %s", time.Now().Format(time.TimeOnly), i, deck[0].name)
		deck[0].run(r)
		deck = deck[1:]
		c.WaitHealthy()
	}
	r.restoreInPlace()
}

type backupStep struct {
	name string
	run  func(*backupRun)
}

// backupSteps are dealt like a deck of cards, so that even a short run has every kind of step.
var backupSteps = []backupStep{
	{"drop a database", (*backupRun).dropDatabase},
	{"use origins and prepared transactions", (*backupRun).useLimits},
	{"failover", func(r *backupRun) { failOver(r.c, 0) }},
	{"switchover", func(r *backupRun) { r.cli("switchover", "--group", "0", "--yes") }},
	{"change parameters", (*backupRun).changeParameters},
	{"change the repository", (*backupRun).changeRepository},
	{"backup", func(r *backupRun) { createBackup(r.c, r.c.WaitPrimary(0)) }},
	{"full backup and expiry", (*backupRun).expireBackups},
	{"archive a segment", (*backupRun).archiveWAL},
	{"restore", (*backupRun).restoreInPlace},
	{"restore", (*backupRun).restoreInPlace},
	{"lose all data and restore", (*backupRun).restoreWithoutPrimary},
	{"bootstrap from the repository", (*backupRun).bootstrapCopy},
}

// backupRun is the state of TestRandomBackups.
type backupRun struct {
	t      *testing.T
	c      *cluster.Cluster
	ledger *ledger
	rand   *rand.Rand
	step   int

	drops []period    // when each DROP DATABASE ran
	risky []time.Time // targets that need more than the default settings, or directly precede a DROP DATABASE
}

type period struct{ from, to time.Time }

func (p period) contains(at time.Time) bool { return at.After(p.from) && at.Before(p.to) }

// cli runs a command on the primary.
func (r *backupRun) cli(args ...string) {
	r.t.Helper()
	runCommand(r.c, r.c.WaitPrimary(0), args...)
}

func (r *backupRun) archiveWAL() {
	now := time.Now()
	writeSegments(r.c.WaitPrimary(0), 2) // A backlog is uploaded in parallel.
	archiveNow(r.c, r.c.WaitPrimary(0))
	r.c.Eventually("the range includes the archived segment", func() error {
		if to := r.c.GroupState(0).Archived.To; to.Before(now) {
			return fmt.Errorf("it ends at %s", to)
		}
		return nil
	})
}

func (r *backupRun) dropDatabase() {
	primary, name := r.c.WaitPrimary(0), fmt.Sprint("scratch_", r.step)
	primary.Exec(cluster.Database, "CREATE DATABASE "+name)
	before := time.Now()
	primary.Exec(cluster.Database, "DROP DATABASE "+name)
	r.drops, r.risky = append(r.drops, period{before, time.Now()}), append(r.risky, before)
	r.archiveWAL()
}

func (r *backupRun) useLimits() {
	primary := r.c.WaitPrimary(0)
	primary.Exec(cluster.Database, fmt.Sprintf(`SELECT pg_replication_origin_advance('o' || i, '0/1')
		FROM generate_series(1, %d) i
		WHERE coalesce(pg_replication_origin_oid('o' || i), pg_replication_origin_create('o' || i)) > 0`,
		11+r.rand.IntN(5)))
	prepares := query[bool](r.t, primary, "SELECT current_setting('max_prepared_transactions') <> '0'")
	if prepares {
		primary.Exec(cluster.Database, "BEGIN", "SELECT pg_current_xact_id()", "PREPARE TRANSACTION 'random'")
	}
	r.risky = append(r.risky, time.Now())
	if prepares {
		primary.Exec(cluster.Database, "COMMIT PREPARED 'random'")
	}
	r.archiveWAL()
}

func (r *backupRun) changeParameters() {
	args := []string{"config", "set", "--yes"}
	for _, p := range [][]string{
		{"max_prepared_transactions", "0", "5", "9"},
		{"max_connections", "60", "200", "300"},
		{"max_locks_per_transaction", "64", "200"},
		{"max_worker_processes", "16", "24"},
		{"max_wal_senders", "10", "15"},
		{"track_commit_timestamp", "on", "off"},
	} {
		args = append(args, "-p", p[0]+"="+p[1+r.rand.IntN(len(p)-1)])
	}
	r.t.Log(args)
	r.cli(args...)
	r.cli("restart", "--group", "0", "--pending", "--yes")
	r.c.WaitHealthy()
	r.useLimits()
}

func (r *backupRun) changeRepository() {
	r.cli("config", "set", "--yes", fmt.Sprintf("backup_name=random-%.8s-%d-%%g", r.c.State().Cluster.ID, r.step),
		fmt.Sprint("archive_jobs=", 2+r.rand.IntN(7)))
}

func (r *backupRun) expireBackups() {
	r.cli("config", "set", "--yes", "backup_window=off", fmt.Sprint("backup_keep=", 1+r.rand.IntN(2)))
	createBackup(r.c, r.c.WaitPrimary(0), "--full")
}

// promisedTarget waits until backup list promises a range, and draws a time from it.
func (r *backupRun) promisedTarget() time.Time {
	var list []struct {
		From      time.Time         `json:"recoverable_from"`
		To        time.Time         `json:"recoverable_to"`
		TakenBack []fsm.PastRestore `json:"past_restores"`
	}
	r.c.Eventually("backup list promises a range", func() error {
		list = nil
		out := r.c.Leader().CLI("--output", "json", "backup", "list")
		err := json.Unmarshal([]byte(out.Out), &list)
		if err != nil || list[0].From.IsZero() || list[0].To.Before(list[0].From) {
			return fmt.Errorf("%s%s", out.Out, out.Err)
		}
		return nil
	})
	from, to := list[0].From, list[0].To
	excluded := slices.Clone(r.drops) // A target within a DROP DATABASE is refused.
	for _, taken := range list[0].TakenBack {
		excluded = append(excluded, period{taken.To, taken.From})
	}
	for range 1000 {
		inside := from.Add(time.Duration(r.rand.Float64() * float64(to.Sub(from)))).Truncate(time.Microsecond)
		// The text output has whole seconds, and the JSON output is exact.
		choices := []time.Time{from.Truncate(time.Second), to.Truncate(time.Second), to, inside, inside, inside}
		if len(r.risky) > 0 {
			if risky := r.risky[r.rand.IntN(len(r.risky))]; (period{from, to}).contains(risky) {
				choices[len(choices)-1] = risky
			}
		}
		target := choices[r.rand.IntN(len(choices))]
		if !slices.ContainsFunc(excluded, func(p period) bool { return p.contains(target) }) {
			r.t.Logf("the range is %s to %s, and the target is %s", exactTime(from), exactTime(to), exactTime(target))
			return target
		}
	}
	r.t.Fatalf("all of the promised range is excluded: %+v", list)
	return time.Time{}
}

func exactTime(at time.Time) string { return at.UTC().Format(time.RFC3339Nano) }

// waitBackupIdle waits until no automatic backup can expire a part of the range.
func (r *backupRun) waitBackupIdle() {
	r.c.Eventually("a backup exists, and none is running", func() error {
		if b := r.c.GroupState(0).Backups; b.Run != nil || len(b.Catalog) == 0 {
			return fmt.Errorf("%+v", b)
		}
		return nil
	})
}

func (r *backupRun) restoreInPlace() {
	r.waitBackupIdle()
	r.restore(func() {})
}

func (r *backupRun) restoreWithoutPrimary() {
	r.waitBackupIdle()
	r.promisedTarget() // Without a primary the range cannot grow any more.
	r.restore(func() { loseAllData(r.c) })
}

// restore pauses the writes, calls prepare, and restores the cluster to a promised time.
func (r *backupRun) restore(prepare func()) {
	r.ledger.mu.Lock()
	defer r.ledger.mu.Unlock()
	dropSetAside(r.c)
	prepare()
	target := r.promisedTarget()
	mustRun(r.t, r.c.Leader(), "restore", "--to", exactTime(target), "--yes")
	primary := r.c.WaitPrimary(0)
	r.ledger.discardMissing(r.checkRestored(primary, target))
	if query[bool](r.t, primary, "SELECT EXISTS (SELECT FROM pg_prepared_xacts)") {
		primary.Exec(cluster.Database, "ROLLBACK PREPARED 'random'")
	}
	primary.Exec(cluster.Database, "CREATE TABLE IF NOT EXISTS ledger (id int PRIMARY KEY)")
}

func (r *backupRun) bootstrapCopy() {
	r.waitBackupIdle()
	r.archiveWAL() // The repository alone has to show how far the current timeline reaches.
	target := r.promisedTarget()
	state := r.c.State()
	c, node := fromBackup(r.t, state.RepositoryName(0), exactTime(target),
		fmt.Sprint("--timeline 0=", state.Groups[0].Archived.Timeline))
	r.ledger.mu.Lock()
	defer r.ledger.mu.Unlock()
	r.checkRestored(node, target)
	cluster.PowerOff(r.t, c.Nodes...)
}

// checkRestored compares a restored server with the ledger, and returns the IDs that the server has.
func (r *backupRun) checkRestored(n *cluster.Node, target time.Time) (ids []int) {
	if query[bool](r.t, n, "SELECT to_regclass('ledger') IS NOT NULL") {
		ids = query[[]int](r.t, n, "SELECT coalesce(array_agg(id ORDER BY id), '{}') FROM ledger")
	}
	for id, w := range r.ledger.writes {
		switch _, present := slices.BinarySearch(ids, id); {
		case present && (w.discarded || w.sent.After(target)):
			r.t.Fatalf("the restore to %s has row %d: %+v", exactTime(target), id, w)
		case !present && !w.discarded && !w.acknowledged.IsZero() && !w.acknowledged.After(target):
			r.t.Fatalf("the restore to %s is missing row %d: %+v", exactTime(target), id, w)
		}
	}
	if query[bool](r.t, n, "SELECT EXISTS (SELECT FROM pg_database WHERE datconnlimit = -2)") {
		r.t.Fatalf("the restore to %s has an invalid database", exactTime(target))
	}
	r.t.Logf("the restored server has %d of %d rows", len(ids), len(r.ledger.writes))
	return ids
}

// ledger inserts numbered rows without pause, and records between which times each row was committed. The test and the
// servers share one clock.
type ledger struct {
	mu     sync.Mutex // is held during each write
	writes []ledgerWrite
}

type ledgerWrite struct {
	sent         time.Time
	acknowledged time.Time // zero if the outcome is unknown
	discarded    bool      // a restore has removed the row
}

func startLedger(t *testing.T, nodes []*cluster.Node) *ledger {
	l := &ledger{}
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for i := 0; t.Context().Err() == nil; i++ {
			l.writeTo(t.Context(), nodes[i%len(nodes)])
		}
	})
	return l
}

// writeTo inserts rows on one node until that fails.
func (l *ledger) writeTo(ctx context.Context, n *cluster.Node) {
	const interval, timeout = 100 * time.Millisecond, 10 * time.Second
	time.Sleep(interval)
	conn, err := n.Connect(ctx, cluster.Database)
	if err != nil {
		return
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for ; err == nil; time.Sleep(interval) {
		l.mu.Lock()
		limited, cancel := context.WithTimeout(ctx, timeout)
		w := ledgerWrite{sent: time.Now().Truncate(time.Microsecond)}
		_, err = conn.Exec(limited, "INSERT INTO ledger VALUES ($1)", len(l.writes))
		if err == nil {
			w.acknowledged = time.Now()
		}
		cancel()
		l.writes = append(l.writes, w)
		l.mu.Unlock()
	}
}

// discardMissing records which rows a restore has removed. The caller holds mu.
func (l *ledger) discardMissing(ids []int) {
	for id := range l.writes {
		if _, present := slices.BinarySearch(ids, id); !present {
			l.writes[id].discarded = true
		}
	}
}
