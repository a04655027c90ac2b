package citus

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
)

// Pool reconciles the Citus metadata on behalf of the Raft leader. It holds one PostgreSQL session for each server and
// database. All sessions belong to one Raft term.
type Pool struct {
	Dialer *metadata.Dialer
	Admin  Admin
	// OwnerCheckInterval is the time between two searches for roles that cannot log in between nodes.
	OwnerCheckInterval time.Duration

	Gate Gate // Its lock guards the fields below.

	term        uint64
	recovery    map[string]lastRecovery // by database
	published   map[string]string       // by database: the primaries whose addresses were last written
	jobChecks   map[string]jobCheck     // by database
	ownerChecks map[string]ownerCheck   // by database
	tasks       map[taskKey]*task
	activations map[string]activation // by database
	absences    plan.Absences
	sessionsMu  sync.Mutex // guards sessions among the goroutines of a round, and against Interrupt
	sessions    map[plan.Endpoint]*metadata.Session

	awaitsPasswords map[string]bool              // by database: it is new, and needs the other databases' passwords
	knownPrimaries  map[fsm.GroupID]plan.Primary // those that commitInherited has seen last

	// BeforeRecovery is a hook for tests. It runs after the primaries are verified and before prepared transactions are
	// recovered.
	BeforeRecovery func(context.Context)
}

// lastRecovery records when Matriarch last resolved the prepared transactions that Citus had left behind, and which
// primaries took part.
type lastRecovery struct {
	at          time.Time
	fingerprint string
	triedAt     time.Time // of the last attempt, even if it has failed
}

// NewPool returns a pool without sessions.
func NewPool(cfg metadata.Config) *Pool {
	dialer := metadata.NewDialer(cfg)
	return &Pool{
		Dialer: dialer, Admin: Admin{Dialer: dialer, RecoverEvery: time.Minute},
		sessions: map[plan.Endpoint]*metadata.Session{}, recovery: map[string]lastRecovery{},
		published: map[string]string{}, absences: plan.Absences{}, jobChecks: map[string]jobCheck{},
		ownerChecks: map[string]ownerCheck{}, OwnerCheckInterval: time.Minute,
		tasks: map[taskKey]*task{}, activations: map[string]activation{},
		knownPrimaries: map[fsm.GroupID]plan.Primary{}, awaitsPasswords: map[string]bool{},
	}
}

// Close ends all sessions.
func (p *Pool) Close() {
	p.Gate.mu.Lock()
	defer p.Gate.mu.Unlock()
	p.closeAll()
}

func (p *Pool) closeAll() {
	p.Gate.CancelSlowWork()
	clear(p.tasks)
	p.sessionsMu.Lock()
	defer p.sessionsMu.Unlock()
	for at, s := range p.sessions {
		pgxutil.Close(s.Conn)
		delete(p.sessions, at)
	}
}

// setTerm records the leader's Raft term. If the term has changed, it closes all sessions, because a session's
// application_name contains its term.
func (p *Pool) setTerm(term uint64) {
	if p.term != term {
		p.closeAll()
		clear(p.knownPrimaries)
		p.term = term
	}
}

// beginRound starts a round of work on the Citus metadata in the given Raft term. It locks p.Gate.mu, so that only one
// round runs at a time, and the caller must unlock that mutex. While a switchover pauses clients, beginRound returns
// ErrPaused and holds no lock.
func (p *Pool) beginRound(term uint64) error {
	p.Gate.mu.Lock()
	if p.Gate.IsPaused() {
		p.Gate.mu.Unlock()
		return ErrPaused
	}
	p.setTerm(term)
	return nil
}

// session returns the open session with an endpoint, or opens a new one.
func (p *Pool) session(ctx context.Context, at plan.Endpoint) (*metadata.Session, error) {
	if s := p.existingSession(at); s != nil {
		return s, nil
	}
	c, err := p.dial(ctx, at.Addr, at.Database)
	if err != nil {
		return nil, err
	}
	s := &metadata.Session{Conn: c, Term: p.term, Fresh: true, IsPeriodic: true}
	p.sessionsMu.Lock()
	p.sessions[at] = s
	p.sessionsMu.Unlock()
	return s, nil
}

// borrowSession is a sessionOpener for the pool's own sessions, which stay open.
func (p *Pool) borrowSession(ctx context.Context, at plan.Endpoint) (metadata.Querier, func(), error) {
	s, err := p.session(ctx, at)
	return s, func() {}, err
}

// existingSession returns the open session with an endpoint, or nil.
func (p *Pool) existingSession(at plan.Endpoint) *metadata.Session {
	p.sessionsMu.Lock()
	defer p.sessionsMu.Unlock()
	if s := p.sessions[at]; s != nil && !s.IsClosed() {
		return s
	}
	return nil
}

// Interrupt closes the sockets of the sessions with the given servers, even during a round. Cancelling the round is
// slower, because it waits for a lost server to confirm the cancellation.
func (p *Pool) Interrupt(servers []fsm.Node) {
	p.sessionsMu.Lock()
	defer p.sessionsMu.Unlock()
	for at, s := range p.sessions {
		if slices.ContainsFunc(servers, func(n fsm.Node) bool { return n.Postgres == at.Addr.String() }) {
			_ = s.PgConn().Conn().Close()
		}
	}
}

// closeUnwantedSessions closes one database's sessions with servers that are no longer primaries.
func (p *Pool) closeUnwantedSessions(want plan.Wanted) {
	p.sessionsMu.Lock()
	defer p.sessionsMu.Unlock()
	wanted := slices.Collect(maps.Values(want.PrimaryEndpoints()))
	for at, s := range p.sessions {
		if at.Database == want.Database && !slices.Contains(wanted, at) {
			pgxutil.Close(s.Conn)
			delete(p.sessions, at)
		}
	}
}

func (p *Pool) dial(ctx context.Context, addr plan.Addr, database string) (*pgx.Conn, error) {
	return p.Dialer.Dial(ctx, p.term, addr, database, time.Second)
}
