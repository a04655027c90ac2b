package pgmanager

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Observation is what one look at the server saw. Of a server that does not answer only the first five fields are set.
type Observation struct {
	Running   bool   // a postmaster runs on the data directory
	PID       int    // its process
	Reachable bool   // it answered
	Reason    string // why it did not
	Refused   bool   // as it lets the manager in by no way

	InRecovery   bool
	Timeline     fsm.Timeline // the one that Position lies on
	ReceiveLSN   fsm.LSN      // standby: received and flushed; 0 before the first stream
	ReplayLSN    fsm.LSN      // standby: replayed
	CurrentLSN   fsm.LSN      // primary: written
	Position     fsm.LSN      // end of the log held here; final only when Settled
	Settled      bool         // standby: replay has consumed all log that is here and waits for more
	ReplayPaused bool
	Replayed     time.Time // when the last commit was made that a standby has replayed; zero: none
	ReplayWaits  string    // standby: what keeps replay from going on just now, in words; empty: nothing
	Torn         bool      // standby: its log ends within a record, and it asks for the rest, which its primary may never have had
	ReplayDelay  string    // standby: recovery_min_apply_delay as SHOW tells it; empty: none
	Receiver     *Receiver // nil when none streams

	// SyncResets counts how often this Manager has undone an ALTER SYSTEM SET synchronous_standby_names. Such a value
	// may have been in force between two observations.
	SyncResets uint64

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
	PendingRestart  []string // settings that wait for a restart, at most some seconds old
	Stale           bool     // PendingRestart and the conditions of settings are older than the last reload
	LowersLimits    bool     // of a primary: the restart would lower limits of its standbys, too, and raise none
	Unconfirmed     []string // subscriptions of a primary that tell their publisher of rows which no standby has yet; as old

	Conditions fsm.Conditions // of the settings, the access rules and the server's log
	Rules      []pgconf.Rule  // the rules of pg_hba.conf if one of them trusts an address, and nil otherwise

	newest      fsm.Timeline // standby: the last one that the server has heard of
	segmentSize uint64       // bytes
}

// Receiver is the walreceiver of a standby.
type Receiver struct {
	PID        int           `json:"pid"`
	Status     string        `json:"status"`
	Timeline   fsm.Timeline  `json:"timeline"`
	FlushedLSN fsm.LSN       `json:"flushed"`
	LatestLSN  fsm.LSN       `json:"latest"` // where the upstream's log ended when it last sent anything; 0: it has not yet
	StartLSN   fsm.LSN       `json:"start"`  // what it asked for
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
	Retained     int64   `json:"retained"` // bytes of log
	WALStatus    string  `json:"wal"`      // lost as well when it was invalidated for another reason
}

// observeSQL has no parameter, so PostgreSQL plans it once per session. Planning costs more than running it.
//
//go:embed observe.sql
var observeSQL string

const (
	observeTimeout = 2 * time.Second
	// lookLimit ends a look that nobody waits for any more. A new session costs a busy server more than the answer.
	lookLimit = 10 * time.Second
)

// Observe looks once at the server, over a session that it keeps. A server that is down, starts, refuses or is too slow is an answer, not an
// error. A slow server keeps the session: the next look follows on it.
func (m *Manager) Observe(ctx context.Context) Observation {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	p, running := m.postmaster()
	o := Observation{PID: p.PID, Running: running}
	if !running {
		o.Reason = "not running"
		select {
		case m.looking <- struct{}{}:
			m.dropConn()
			<-m.looking
		default:
		}
		return o
	}
	select {
	case m.looking <- struct{}{}:
	case <-ctx.Done():
		o.Reason = reason(ctx.Err())
		return o
	}
	if m.conn == nil && p.Status == "starting" { // each session that it refuses costs it a process, and time to start
		<-m.looking
		m.followRecovery(ctx, p.PID)
		o.Reason = "the database system is starting up"
		return o
	}
	m.recovery.starting.Store(nil)
	seen, failed := make(chan Observation, 1), make(chan error, 1)
	go func() {
		defer func() { <-m.looking }()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookLimit)
		defer cancel()
		s, err := m.look(ctx)
		if err != nil {
			m.dropConn()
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
		o.Reason, o.Refused = reason(err), refuses(err)
	case <-ctx.Done():
		o.Reason = reason(ctx.Err())
	}
	return o
}

func (m *Manager) dropConn() {
	if m.conn != nil {
		closeConn(m.conn)
		m.conn = nil
	}
}

// reason says in a few words why the server did not answer.
func reason(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return fmt.Sprintf("%s (%s)", pg.Message, pg.Code)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "no answer in time"
	}
	return err.Error()
}

// row is observe.sql's answer in its raw form.
type row struct {
	segment       string
	startup       string // what the startup process waits for: type and name
	delay         *string
	replayed      *time.Time
	checkpoint    fsm.Timeline
	checkpointLSN int64
	minRecovery   fsm.Timeline
	receiver      []byte
	senders       []byte
	slots         []byte
	receive       int64
	replay        int64
	current       int64
	flush         int64
	segmentSize   int64
	serverVersion int
}

