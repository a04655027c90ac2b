package pgmanager

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
)

// Monitor queries the running PostgreSQL server for its replication state and its health.
type Monitor struct {
	host     *host.Host
	sessions *host.Sessions
	wal      *pgwal.Dir
	auditor  *settings.Auditor
	staging  *rebuild.Staging
	loss     *lossDetector
	data     *datadir.Dir
	logins   *LoginGuard

	recovery recoveryWatch
	resting  restingState
	lastPID  int // the postmaster that was last observed; guarded by the lock of the monitoring session
}

// Observation is a snapshot of the local server's state, read with one SQL query. If the server does not answer, only
// Running, PID, HasStarted, Reachable, Reason and Refused are set.
type Observation struct {
	Running    bool   // a postmaster runs on the data directory
	PID        int    // the postmaster's process ID
	HasStarted bool   // according to postmaster.pid, the postmaster has started and is not stopping
	Reachable  bool   // the server answered the query
	Reason     string // why the server did not answer
	Refused    bool   // the server refuses every login of Matriarch
	IsRepeated bool   // the server is at rest, so ObserveChanges has returned its previous result

	InRecovery   bool
	Timeline     fsm.Timeline // the timeline of Position
	ReceiveLSN   fsm.LSN      // standby: received and flushed; 0 before the first stream
	ReplayLSN    fsm.LSN      // standby: replayed
	CurrentLSN   fsm.LSN      // primary: written
	InsertLSN    fsm.LSN      // primary: the end of the last record, which may be only in the WAL buffers
	Position     fsm.LSN      // the end of the local WAL; final only if Settled
	Settled      bool         // standby: replay has consumed all local WAL and waits for more
	ReplayPaused bool
	Replayed     time.Time // standby: the time of the last replayed commit, or zero
	ReplayWaits  string    // standby: what blocks replay now, for display; may be empty
	Torn         bool      // standby: the WAL ends in the middle of a record that the primary may never have had
	ReplayDelay  string    // standby: recovery_min_apply_delay as SHOW prints it; empty if not set
	Receiver     *Receiver // nil if no walreceiver is running

	// Flushed is the position up to which the WAL is on disk. Its epoch is not set. Flushed is zero on a standby that
	// has not streamed yet.
	Flushed fsm.WALPosition

	Conninfo  string // effective primary_conninfo
	SlotName  string // effective primary_slot_name
	SyncNames string // effective synchronous_standby_names

	Senders []Sender
	Slots   []Slot

	// OldestPrepared is when the oldest prepared transaction, other than Citus' own, was prepared. It is nil if there
	// is no such transaction.
	OldestPrepared *time.Time
	// OldestWaitingCommit is an opaque ID of the oldest transaction that waits for a standby, or empty.
	OldestWaitingCommit string
	// SnapshotXmax is the transaction ID after the highest one that has ended.
	SnapshotXmax int64
	Sessions     SessionCounts

	SystemID        string
	Version         pgformat.Version
	PostmasterStart time.Time

	settings.Findings

	newestTimeline fsm.Timeline // standby: the newest timeline that the server knows
	segmentSize    uint64       // bytes
	isBlocked      bool         // another session of Matriarch waits for a lock

	maxSenders, maxConnections int
}

// SessionCounts counts the sessions of a server's clients.
type SessionCounts struct {
	Open            int
	Limit           int // max_connections without the reserved connections
	WaitingForLocks int // Waits for advisory locks are not counted.
}

// Receiver describes the walreceiver of a standby, as pg_stat_wal_receiver shows it.
type Receiver struct {
	PID        int           `json:"pid"`
	Status     string        `json:"status"`
	Timeline   fsm.Timeline  `json:"timeline"`
	FlushedLSN fsm.LSN       `json:"flushed"`
	LatestLSN  fsm.LSN       `json:"latest"`      // the upstream's end of WAL in its last message, or 0
	StartLSN   fsm.LSN       `json:"start"`       // the position from which the walreceiver asked to stream
	LastMsgAge time.Duration `json:"age_ns"`      // the time since the upstream's last message
	HasMessage bool          `json:"has_message"` // This walreceiver has received WAL or a keepalive.
	SlotName   string        `json:"slot"`
}

// Sender describes one walsender, as pg_stat_replication shows it.
type Sender struct {
	PID       int       `json:"pid"`
	AppName   string    `json:"app"`
	State     string    `json:"state"`
	SyncState string    `json:"sync"`
	FlushLSN  fsm.LSN   `json:"flush"`
	ReplayLSN fsm.LSN   `json:"replay"`
	ReplyTime time.Time `json:"reply"`   // by the standby's clock, so only changes are meaningful
	Role      string    `json:"role"`    // set only if synchronous_standby_names lists the walsender
	Address   string    `json:"address"` // empty for a Unix socket
	SlotName  string    `json:"slot"`
}

