package pgmanager

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
)

// Monitor observes the running server.
type Monitor struct {
	host     *host.Host
	sessions *host.Sessions
	wal      *pgwal.Dir
	auditor  *settings.Auditor
	staging  *rebuild.Staging
	loss     *lossDetector

	recovery recoveryWatch
}

// Observation is the result of one query of the server. If the server does not answer, only the first five fields are
// set.
type Observation struct {
	Running   bool   // a postmaster runs on the data directory
	PID       int    // its process
	Reachable bool   // it answered
	Reason    string // why it did not
	Refused   bool   // the server refuses every login of Matriarch

	InRecovery   bool
	Timeline     fsm.Timeline // the timeline of Position
	ReceiveLSN   fsm.LSN      // standby: received and flushed; 0 before the first stream
	ReplayLSN    fsm.LSN      // standby: replayed
	CurrentLSN   fsm.LSN      // primary: written
	Position     fsm.LSN      // the end of the local WAL; final only if Settled
	Settled      bool         // standby: replay has consumed all local WAL and waits for more
	ReplayPaused bool
	Replayed     time.Time // standby: the time of the last replayed commit, or zero
	ReplayWaits  string    // standby: what blocks replay now, for display; may be empty
	Torn         bool      // standby: the WAL ends within a record that the primary may never have had
	ReplayDelay  string    // standby: recovery_min_apply_delay as SHOW prints it; empty if not set
	Receiver     *Receiver // nil when none streams

	// Flushed is how far the WAL is durable, without the epoch. It is zero on a standby that has not streamed yet.
	Flushed fsm.WALPosition

	Conninfo  string // effective primary_conninfo
	SlotName  string // effective primary_slot_name
	SyncNames string // effective synchronous_standby_names

	Senders []Sender
	Slots   []Slot

	SystemID        string
	Version         pgconf.Version
	PostmasterStart time.Time

	settings.Findings

	newest      fsm.Timeline // standby: the newest timeline that the server knows
	segmentSize uint64       // bytes
}

// Receiver is the walreceiver of a standby.
type Receiver struct {
	PID        int           `json:"pid"`
	Status     string        `json:"status"`
	Timeline   fsm.Timeline  `json:"timeline"`
	FlushedLSN fsm.LSN       `json:"flushed"`
	LatestLSN  fsm.LSN       `json:"latest"` // the upstream's end of WAL in its last message, or 0
	StartLSN   fsm.LSN       `json:"start"`  // the position that it requested
	LastMsgAge time.Duration `json:"age_ns"` // since the upstream last sent anything
	SenderHost string        `json:"host"`
	SenderPort int           `json:"port"`
	SlotName   string        `json:"slot"`
}

// Sender is one walsender.
type Sender struct {
	PID          int       `json:"pid"`
	AppName      string    `json:"app"`
	ClientAddr   string    `json:"addr"`
	State        string    `json:"state"`
	SyncState    string    `json:"sync"`
	SentLSN      fsm.LSN   `json:"sent"`
	WriteLSN     fsm.LSN   `json:"write"`
	FlushLSN     fsm.LSN   `json:"flush"`
	ReplayLSN    fsm.LSN   `json:"replay"`
	ReplyTime    time.Time `json:"reply"` // the standby's clock: compare for change only
	BackendStart time.Time `json:"start"`
	SlotName     string    `json:"slot"`
}

// Slot is one replication slot.
type Slot struct {
	Name         string  `json:"name"`
	Type         string  `json:"type"`
	Database     string  `json:"database"` // of a logical one
	Plugin       string  `json:"plugin"`
	Active       bool    `json:"active"`
	ActivePID    int     `json:"pid"`
	Temporary    bool    `json:"temporary"`
	Failover     bool    `json:"failover"` // from PostgreSQL 17
	Synced       bool    `json:"synced"`   // from PostgreSQL 17
	RestartLSN   fsm.LSN `json:"restart"`
	ConfirmedLSN fsm.LSN `json:"confirmed"`
	CatalogXmin  uint32  `json:"catalog_xmin"`
	Retained     int64   `json:"retained"` // bytes of WAL
	WALStatus    string  `json:"wal"`      // also "lost" if the slot was invalidated for another reason
}

