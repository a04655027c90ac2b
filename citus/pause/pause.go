package pause

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
)

// Mode selects which statements wait while a group's primary changes.
type Mode string

const (
	// ModeFull blocks every distributed statement, including reads, so that no client sees an error. For a coordinator
	// that stores only reference tables, Prepare uses ModeGroup instead if Citus supports it.
	ModeFull Mode = "full"
	// ModeGroup blocks only writes to the group's shards. Reads of these shards fail while the group has no primary. It
	// requires Citus 12.1.
	ModeGroup Mode = "group"
	// ModeOff means that a switchover does not pause clients. Callers must then create no Pause; Prepare returns an
	// error for this mode.
	ModeOff Mode = "off"
)

const (
	defaultLockTimeout = 5 * time.Second
	pingInterval       = 400 * time.Millisecond
	pingTimeout        = time.Second
	// A server ends a session that is silent for this long, so that no client waits for a leader that is gone.
	idleSessionTimeout = 2 * time.Second
)

// ErrNotHeld means that a Pause does not hold its locks yet, or no longer.
var ErrNotHeld = errors.New("queries are not paused: the locks on the Citus metadata are not held")

// Options configures how a Pause takes its locks.
type Options struct {
	Mode        Mode          // empty: ModeFull
	LockTimeout time.Duration // how long to try in all; 0: 5 s
	Force       bool          // terminate the blockers after LockTimeout instead of failing
	// Grace is how much longer than usual an ordinary transaction takes. Each attempt waits that much longer for its
	// locks, and younger transactions do not count as blockers.
	Grace time.Duration
}

// Timings says how long the phases of pausing clients for a switchover took.
type Timings struct {
	Lock  time.Duration // the successful attempt to take all locks
	Rows  time.Duration // writing the new address in advance (Stage); adds no wait for clients
	Write time.Duration // from Resume to the last commit that clients wait for
	Held  time.Duration // from the first statement that had to wait to the last commit
}

// Pause makes clients wait while a group gets another primary. It has one session in each database on the primary of
// every other group. Prepare opens the sessions, Hold takes the locks, Stage writes the new address into pg_dist_node,
// and Resume commits the change.
//
// Resume and Cancel release the locks, even if they fail. If this process dies, the servers release the locks after
// 2 s plus Options.Grace. A Pause is safe for concurrent use.
type Pause struct {
	pool         *citus.Pool
	term         uint64
	group        fsm.GroupID
	opts         Options
	participants []*participant // by database, then group

	lifetime       context.Context //nolint:containedctx // ends with the Pause, not with a call
	cancelLifetime context.CancelFunc
	lost           chan struct{}

	mu        sync.Mutex // serializes method calls and pings; guards the fields below
	phase     phase
	holdsGate bool
	warm      map[plan.Endpoint]*metadata.Session
	ended     []metadata.Blocker
	lockedAt  time.Time // of the successful attempt
	timings   Timings
}

type phase int

const (
	prepared phase = iota
	held
	over
)

// participant is the session that holds a pause's lock in one database on one primary.
type participant struct {
	*metadata.Session
	plan.Endpoint
	group               fsm.GroupID
	onlyReferenceTables bool      // the switching group is a coordinator with only reference tables
	tx                  pgx.Tx    // nil if no transaction is open
	staged              plan.Addr // the group's address that Stage wrote in tx; zero if none
}