// Slot describes one replication slot, as pg_replication_slots shows it.
type Slot struct {
	Name         string  `json:"name"`
	Type         string  `json:"type"`
	Database     string  `json:"database"` // set only for a logical slot
	Plugin       string  `json:"plugin"`
	Active       bool    `json:"active"`
	Temporary    bool    `json:"temporary"`
	Failover     bool    `json:"failover"` // from PostgreSQL 17
	Synced       bool    `json:"synced"`   // from PostgreSQL 17; an Observation omits it on a primary
	RestartLSN   fsm.LSN `json:"restart"`
	ConfirmedLSN fsm.LSN `json:"confirmed"`
	CatalogXmin  uint32  `json:"catalog_xmin"`
	Retained     int64   `json:"retained"` // bytes of WAL
	WALStatus    string  `json:"wal"`      // also "lost" if the slot was invalidated for another reason
}

// observeSQL is the query that reads an Observation. It has no parameters, so PostgreSQL plans it only once per
// session. Planning the query costs more than running it.
//
//go:embed observe.sql
var observeSQL string

// queryTimeout limits a monitoring query that keeps running after its caller has given up. The timeout is long because
// cancelling the query closes the session, and a new session costs a busy server more than finishing the query.
const queryTimeout = 10 * time.Second

// Observe queries the server's state once, in the long-lived monitoring session. If the server is down, starting,
// refusing logins or too slow, the Observation gives the reason. A slow query continues in the background, and the next
// call waits for that query instead of opening another session.
func (m *Monitor) Observe(ctx context.Context) Observation { return m.observe(ctx, m.query) }

// observe calls query once the monitoring session is locked and open.
func (m *Monitor) observe(ctx context.Context, query func(context.Context) (Observation, error)) Observation {
	ctx, cancel := context.WithTimeout(ctx, host.ObserveTimeout)
	defer cancel()
	session := &m.sessions.Monitoring
	p, running := m.host.Postmaster.Read()
	hasStarted := running && (p.Status == "ready" || p.Status == "standby")
	o := Observation{PID: p.PID, Running: running, HasStarted: hasStarted}
	if !running {
		o.Reason = "not running"
		if session.TryLock() {
			session.Drop()
			session.Unlock()
		}
		return o
	}
	if !session.Lock(ctx) {
		o.Reason = describeFailure(ctx.Err())
		return o
	}
	if m.lastPID != p.PID { // The session has ended with its postmaster, which no observation may have noticed.
		session.Drop()
		m.lastPID = p.PID
	}
	// Do not connect to a starting server: each refused connection forks a process, which delays the start.
	if session.Conn == nil && p.Status == "starting" {
		session.Unlock()
		m.followRecovery(ctx, p.PID)
		o.Reason = "the database system is starting up"
		return o
	}
	m.recovery.starting.Store(nil)
	seen, failed := make(chan Observation, 1), make(chan error, 1)
	go func() {
		defer session.Unlock()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
		defer cancel()
		var s Observation
		err := m.openSession(ctx)
		if err == nil {
			s, err = query(ctx)
		}
		if err != nil {
			switch { // The session is kept while locks block this query, because they may also block a new login.
			case isLockTableFull(err):
				go m.logins.inspect(context.WithoutCancel(ctx), m.logins.handleFullLockTable)
			case !host.IsLockTimeout(err):
				session.Drop()
			}
			failed <- err
			return
		}
		seen <- s
	}()
	select {
	case s := <-seen:
		s.Running = o.Running
		s.PID = o.PID
		s.HasStarted = true
		s.Reachable = true
		if p.DataDir == "" {
			s.Conditions.Add(fsm.PIDFileChanged.With())
		}
		return s
	case err := <-failed:
		o.Reason, o.Refused = describeFailure(err), host.IsLoginRefused(err)
	case <-ctx.Done():
		o.Reason = describeFailure(ctx.Err())
	}
	return o
}

// describeFailure returns a short explanation of why the server did not answer.
func describeFailure(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timed out waiting for a response"
	}
	return err.Error()
}

// observedRow holds the columns of observe.sql that need further processing.
type observedRow struct {
	startup       string // the startup process's wait event type and wait event, separated by a space
	delay         *string
	replayed      *time.Time
	checkpoint    fsm.Timeline
	checkpointLSN fsm.LSN
	minRecovery   fsm.Timeline
	flush         fsm.LSN
	segmentSize   uint64
	loadedAt      time.Time // when the session last loaded the configuration files
	lockHolder    *int      // the process that keeps many sessions waiting; 0: a prepared transaction; -1: replay
}