// observeSQL has no parameter, so PostgreSQL plans it once per session. Planning costs more than running it.
//
//go:embed observe.sql
var observeSQL string

// queryTimeout ends a query that no caller waits for any more. It is long, because a new session costs a busy server
// more than the answer.
const queryTimeout = 10 * time.Second

// Observe queries the server once in the monitoring session. A server that is down, starting, refusing logins or too
// slow yields an Observation, not an error. A slow query keeps the session, and the next query follows it there.
func (m *Monitor) Observe(ctx context.Context) Observation {
	ctx, cancel := context.WithTimeout(ctx, host.ObserveTimeout)
	defer cancel()
	session := &m.sessions.Monitoring
	p, running := m.host.Postmaster.Read()
	o := Observation{PID: p.PID, Running: running}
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
	// Each refused session costs the server a process, and delays its start.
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
		s, err := m.query(ctx)
		if err != nil {
			session.Drop()
			failed <- err
			return
		}
		seen <- s
	}()
	select {
	case s := <-seen:
		s.Running, s.PID, s.Reachable = o.Running, o.PID, true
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

// describeFailure says briefly why the server did not answer.
func describeFailure(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "no answer in time"
	}
	return err.Error()
}

// observedRow holds the columns of observe.sql that need further processing.
type observedRow struct {
	startup       string // what the startup process waits for: type and name
	delay         *string
	replayed      *time.Time
	checkpoint    fsm.Timeline
	checkpointLSN fsm.LSN
	minRecovery   fsm.Timeline
	flush         fsm.LSN
	segmentSize   uint64
}

func (m *Monitor) query(ctx context.Context) (Observation, error) {
	session := &m.sessions.Monitoring
	if session.Conn != nil && !m.sessions.IsUsualLogin(session.Conn) {
		session.Drop()
	}
	if session.Conn == nil || session.Conn.IsClosed() {
		c, err := m.sessions.Connect(ctx, host.KeepOnCancel)
		if err != nil {
			return Observation{}, err
		}
		session.Conn = c
		m.auditor.OnNewSession()
	}
	var o Observation
	var r observedRow
	err := session.Conn.QueryRow(ctx, observeSQL).Scan(
		&o.InRecovery, &o.ReceiveLSN, &o.ReplayLSN, &o.CurrentLSN, &r.flush,
		&o.Timeline, &r.segmentSize, &o.ReplayPaused, &r.replayed, &r.startup, &r.delay,
		&r.checkpoint, &r.checkpointLSN, &r.minRecovery, &o.SystemID, &o.PostmasterStart, &o.Version,
		&o.Conninfo, &o.SlotName, &o.SyncNames, &o.Receiver, &o.Senders, &o.Slots)
	if err != nil {
		return o, err
	}
	if o.Findings, err = m.auditor.Audit(ctx, session.Conn, o.InRecovery, o.Conninfo != ""); err != nil {
		return o, err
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

// WALProgress returns the part of the observation that is needed to read the WAL of a standby.
func (o Observation) WALProgress() pgwal.Progress {
	return pgwal.Progress{
		Newest: o.newest, SegmentSize: o.segmentSize, ReceiveLSN: o.ReceiveLSN, ReplayLSN: o.ReplayLSN,
	}
}

// hasAllWAL reports whether the server has all WAL of its group: it is the primary, or has received all that the
// primary had to send.
func (o Observation) hasAllWAL() bool {
	r := o.Receiver
	return !o.InRecovery || r != nil && r.Status == "streaming" && r.LatestLSN > 0 && r.FlushedLSN >= r.LatestLSN &&
		r.FlushedLSN >= o.ReplayLSN
}
