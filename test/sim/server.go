package sim

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// server is one PostgreSQL instance: its files and, while it runs, its processes. It is guarded by World.mu.
type server struct {
	w    *World
	m    *machine
	dir  *dataDir
	conf decide.Conf // the managed files
	proc *proc

	// The node's own record, outside the data directory.
	promise           fsm.Epoch
	lineage           map[fsm.Timeline]fsm.Epoch
	pledge            time.Duration
	unfinished        string
	convertingTo      string   // see decide.Local
	converted         *dataDir // the result of a major upgrade
	cloneInterrupted  bool     // A clone has started, and the old data directory is still intact.
	credentials       map[fsm.Epoch]bool
	isOlderCopy       bool // The node's record shows that the data directory is an older copy.
	setAsideCount     int
	rebuildCount      int // the number of clones and rewinds
	flushes           int // how often the agent has durably changed the configuration or this record
	maintenanceNumber uint64
	primaryEpoch      fsm.Epoch // A manual start yields a primary of this epoch, or a standby if it is zero.

	hasLostWAL  bool // A fault destroyed WAL, and the server has not caught up since.
	expectedWAL int  // how many records the server knows that it had before its WAL was damaged; 0: no damage
	isAbandoned bool // An operator has named another primary, and no longer starts this server.
}

// proc is one run of the server.
type proc struct {
	w                *World
	m                *machine
	s                *server
	ctx              context.Context
	cancel           context.CancelFunc
	cond             *sync.Cond // signals any change to this run; uses World.mu
	parent           *sentinel
	pid              int
	dead             bool            // The run has ended, although processes may remain blocked on a hung disk.
	gone             chan struct{}   // closed when the last process has exited
	exitReason       string          // why the run ended
	blockedOnDisk    bool            // A process is in uninterruptible sleep on a hung disk.
	slowFlushes      int             // the number of flushes that wait for a slow disk
	pendingWrites    []*pendingWrite // the writes of such processes
	suspended        bool            // All processes have received SIGSTOP.
	suspendedByAgent bool            // The agent has sent SIGSTOP, because the read lease has ended.
	isPostmasterHung bool            // The postmaster hangs without a signal, and the other processes work.
	maxReserved      fsm.Timeline    // A promotion chooses a higher number.
	ready            bool            // answers connections
	primary          bool
	epoch            fsm.Epoch // the epoch of the promotion
	startedManually  bool      // An operator started the server.
	isSyncOverridden bool      // Someone has changed synchronous_standby_names behind the agent's back.

	stopping    bool            // A fast shutdown has started.
	sessions    context.Context // the context of all sessions except streaming walsenders
	endSessions context.CancelFunc

	conf               decide.Conf // as the postmaster and new sessions see it
	version            int         // incremented by every reload
	syncDefined        bool        // Commits wait for standbys, as last published by the checkpointer.
	syncDefinedVersion int
	syncNamesVersion   int // the version at which hasSyncNames last changed
	replayed           int
	replayBlockedUntil time.Time // Replay is blocked until this time.
	// A session blocks replay. Otherwise it is an apply delay, which a primary's settings cancel.
	blockedByReader bool
	replaysSlowly   bool // Replay cannot keep up with the clients.
	receiver        *receiver
	senders         map[*sender]bool
	synced          int // commits up to here are released
	visible         map[uint64]bool
	visibleUpTo     int // records up to here are visible
}

var (
	errGone    = errors.New("the server is gone")
	errPrimary = errors.New("the server is not a standby")
)

// start starts the server, always in recovery. The mutex is held.
func (s *server) start(parent *sentinel) *proc {
	ctx, cancel := context.WithCancel(s.w.ctx)
	s.w.lastID++
	p := &proc{
		w: s.w, m: s.m, s: s, ctx: ctx, cancel: cancel, cond: sync.NewCond(&s.w.mu), parent: parent,
		pid: int(s.w.lastID), gone: make(chan struct{}),
		conf: s.conf, syncDefined: hasSyncNames(s.conf), senders: map[*sender]bool{}, visible: map[uint64]bool{},
		// A clean shutdown leaves nothing to replay.
		replayed: max(s.dir.cleanShutdownAt, s.w.rng.IntN(len(s.dir.wal)+1)),
	}
	p.sessions, p.endSessions = context.WithCancel(ctx)
	s.proc = p
	if s.w.rng.IntN(3) == 0 {
		p.addSilentSender()
	}
	s.w.logfLocked("%s: PostgreSQL starts on timeline %d at %s", s.m.name, s.dir.tl, lsn(len(s.dir.wal)))
	s.w.background.Go(p.recovery)
	return p
}