// openSession opens the monitoring session if necessary, and keeps its statements out of the server's log.
func (m *Monitor) openSession(ctx context.Context) error {
	session := &m.sessions.Monitoring
	if session.Conn != nil && !m.sessions.IsUsualLogin(session.Conn) {
		session.Drop()
	}
	if session.Conn != nil && !session.Conn.IsClosed() {
		return pgxutil.SuspendLogging(ctx, session.Conn)
	}
	c, err := m.sessions.Connect(ctx, host.KeepOnCancel, limitLockWaits)
	if err != nil {
		return err
	}
	session.Conn = c
	m.auditor.OnNewSession()
	m.resting = restingState{}
	if err := pgxutil.SuspendLogging(ctx, c); err != nil {
		return err
	}
	if _, err := listCatalogLocks(ctx, c); err != nil { // These queries must be prepared while no catalog is locked.
		return err
	}
	return c.QueryRow(ctx, pulseSQL).Scan(nil)
}

func (m *Monitor) query(ctx context.Context) (Observation, error) {
	session := &m.sessions.Monitoring
	var o Observation
	var r observedRow
	err := session.Conn.QueryRow(ctx, observeSQL).Scan(
		&o.InRecovery, &o.ReceiveLSN, &o.ReplayLSN, &o.CurrentLSN, &r.flush,
		&o.Timeline, &r.segmentSize, &o.ReplayPaused, &r.replayed, &r.startup, &r.delay,
		&r.checkpoint, &r.checkpointLSN, &r.minRecovery, &o.SystemID, &o.PostmasterStart, &o.Version,
		&o.Conninfo, &o.SlotName, &o.SyncNames, &o.Receiver, &o.Senders, &o.Slots, &o.OldestPrepared,
		&o.OldestWaitingCommit, &o.InsertLSN, &o.isBlocked, &r.loadedAt, &o.maxSenders, &o.maxConnections,
		&o.SnapshotXmax, &o.Sessions.Open, &o.Sessions.Limit, &o.Sessions.WaitingForLocks, &r.lockHolder)
	if err != nil {
		return o, err
	}
	if o.isBlocked { // These sessions read more catalogs than a login does.
		go m.logins.inspect(context.WithoutCancel(ctx), m.logins.handleCatalogLocks)
	}
	o.Findings, err = m.auditor.Audit(ctx, session.Conn, r.loadedAt, o.InRecovery, o.Conninfo != "")
	if err != nil {
		return o, err
	}
	switch {
	case r.lockHolder == nil:
	case *r.lockHolder < 0:
		o.Conditions.Add(fsm.ReplayedLockQueue.With())
	default:
		o.Conditions.Add(fsm.LockQueue.With(*r.lockHolder, extractLogin(host.ReadProcessTitle(*r.lockHolder))))
	}
	if err := m.fillPosition(&o, r); err != nil {
		return o, err
	}
	if err := m.loss.detectShortenedPrimary(o); err != nil {
		return o, err
	}
	m.loss.recordFlushed(o)
	return o, m.loss.trackCheckpoint(o, r.checkpointLSN)
}

// sessionTitle matches a session's process title: the cluster_name, the role and the database, and the client.
var sessionTitle = regexp.MustCompile(`^postgres: (?:[^:]+: )?(.+?) (?:\[local\]|\S+\(\d+\))(?: |$)`)

// extractLogin returns the role and the database in a process title, or "". Looking up these names would need catalogs
// that may be locked.
func extractLogin(title string) string {
	if parts := sessionTitle.FindStringSubmatch(title); parts != nil {
		return parts[1]
	}
	return ""
}

// WALProgress returns the timeline, segment size and positions that package pgwal needs to read a standby's WAL files.
func (o Observation) WALProgress() pgwal.Progress {
	return pgwal.Progress{
		Newest: o.newestTimeline, SegmentSize: o.segmentSize, ReceiveLSN: o.ReceiveLSN, ReplayLSN: o.ReplayLSN,
	}
}

// hasAllWAL reports whether the server has all WAL that its group has written. That is always true of a primary. It is
// true of a streaming standby once the standby has flushed WAL up to the end position that its upstream last reported.
func (o Observation) hasAllWAL() bool {
	r := o.Receiver
	return !o.InRecovery || r != nil && r.Status == "streaming" && r.LatestLSN > 0 && r.FlushedLSN >= r.LatestLSN &&
		r.FlushedLSN >= o.ReplayLSN
}