func (m *Manager) look(ctx context.Context) (Observation, error) {
	if m.conn != nil && !m.usual(m.conn) {
		m.dropConn()
	}
	if m.conn == nil || m.conn.IsClosed() {
		c, err := m.local(ctx, stays)
		if err != nil {
			return Observation{}, err
		}
		m.conn, m.followed, m.detached = c, false, time.Time{}
	}
	var o Observation
	var r row
	err := m.conn.QueryRow(ctx, observeSQL).Scan(
		&o.InRecovery, &r.receive, &r.replay, &r.current, &r.flush,
		&r.segment, &r.segmentSize, &o.ReplayPaused, &r.replayed, &r.startup, &r.delay,
		&r.checkpoint, &r.checkpointLSN, &r.minRecovery, &o.SystemID, &o.PostmasterStart, &r.serverVersion,
		&o.Conninfo, &o.SlotName, &o.SyncNames, &r.receiver, &r.senders, &r.slots)
	if err != nil {
		return o, err
	}
	if m.unanswered.Swap(false) || m.begun.Load() == nil {
		if err := m.noteStart(ctx, m.conn, o.InRecovery); err != nil {
			m.log.Warn("could not record the settings that PostgreSQL started with", "error", err)
		}
	}
	if m.auditDue(o, time.Now()) {
		if err := m.audit(ctx, o.InRecovery); err != nil {
			return o, err
		}
	}
	o.PendingRestart, o.Stale, o.LowersLimits, o.Unconfirmed = m.pending, m.reloaded.Load(), m.lowers, m.loose
	o.Conditions = slices.Concat(m.warnings, m.waits)
	o.Conditions.Add(m.begun.Load().revertedSettings(m.cfg))
	if report := m.access.report.Load(); report != nil {
		o.Conditions.Add(report.invalid...)
		o.Rules = report.rules
	}
	o.Version, o.SyncResets = pgconf.Version(r.serverVersion), m.syncResets.Load()
	o.ReceiveLSN, o.ReplayLSN, o.CurrentLSN = fsm.LSN(r.receive), fsm.LSN(r.replay), fsm.LSN(r.current)
	err = errors.Join(decode(r.receiver, &o.Receiver), decode(r.senders, &o.Senders), decode(r.slots, &o.Slots))
	if err != nil {
		return o, err
	}
	if err := m.place(&o, r); err != nil {
		return o, err
	}
	if err := m.detectShortenedPrimary(o); err != nil {
		return o, err
	}
	m.recordFlushed(o)
	return o, m.keepAge(o, fsm.LSN(r.checkpointLSN))
}

func decode(b []byte, into any) error {
	if b == nil {
		return nil
	}
	return json.Unmarshal(b, into)
}

// place works out where the log ends and on which timeline.
func (m *Manager) place(o *Observation, r row) error {
	if !o.InRecovery {
		n, err := strconv.ParseUint(r.segment, 16, 32)
		if err != nil {
			return fmt.Errorf("read the timeline: %w", err)
		}
		o.Timeline, o.Position, o.Settled = fsm.Timeline(n), o.CurrentLSN, true
		o.Flushed = fsm.WALPosition{Timeline: o.Timeline, LSN: fsm.LSN(r.flush)}
		return nil
	}
	// Received starts at the beginning of a segment, before what is replayed already.
	o.Position = max(o.ReceiveLSN, o.ReplayLSN)
	kind, event, _ := strings.Cut(r.startup, " ")
	o.Settled = event == "RecoveryWalStream" || event == "RecoveryRetrieveRetryInterval"
	if r.replayed != nil {
		o.Replayed = *r.replayed
	}
	if r.delay != nil {
		o.ReplayDelay = *r.delay
	}
	switch {
	case o.ReplayPaused:
		o.ReplayWaits = "it is paused (pg_wal_replay_pause)"
	case event == "RecoveryApplyDelay":
		o.ReplayWaits = "recovery_min_apply_delay is " + o.ReplayDelay
	case kind == "Lock", strings.HasPrefix(kind, "Buffer"), strings.HasPrefix(event, "RecoveryConflict"):
		o.ReplayWaits = "queries on the standby conflict with recovery"
	}
	o.Torn = o.Receiver != nil && o.Receiver.StartLSN > o.ReplayLSN && o.Receiver.FlushedLSN <= o.Receiver.StartLSN
	newest := max(r.checkpoint, r.minRecovery)
	if o.Receiver != nil {
		newest = max(newest, o.Receiver.Timeline)
	} else {
		// The control file learns of a timeline late, the receiver has forgotten it.
		newest = max(newest, m.newestSegment(o.Position, uint64(r.segmentSize)))
	}
	o.newest, o.segmentSize = newest, uint64(r.segmentSize)
	h, err := m.history(newest)
	if err != nil {
		return err
	}
	o.Timeline = h.At(o.Position)
	flushed := o.ReceiveLSN
	if o.Receiver != nil { // The walreceiver's position and timeline were read together.
		flushed = o.Receiver.FlushedLSN
	}
	if flushed != 0 {
		o.Flushed = fsm.WALPosition{Timeline: h.At(flushed), LSN: flushed}
	}
	return nil
}

// newestSegment is the highest timeline that has a log file at or before the position.
func (m *Manager) newestSegment(pos fsm.LSN, segSize uint64) fsm.Timeline {
	var newest fsm.Timeline
	entries, _ := m.os.ReadDir(filepath.Join(m.cfg.DataDir, "pg_wal"))
	for _, e := range entries {
		if tl, start, ok := pgconf.ParseSegmentName(e.Name(), segSize); ok && start <= pos {
			newest = max(newest, tl)
		}
	}
	return newest
}

// history reads a timeline's ancestry from the data directory; without a file nothing is known of it.
func (m *Manager) history(tl fsm.Timeline) (pgconf.History, error) {
	b, err := m.os.ReadFile(filepath.Join(m.cfg.DataDir, "pg_wal", pgconf.HistoryName(tl)), mostConf)
	if errors.Is(err, os.ErrNotExist) {
		return pgconf.History{Timeline: tl}, nil
	}
	if err != nil {
		return pgconf.History{}, fmt.Errorf("read the timeline history: %w", err)
	}
	return pgconf.ParseHistory(tl, b)
}

// History returns the ancestry of a timeline that the data directory holds.
func (m *Manager) History(tl fsm.Timeline) (pgconf.History, error) { return m.history(tl) }
