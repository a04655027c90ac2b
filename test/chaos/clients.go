package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

const (
	opTimeout   = 3 * time.Second
	setEvery    = 20 * time.Millisecond
	regEvery    = 60 * time.Millisecond
	sampleEvery = 100 * time.Millisecond
	// keyLife is how long register clients use one key. Changing the key keeps unknown outcomes from accumulating.
	keyLife = 4 * time.Second
)

var tables = []string{
	"CREATE TABLE chaos_set (n bigint PRIMARY KEY)",
	"CREATE TABLE chaos_register (k bigint PRIMARY KEY, v bigint NOT NULL, touched bigint NOT NULL DEFAULT 0)",
	"CREATE TABLE chaos_probe (node int, at timestamptz DEFAULT clock_timestamp())",
}

// addNumbers inserts numbers into a table until ctx is canceled.
func addNumbers(ctx context.Context, numbers *workload.Ledger, dsn, table string) {
	insert := func(ctx context.Context, c *pgx.Conn, n int64) error {
		_, err := c.Exec(ctx, "INSERT INTO "+table+" VALUES ($1)", n)
		return err
	}
	opts := workload.Options{DSN: dsn, Interval: setEvery, Timeout: opTimeout, Insert: insert}
	w := workload.StartWriter(ctx, numbers, opts)
	<-ctx.Done()
	w.Stop()
}

// minNoticeableGap is the shortest time without an acknowledged write that counts as a gap.
const minNoticeableGap = 100 * time.Millisecond

// registerOp is an operation on a register. Unless plain reads are enabled, a read also writes, because only a commit
// that a standby has acknowledged proves that the server was still the primary.
type registerOp struct {
	key  int64
	kind string // read, write or cas
	old  int64
	v    int64
}

// registerResult is the response that the client received. It is not known if the operation failed or timed out.
type registerResult struct {
	known bool
	v     int64 // read
	set   bool  // cas
}

const (
	readSQL = "INSERT INTO chaos_register (k, v) VALUES ($1, 0) ON CONFLICT (k) " +
		"DO UPDATE SET touched = chaos_register.touched + 1 RETURNING v"
	writeSQL = "INSERT INTO chaos_register (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
	plainSQL = "SELECT coalesce((SELECT v FROM chaos_register WHERE k = $1), 0)"
	casSQL   = `INSERT INTO chaos_register AS r (k, v)
		VALUES ($1, CASE WHEN $2::bigint = 0 THEN $3::bigint ELSE 0 END)
		ON CONFLICT (k) DO UPDATE SET v = CASE WHEN r.v = $2 THEN $3 ELSE r.v END, touched = r.touched + 1
		RETURNING v = $3`
)

// registers records the operations of a group's registers.
type registers struct {
	mu  sync.Mutex
	ops []porcupine.Operation
}

func (r *registers) runClient(
	ctx context.Context, dsn string, client int, plain bool, began time.Time, rnd *rand.Rand,
) {
	s := workload.Session{DSN: dsn, Timeout: opTimeout}
	defer s.Close()
	var unique, seen int64
	for poll.Sleep(ctx, regEvery) {
		unique++
		op := registerOp{
			key:  int64(time.Since(began) / keyLife),
			kind: []string{"read", "write", "cas"}[rnd.IntN(3)],
			old:  seen,
			v:    unique*100 + int64(client) + 1,
		}
		call := time.Since(began)
		var a registerResult
		sent, err := s.Do(ctx, func(ctx context.Context, c *pgx.Conn) error {
			call = time.Since(began)
			return a.execute(ctx, c, op, plain)
		})
		switch {
		case !sent:
			continue
		case err == nil:
			a.known = true
			if op.kind == "read" {
				seen = a.v
			}
		}
		r.record(porcupine.Operation{
			ClientId: client, Input: op, Call: int64(call), Output: a, Return: int64(time.Since(began)),
		})
	}
}

func (a *registerResult) execute(ctx context.Context, c *pgx.Conn, op registerOp, plain bool) error {
	switch op.kind {
	case "read":
		sql := readSQL
		if plain {
			sql = plainSQL
		}
		return c.QueryRow(ctx, sql, op.key).Scan(&a.v)
	case "write":
		_, err := c.Exec(ctx, writeSQL, op.key, op.v)
		return err
	}
	return c.QueryRow(ctx, casSQL, op.key, op.old, op.v).Scan(&a.set)
}

func (r *registers) record(op porcupine.Operation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, op)
}

// ack is a write that a node acknowledged, with the timeline on which it was written.
type ack struct {
	node     int
	timeline uint64
	from, to time.Duration // relative to the start of the run
	at       time.Time     // when the acknowledgement arrived
}

// sampler repeatedly attempts a write on each node, regardless of the node's role. When the lease alone must prevent
// two primaries (early failover is off), it alternates between a write that does not wait for a standby and a read that
// only a primary can answer.
type sampler struct {
	mu    sync.Mutex
	acks  []ack
	tries int
}

const (
	sampleSQL = "WITH level AS MATERIALIZED (SELECT set_config('synchronous_commit', '%s', true)) " +
		"INSERT INTO chaos_probe (node) SELECT %d FROM level RETURNING pg_walfile_name(pg_current_wal_insert_lsn())"
	readTimelineSQL = "SELECT CASE WHEN pg_is_in_recovery() THEN '' " +
		"ELSE pg_walfile_name(pg_current_wal_insert_lsn()) END"
)

func (s *sampler) sample(ctx context.Context, dsn string, node int, began time.Time, leaseAlone bool) {
	c := workload.Session{DSN: dsn, Timeout: opTimeout}
	defer c.Close()
	statements := []string{fmt.Sprintf(sampleSQL, "on", node)}
	if leaseAlone {
		statements = []string{fmt.Sprintf(sampleSQL, "local", node), readTimelineSQL}
	}
	for i := 0; poll.Sleep(ctx, sampleEvery); i++ {
		var walfile string
		a := ack{node: node}
		_, err := c.Do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			a.from = time.Since(began)
			return conn.QueryRow(ctx, statements[i%len(statements)]).Scan(&walfile)
		})
		a.to = time.Since(began)
		s.mu.Lock()
		s.tries++
		if err == nil && len(walfile) == 24 {
			if tl, err := strconv.ParseUint(walfile[:8], 16, 32); err == nil {
				a.timeline, a.at = tl, time.Now()
				s.acks = append(s.acks, a)
			}
		}
		s.mu.Unlock()
	}
}

// lastNode returns the node that most recently acknowledged a sample, or fallback if no node has.
func (s *sampler) lastNode(fallback int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.acks) == 0 {
		return fallback
	}
	return s.acks[len(s.acks)-1].node
}