// kill ends the run immediately. Processes that are blocked on a hung disk remain until the disk responds. The mutex is
// held.
func (p *proc) kill(why string) {
	if p.dead {
		return
	}
	p.dead, p.exitReason = true, why
	p.w.logfLocked("%s: PostgreSQL stopped: %s", p.m.name, why)
	p.cancel()
	p.w.net.Kill(p.m.pgHost)
	p.w.checkSingleWriter(p.m)
	p.cond.Broadcast()
	if p.blockedOnDisk && p.m.hung != nil {
		p.w.logfLocked("%s: processes remain blocked on the disk", p.m.name)
		notify(p.parent.events)
		return
	}
	p.reap()
}

// reap records the exit of the last process. The mutex is held.
func (p *proc) reap() {
	if p.s.proc == p {
		p.s.proc = nil
	}
	p.parent.exit = p.exitReason
	notify(p.parent.events)
	close(p.gone)
}

// await waits until ok is true and the server's processes can run. It returns an error if the run ends or ctx is
// canceled first. The mutex is held.
func (p *proc) await(ctx context.Context, ok func() bool) error {
	return p.awaitInKernel(ctx, func() bool { return !p.suspended && !p.suspendedByAgent && ok() })
}

// awaitInKernel is await for something that also happens to suspended processes, such as SIGKILL. The mutex is held.
func (p *proc) awaitInKernel(ctx context.Context, ok func() bool) error {
	if !p.dead && !p.m.frozen && ok() {
		return nil // Most calls need not wait, and registering with ctx is expensive.
	}
	stop := context.AfterFunc(ctx, func() {
		p.w.mu.Lock()
		defer p.w.mu.Unlock()
		p.cond.Broadcast()
	})
	defer stop()
	for {
		switch {
		case p.dead:
			return errGone
		case !p.m.frozen && ok():
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		}
		p.cond.Wait()
	}
}

func always() bool { return true }

func (p *proc) isPostmasterWorking() bool { return !p.isPostmasterHung }

// recovery simulates the startup process. It opens the port, replays WAL and keeps a walreceiver running.
func (p *proc) recovery() {
	if sleep(p.ctx, p.w.randDuration(10*time.Millisecond, 150*time.Millisecond)) != nil {
		return
	}
	ln, err := p.w.net.Host(p.m.pgHost).Listen(p.m.pgHost + ":5432")
	if err != nil {
		return
	}
	p.w.background.Go(func() { p.accept(ln) })
	p.w.mu.Lock()
	if p.awaitFlush(p.ctx) != nil {
		p.w.mu.Unlock()
		return
	}
	p.ready = true
	p.s.dir.cleanShutdownAt = 0
	if p.startedManually && !p.s.primaryEpoch.IsZero() {
		p.resumeAsPrimary()
	}
	p.w.mu.Unlock()
	for {
		p.w.mu.Lock()
		err := p.await(p.ctx, always)
		if err != nil || p.primary || p.stopping {
			p.w.mu.Unlock()
			return
		}
		n := len(p.s.dir.wal)
		if !p.w.defaultConfig && p.w.rng.IntN(600) == 0 {
			p.blockReplay(p.w.randDurationLocked(100*time.Millisecond, 8*time.Second), p.w.rng.IntN(2) == 0)
		}
		if p.replayed < n && p.w.rng.IntN(10) > 0 && p.replayBlocker() == "" {
			p.maybeDivergeReplay()
			n = len(p.s.dir.wal)
			p.replayed = min(n, p.replayed+1)
			if !p.replaysSlowly {
				p.replayed = min(n, p.replayed+p.w.rng.IntN(50))
			}
			p.cond.Broadcast()
		}
		// The startup process checks its settings only when it has nothing to replay, and not always then.
		switch r := p.receiver; {
		case p.replayed < n:
		case r == nil:
			p.startReceiver(p.conf)
		case (source(r.conf) != source(p.conf) || r.conf.Epoch != p.conf.Epoch) && p.w.rng.IntN(20) == 0:
			r.cancel()
		}
		wait := p.randMillis(5, 60)
		if p.replaysSlowly {
			wait *= 5
		}
		p.w.mu.Unlock()
		if sleep(p.ctx, wait) != nil {
			return
		}
	}
}