// Prepare opens the sessions that are needed to pause clients for a switchover of the group, and terminates the
// sessions of former Raft leaders. It locks nothing, and fails if a primary does not answer. It opens no session on the
// group's own primary, because the switchover disconnects that server's clients anyway. It also skips groups without a
// primary, and databases that are not set up for Citus yet.
//
// With fsm.NoGroup, the pause is for a stop of all primaries. Each of them keeps its lock until it stops.
//
// The caller must pass the desired metadata of all databases in wants. It should first have called Check successfully,
// and have reconciled the coordinator's metadata (Pool.Reconcile) in this Raft term.
func Prepare(
	ctx context.Context, pool *citus.Pool, term uint64, wants []plan.Wanted, group fsm.GroupID, opts Options,
) (*Pause, error) {
	opts.Mode = cmp.Or(opts.Mode, ModeFull)
	if opts.Mode != ModeFull && opts.Mode != ModeGroup {
		return nil, fmt.Errorf("invalid value %q for setting citus_pause", opts.Mode)
	}
	if opts.LockTimeout <= 0 {
		opts.LockTimeout = defaultLockTimeout
	}
	h := &Pause{
		pool: pool, term: term, group: group, opts: opts,
		lost: make(chan struct{}), warm: map[plan.Endpoint]*metadata.Session{},
	}
	h.lifetime, h.cancelLifetime = context.WithCancel(context.WithoutCancel(ctx))
	for _, w := range wants {
		for g, at := range w.PrimaryEndpoints() {
			if g != group {
				h.participants = append(h.participants, &participant{Endpoint: at, group: g})
			}
		}
	}
	slices.SortFunc(h.participants, func(a, b *participant) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.group, b.group))
	})
	pool.Gate.CancelSlowWork() // Open transactions may be waiting for an activation, and must end before the pause.
	err := TakeOver(ctx, pool, term, wants, group)
	if err == nil {
		err = errors.Join(h.forEachParticipant(func(s *participant) error { return h.open(ctx, s) })...)
	}
	if err != nil {
		h.Cancel()
		return nil, fmt.Errorf("could not prepare to pause %s: %w", h.describeQueries(), err)
	}
	h.participants = slices.DeleteFunc(h.participants, func(s *participant) bool { return s.Session == nil })
	if !slices.ContainsFunc(h.participants, func(s *participant) bool { return !s.onlyReferenceTables }) {
		h.opts.Mode = ModeGroup
	}
	return h, nil
}

// TakeOver lets a new Raft leader release the clients that a former leader has left paused. It terminates the sessions
// of lower Raft terms, and thereby their locks, on the primaries of all groups except skipGroup. It connects to the
// database postgres, because those locks would block its own first statement in a Citus database.
func TakeOver(ctx context.Context, pool *citus.Pool, term uint64, wants []plan.Wanted, skipGroup fsm.GroupID) error {
	at := map[plan.Addr]fsm.GroupID{}
	for _, w := range wants {
		for g, place := range w.PrimaryEndpoints() {
			if g != skipGroup {
				at[place.Addr] = g
			}
		}
	}
	var all metadata.Parallel
	for addr, g := range at {
		all.Go(func() error {
			return metadata.Wrap(endOlderSessionsAt(ctx, pool.Dialer, term, addr), "group %d at %s", g, addr)
		})
	}
	return errors.Join(all.Wait()...)
}

func endOlderSessionsAt(ctx context.Context, d *metadata.Dialer, term uint64, addr plan.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, d.Scale(2*metadata.ConnectTimeout))
	defer cancel()
	c, err := d.Dial(ctx, term, addr, "postgres", metadata.CancelGrace)
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	_, err = metadata.EndOlderSessions(ctx, c, term)
	return err
}

// open opens the session of s. It leaves the session nil if the database does not exist or is not set up for Citus,
// because there is then nothing to pause.
func (p *Pause) open(ctx context.Context, s *participant) error {
	c, err := p.dial(ctx, s.Endpoint)
	const noDatabase = "3D000"
	if pgxutil.State(err) == noDatabase {
		return nil
	}
	if err != nil {
		return err
	}
	s.Session = c
	ctx, cancel := context.WithTimeout(ctx, p.pool.Dialer.Scale(2*metadata.ObserveTimeout))
	defer cancel()
	const look = `SELECT to_regclass('pg_catalog.pg_dist_node') IS NOT NULL
		AND to_regclass('matriarch.conductor') IS NOT NULL,
		to_regproc('pg_catalog.citus_pause_node_within_txn') IS NOT NULL`
	var ready, canGroup bool
	if err := c.QueryRow(ctx, look).Scan(&ready, &canGroup); err != nil {
		return fmt.Errorf("checking for the citus extension: %w", err)
	}
	if !ready {
		pgxutil.Close(c.Conn)
		s.Session = nil
		return nil
	}
	if p.opts.Mode == ModeGroup && !canGroup {
		return message.Errorf("citus_pause=group requires Citus 12.1 or later:\nHINT: use citus_pause=full")
	}
	if canGroup {
		s.onlyReferenceTables, err = hasOnlyReferenceTables(ctx, c, p.group)
		if err != nil {
			return err
		}
	}
	_, err = p.pool.Dialer.ObserveSession(ctx, c) // Warm the server's caches before clients have to wait.
	return err
}

func (p *Pause) dial(ctx context.Context, at plan.Endpoint) (*metadata.Session, error) {
	c, err := p.pool.Dialer.Dial(ctx, p.term, at.Addr, at.Database, metadata.CancelGrace)
	if err != nil {
		return nil, err
	}
	return &metadata.Session{Conn: c, Term: p.term, Fresh: true}, nil
}