// randMillis returns a random duration of lo to hi milliseconds. The mutex is held.
func (p *proc) randMillis(lo, hi int) time.Duration {
	return p.w.randDurationLocked(time.Duration(lo)*time.Millisecond, time.Duration(hi)*time.Millisecond)
}

func (p *proc) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		p.w.background.Go(func() {
			defer func() { _ = c.Close() }()
			p.serve(c)
		})
	}
}

// hello is the first message on every connection.
type hello struct {
	kind  string // replication, backup, client
	node  fsm.NodeID
	epoch fsm.Epoch
	tl    fsm.Timeline
	have  int
}

type refusal struct{ why string }

func (p *proc) serve(c net.Conn) {
	v, err := p.w.receive(c, 10*time.Second)
	h, ok := v.(hello)
	if err != nil || !ok {
		return
	}
	p.w.mu.Lock()
	if p.await(p.ctx, p.isPostmasterWorking) != nil {
		p.w.mu.Unlock()
		return
	}
	phase, stopping := p.conf.Phase, p.stopping
	if p.primary && p.w.isRemoved(ruleFirstCommit) {
		phase = decide.Open
	}
	p.w.mu.Unlock()
	switch {
	case stopping:
		_ = p.w.send(c, refusal{errStopping.Error()})
	case phase == decide.Closed || phase == "" || (h.kind == "client" && phase != decide.Open):
		_ = p.w.send(c, refusal{"no pg_hba.conf entry"})
	case h.kind == "replication" || h.kind == "cascade":
		p.walsender(c, h)
	case h.kind == "probe":
		_ = p.w.send(c, refusal{"the probe needs no session"})
	case h.kind == "backup":
		p.backup(c)
	case h.kind == "client":
		p.session(c)
	}
}

// commit appends a record and waits for the synchronous standbys.
func (p *proc) commit(ctx context.Context, value uint64) error {
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	if err := p.query(ctx, always); err != nil {
		return err
	}
	if !p.primary {
		return errors.New("cannot execute INSERT in a read-only transaction")
	}
	if p.m.diskUsage == diskFull {
		p.kill("No space left on device")
		return errGone
	}
	if value != 0 { // Matriarch's own commits use no table.
		if err := p.awaitTables(); err != nil {
			return err
		}
	}
	d, at := p.s.dir, 0
	p.w.lastID++
	r := record{id: p.w.lastID, tl: d.tl, value: value}
	if err := p.write(p.ctx, func() { d.wal = append(d.wal, r); at = len(d.wal) }); err != nil {
		return err
	}
	p.cond.Broadcast()
	if err := p.query(ctx, func() bool { return !p.syncDefined || p.synced >= at }); err != nil {
		return err
	}
	if value != 0 {
		p.checkNotAlone(at)
		p.visible[value] = true
		p.w.group(p.m.group).lastAck = time.Now()
		p.w.group(p.m.group).acked[value] = origin{p.m.name, p.epoch}
	}
	return nil
}

// A client sends a write or a read, and receives a result.
type (
	write  struct{ value uint64 }
	read   struct{}
	result struct {
		err    error
		values []uint64
	}
)