// Warm opens sessions with the standby at addr before that standby is promoted, so that paused clients need not wait
// for the connections later. On a future coordinator Warm runs no statement, because a statement could start Citus'
// daemon before pg_dist_node is corrected. Calling Warm is optional: Resume opens its own sessions if it finds none
// that work.
func (p *Pause) Warm(ctx context.Context, addr plan.Addr) error {
	var all metadata.Parallel
	for _, database := range p.databases() {
		all.Go(func() error {
			at := plan.Endpoint{Addr: addr, Database: database}
			s, err := p.dial(ctx, at)
			if err != nil {
				return err
			}
			if p.group != 0 {
				_, err = metadata.Observe(ctx, s)
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.phase == over || p.warm[at] != nil {
				pgxutil.Close(s.Conn)
			} else {
				p.warm[at] = s
			}
			return err
		})
	}
	return errors.Join(all.Wait()...)
}

func (p *Pause) describeQueries() string {
	if p.group == fsm.NoGroup {
		return "queries"
	}
	return fmt.Sprintf("queries to group %d", p.group)
}

func (p *Pause) databases() []string {
	var out []string
	for _, s := range p.participants {
		out = append(out, s.Database)
	}
	return slices.Compact(out)
}

// Lost returns a channel that is closed if the pause ends prematurely because one of its PostgreSQL sessions broke. By
// then the locks on all nodes have been released, and clients are running again.
func (p *Pause) Lost() <-chan struct{} { return p.lost }

// Ended lists the blocking transactions that Hold terminated because Options.Force was set.
func (p *Pause) Ended() []metadata.Blocker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.ended)
}

// Cancel releases all locks and closes the sessions, which makes a running Hold or Resume fail. It takes about one
// second at most, and does nothing if the Pause is already over.
func (p *Pause) Cancel() {
	p.cancelLifetime()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.release()
}

// withLifetime returns a context that is also cancelled when the Pause ends.
func (p *Pause) withLifetime(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(p.lifetime, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// forEachParticipant calls f for all participants concurrently, and returns the errors.
func (p *Pause) forEachParticipant(f func(*participant) error) []error {
	var all metadata.Parallel
	for _, s := range p.participants {
		all.Go(func() error {
			return metadata.Wrap(f(s), "database %s of group %d at %s", s.Database, s.group, s.Addr)
		})
	}
	return all.Wait()
}

// release rolls back the open transactions, which releases the locks, and closes all sessions. The caller must hold
// p.mu.
func (p *Pause) release() {
	if p.phase == over {
		return
	}
	p.phase = over
	p.cancelLifetime()
	p.forEachParticipant(func(s *participant) error {
		if s.Session != nil {
			_ = s.rollback(p.lifetime, p.pool.Dialer.Scale(metadata.CancelGrace))
			pgxutil.Close(s.Conn)
		}
		return nil
	})
	for _, s := range p.warm {
		pgxutil.Close(s.Conn)
	}
	if p.holdsGate {
		p.pool.Gate.EndPause()
	}
}

// rollback rolls back the open transaction, even if ctx has ended.
func (s *participant) rollback(ctx context.Context, grace time.Duration) error {
	if s.tx == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
	defer cancel()
	err := s.tx.Rollback(ctx)
	s.tx = nil
	if errors.Is(err, pgx.ErrTxClosed) {
		return nil
	}
	return err
}

// keepAlive pings the sessions until the Pause is over, so that the servers do not close them as idle.
func (p *Pause) keepAlive() {
	for tick := time.Tick(pingInterval); ; {
		select {
		case <-p.lifetime.Done():
			return
		case <-tick:
		}
		if !p.ping() {
			return
		}
	}
}

// ping pings all sessions and reports whether the Pause still holds its locks. If one session is lost, it releases the
// locks on all other nodes.
func (p *Pause) ping() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.phase != held {
		return false
	}
	ctx, cancel := context.WithTimeout(p.lifetime, p.pool.Dialer.Scale(pingTimeout))
	defer cancel()
	errs := p.forEachParticipant(func(s *participant) error { return s.Ping(ctx) })
	switch {
	case p.lifetime.Err() != nil:
		return false
	case len(errs) > 0 && p.group != fsm.NoGroup:
		p.release()
		close(p.lost)
		return false
	}
	return true
}