// session serves one client. A read returns the values whose commits no longer wait for a standby.
func (p *proc) session(c net.Conn) {
	stop := context.AfterFunc(p.sessions, func() { _ = c.Close() })
	defer stop()
	for {
		v, err := p.w.receive(c, time.Minute)
		if err != nil {
			return
		}
		var res result
		switch q := v.(type) {
		case write:
			res.err = p.commit(p.sessions, q.value)
		case read:
			p.w.mu.Lock()
			res.err = p.query(p.sessions, always)
			if res.err == nil && !p.primary {
				res.err = errors.New("not a primary")
			}
			if res.err == nil {
				p.readVisible(&res)
			}
			p.w.mu.Unlock()
		}
		if errors.Is(res.err, errGone) || p.sessions.Err() != nil || p.w.send(c, res) != nil {
			return
		}
	}
}

// readVisible adds the visible values to res. Without stopped clocks, reads on an open primary are linearizable, so it
// checks that every acknowledged value is visible. With early failover, that needs an agent that runs.
func (p *proc) readVisible(res *result) {
	g := p.w.group(p.m.group)
	have := 0
	for i, r := range p.s.dir.wal {
		if r.value != 0 && (i < p.visibleUpTo || p.visible[r.value]) {
			res.values = append(res.values, r.value)
			if _, ok := g.seen[r.value]; !ok {
				g.seen[r.value] = origin{p.m.name, p.epoch}
			}
			if _, ok := g.acked[r.value]; ok {
				have++
			}
		}
	}
	isLinearizable := !p.w.clocksMayStop && (!p.w.earlyFailover || p.m.enforcesReadLease())
	if have != len(g.acked) && isLinearizable && !g.mayLoseWrites {
		p.w.violate("group %d: a reader on %s (epoch %s) sees %d of %d acknowledged values",
			p.m.group, p.m.name, p.epoch, have, len(g.acked))
	}
}

// backup sends a base backup, which contains the data directory as of the end of the backup.
func (p *proc) backup(c net.Conn) {
	if sleep(p.sessions, p.w.randDuration(50*time.Millisecond, 1500*time.Millisecond)) != nil {
		return
	}
	p.w.mu.Lock()
	if p.query(p.sessions, p.canFlush) != nil { // A base backup starts with a checkpoint.
		p.w.mu.Unlock()
		return
	}
	msg := baseBackup{dir: p.s.dir.clone(), primary: p.primary}
	p.w.mu.Unlock()
	_ = p.w.send(c, msg)
	_, _ = p.w.receive(c, 5*time.Second)
}

type baseBackup struct {
	dir     *dataDir
	primary bool
}

// promote makes the server writable after a while. The mutex is held.
func (p *proc) promote(e fsm.Epoch) {
	p.epoch = e
	p.w.background.Go(func() {
		p.w.mu.Lock()
		defer p.w.mu.Unlock()
		wait := p.randMillis(20, 250)
		if p.w.instantPromotion {
			wait = time.Millisecond
		}
		p.w.mu.Unlock()
		err := sleep(p.ctx, wait)
		p.w.mu.Lock()
		d := p.s.dir
		isReplayed := func() bool { return p.replayed == len(d.wal) }
		if err != nil || p.query(p.ctx, isReplayed) != nil || p.awaitFlush(p.ctx) != nil || p.stopping {
			return
		}
		if r := p.receiver; r != nil {
			r.cancel()
			if p.query(p.ctx, func() bool { return p.receiver == nil }) != nil {
				return
			}
		}
		d.history = append(d.history, fork{d.tl, len(d.wal)})
		p.visibleUpTo = len(d.wal)
		d.tl = max(d.maxTimeline, p.maxReserved) + 1
		d.maxTimeline = d.tl
		p.w.lastID++
		d.wal = append(d.wal, record{id: p.w.lastID, tl: d.tl})
		p.primary, p.replayed, p.synced, p.s.isOlderCopy, p.s.primaryEpoch = true, len(d.wal), 0, false, e
		p.s.hasLostWAL, p.s.expectedWAL, p.s.isAbandoned = false, 0, false
		p.w.logfLocked("%s: promoted under epoch %s, timeline %d at %s", p.m.name, e, d.tl, lsn(p.visibleUpTo))
		p.w.checkSingleWriter(p.m)
		p.cond.Broadcast()
	})
}
