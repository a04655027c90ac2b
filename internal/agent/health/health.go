// Package health checks whether PostgreSQL and its disks work. It runs the probes; fsm/decide evaluates their results.
package health

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/fsm/wording"
	"matriarch/internal/util/poll"
)

const (
	// A standby is checked less often than a primary, because its health does not matter until the next election.
	primaryProbeInterval = 2 * time.Second
	standbyProbeInterval = 5 * time.Second
	// calmProbeInterval is the time between two requested test sessions while the server seems ready. A new session
	// costs ten milliseconds of CPU time, and the other checks far less.
	calmProbeInterval = 10 * time.Second
	// idleProbeInterval is the time between two test sessions while nothing suggests a fault.
	idleProbeInterval = time.Minute
	// recheckInterval applies while the latest results contradict the reported health.
	recheckInterval = 500 * time.Millisecond
	// maxProbes limits the probes that may hang at once. A probe that hangs is not canceled: its backend would stay
	// behind, and its success would show that the server has recovered.
	maxProbes = 2
	// slowFlush is the duration from which a check counts as slow.
	slowFlush = 500 * time.Millisecond
)

// probe is one attempt to open a test session with PostgreSQL.
type probe struct {
	began       time.Time
	cancel      context.CancelFunc
	connectedAt atomic.Pointer[time.Time] // nil until the session is open
	result      fsm.HealthCheck           // valid once the probe was sent on Checker.endedProbes
}

// probeTarget identifies the server that is probed. When it changes, earlier results no longer count.
type probeTarget struct {
	postmaster          int // the PID, or 0 if no server is running
	isPrimary           bool
	hasOrphanedChildren bool // The postmaster has exited, but some of its children have not.
}

// Checker finds out whether PostgreSQL is unhealthy. All exported fields must be set.
type Checker struct {
	// Probe opens a new session, and calls onConnect once it is open. If flushesWAL is set, it then writes WAL and
	// flushes it locally.
	Probe func(ctx context.Context, flushesWAL bool, onConnect func()) fsm.HealthCheck
	// CheckDisks examines each file system of the server. If writes is set, it also writes to each.
	// It blocks if a file system hangs.
	CheckDisks func(writes bool) []fsm.Disk
	// CommitsMayHang reports whether the server may be unable to commit. Only then does a primary's probe write WAL.
	CommitsMayHang func() bool
	// SeemsReady reports whether the server with this postmaster seems to accept sessions, without opening one.
	SeemsReady func(postmaster int) bool
	// ReadActivity returns the signs that a slow check makes progress. It must not block.
	ReadActivity func() fsm.ServerActivity
	// ServerStatus returns the status of the server that is to be probed.
	ServerStatus func() decide.Sentinel
	// IsFrozen reports whether the postmaster is stopped by a signal.
	IsFrozen func() bool
	State    func() *fsm.State
	// OnChange is called when the server becomes unhealthy or healthy, or the cause changes.
	OnChange func()
	Log      *slog.Logger

	isProbeRequested atomic.Bool
	isWaitingForDisk atomic.Bool // The current check of the disks is slow.

	published atomic.Pointer[fsm.Condition]
	slowAt    atomic.Pointer[time.Time] // when the disk was last found to be slow

	// Only the goroutine of Run uses the remaining fields.
	target      probeTarget
	probes      []*probe // oldest first
	endedProbes chan *probe
	lastResult  fsm.HealthCheck
	nextCheck   time.Time
	provedAt    time.Time // when the last probe began, if it has succeeded

	disks          []fsm.Disk
	diskResults    chan []fsm.Disk
	diskCheckBegan time.Time // zero unless a check of the disks is in progress

	progress    progressTracker
	slowFlushes int // the number of consecutive checks of the disks that were slow
	tracker     decide.HealthTracker
	lastWarning string
}

// Run checks the server until ctx ends. It does not wait for a check that hangs on a disk.
func (c *Checker) Run(ctx context.Context) {
	c.endedProbes, c.diskResults = make(chan *probe), make(chan []fsm.Disk, 1)
	defer c.cancelProbes()
	for {
		c.startDueChecks(ctx)
		// A standby may be promoted before its next check, and is then checked as soon as any other primary.
		wait := max(min(time.Until(c.nextCheck), poll.UntilMultiple(primaryProbeInterval)), time.Millisecond)
		if c.tracker.IsChanging() || len(c.probes) > 0 || !c.diskCheckBegan.IsZero() {
			wait = recheckInterval
		}
		select {
		case <-ctx.Done():
			return
		case p := <-c.endedProbes:
			c.onProbeEnded(p)
		case c.disks = <-c.diskResults:
			began := c.diskCheckBegan
			c.diskCheckBegan = time.Time{}
			c.recordFlushTime(time.Since(began))
			c.evaluate(began)
		case <-time.After(wait):
			c.evaluate(time.Now())
		}
	}
}

// unhealthyAfter returns for how long checks must fail before the server is reported as unhealthy.
func (c *Checker) unhealthyAfter() time.Duration {
	if limit := c.State().Cluster.Settings.UnhealthyAfter; limit > 0 {
		return limit
	}
	return fsm.DefaultSettings().UnhealthyAfter // The state is empty until the Raft log has been read.
}

// startDueChecks starts a disk check and a test session, if they are due. If the first session hangs, a second session
// starts after half of the setting unhealthy_after.
func (c *Checker) startDueChecks(ctx context.Context) {
	status := c.ServerStatus()
	if target := (probeTarget{status.Postmaster, status.Primary, status.ChildrenRemain}); target != c.target {
		c.cancelProbes()
		c.target = target
		c.lastResult = fsm.HealthCheck{}
		c.nextCheck, c.provedAt = time.Time{}, time.Time{}
	}
	now := time.Now()
	if now.Before(c.nextCheck) {
		return
	}
	switch {
	case c.tracker.IsChanging():
		c.nextCheck = now.Add(recheckInterval)
	case c.target.isPrimary:
		c.nextCheck = now.Add(poll.UntilMultiple(primaryProbeInterval))
	default:
		c.nextCheck = now.Add(poll.UntilMultiple(standbyProbeInterval))
	}
	if c.diskCheckBegan.IsZero() {
		c.diskCheckBegan = now
		isRunning := c.target.postmaster != 0 // Otherwise pg_wal may be replaced meanwhile.
		go func() { c.diskResults <- c.CheckDisks(isRunning) }()
	}
	if c.target.postmaster == 0 || c.target.hasOrphanedChildren || len(c.probes) >= maxProbes {
		return
	}
	if len(c.probes) > 0 {
		if second := c.probes[0].began.Add(c.unhealthyAfter() / 2); now.Before(second) {
			c.nextCheck = second
			return
		}
	}
	mayHang := c.CommitsMayHang()
	interval := idleProbeInterval
	if c.isProbeRequested.Load() {
		interval = calmProbeInterval
	}
	if now.Sub(c.provedAt).Round(time.Second) < interval && !mayHang && c.SeemsReady(c.target.postmaster) {
		return
	}
	c.isProbeRequested.Store(false)
	ctx, cancel := context.WithCancel(ctx)
	p := &probe{began: now, cancel: cancel}
	c.probes, c.provedAt = append(c.probes, p), time.Time{}
	go c.runProbe(ctx, p, c.target.isPrimary && mayHang)
}

// RequestProbe makes the checker open a test session soon, because logins may have begun to fail. It never blocks.
func (c *Checker) RequestProbe() { c.isProbeRequested.Store(true) }

func (c *Checker) runProbe(ctx context.Context, p *probe, flushesWAL bool) {
	p.result = c.Probe(ctx, flushesWAL, func() { p.connectedAt.Store(new(time.Now())) })
	select {
	case c.endedProbes <- p:
	case <-ctx.Done():
	}
}

func (c *Checker) cancelProbes() {
	for _, p := range c.probes {
		p.cancel()
	}
	c.probes = nil
}

func (c *Checker) onProbeEnded(p *probe) {
	i := slices.Index(c.probes, p)
	if i < 0 { // The probe was canceled.
		return
	}
	p.cancel()
	c.probes = slices.Delete(c.probes, i, i+1)
	c.lastResult = p.result
	if !p.result.Failed {
		c.cancelProbes() // After a success, a probe that still hangs proves nothing.
		c.provedAt = p.began
	}
	c.evaluate(p.began)
}

// recordFlushTime notes that the disk is slow if two checks in a row have waited for it.
func (c *Checker) recordFlushTime(took time.Duration) {
	c.slowFlushes++
	if took < slowFlush {
		c.slowFlushes = 0
	}
	if c.slowFlushes >= 2 {
		c.slowAt.Store(new(time.Now()))
	}
}

// addHangs adds to signs whether a probe or the check of the disks hangs. It returns since when that check has made no
// progress, or the zero time if none hangs.
func (c *Checker) addHangs(signs *decide.HealthSigns, now time.Time, limit time.Duration) (since time.Time) {
	isProbeSlow := len(c.probes) > 0 && now.Sub(c.probes[0].began) >= slowFlush
	isDiskCheckSlow := !c.diskCheckBegan.IsZero() && now.Sub(c.diskCheckBegan) >= slowFlush
	c.isWaitingForDisk.Store(isDiskCheckSlow)
	if !isProbeSlow && !isDiskCheckSlow {
		c.progress = progressTracker{}
		return since
	}
	activity := c.ReadActivity()
	// After its login, a probe does not wait long for a lock.
	activity.IsWaitingForLock = activity.IsWaitingForLock &&
		slices.ContainsFunc(c.probes, func(p *probe) bool { return p.connectedAt.Load() == nil })
	if len(c.probes) > 0 {
		c.progress.observeLogins(now, c.probes[0].began, activity, isDiskCheckSlow)
	}
	c.progress.observe(now, activity)
	if n := len(c.probes); n == maxProbes && now.Sub(c.probes[n-1].began) >= limit/2 {
		stalledSince, isFrozen := c.probes[0].began, c.IsFrozen()
		if !isFrozen && c.progress.mayHaveAccepted(c.probes[n-1]) {
			hasLoggedIn := slices.ContainsFunc(c.probes, func(p *probe) bool { return p.connectedAt.Load() != nil })
			stalledSince = c.progress.probeStalledSince(stalledSince, hasLoggedIn)
		}
		if now.Sub(stalledSince) >= limit {
			signs.Hangs, signs.Stopped = true, isFrozen
			signs.Check.Connected = c.probes[n-1].connectedAt.Load() != nil
			since = stalledSince
		}
	}
	if stalledSince := c.progress.diskCheckStalledSince(c.diskCheckBegan); isDiskCheckSlow &&
		now.Sub(stalledSince) >= limit/2 {
		signs.DisksHang, since = true, stalledSince
	}
	return since
}

// evaluate recomputes the server's health from the latest probes and disk checks. The argument began is the start time
// of the check that has just ended, or the current time if no check has ended.
func (c *Checker) evaluate(began time.Time) {
	now, limit := time.Now(), c.unhealthyAfter()
	signs := decide.HealthSigns{
		Running: c.target.postmaster != 0, Primary: c.target.isPrimary, ChildrenRemain: c.target.hasOrphanedChildren,
		Check: c.lastResult, Disks: c.disks,
	}
	began = cmp.Or(c.addHangs(&signs, now, limit), began)
	before := c.tracker.Fault
	observed := decide.Diagnose(signs, before.Code)
	if observed.Code == fsm.FaultDiskFull.Code() && !signs.Primary {
		limit = 0 // A group's disks often fill together, and the primary must not switch over to another full disk.
	}
	c.tracker = c.tracker.Observe(observed, began, now, limit)
	if c.tracker.Fault != before {
		c.publish(before, c.tracker.Fault)
	}
	if reason := wording.InconclusiveReason(c.lastResult); reason != c.lastWarning {
		c.lastWarning = reason
		if reason != "" && c.tracker.Fault.Code == "" && !c.tracker.IsChanging() {
			c.Log.Warn("could not check PostgreSQL's health", "reason", reason)
		}
	}
}

func (c *Checker) publish(before, now fsm.Condition) {
	c.published.Store(&now)
	if now.Code != "" {
		c.Log.Error("PostgreSQL is unhealthy", "reason", now.String())
	} else {
		c.Log.Info("PostgreSQL is healthy again", "previous_problem", before.String())
	}
	c.OnChange()
}

// Fault returns the condition that makes the server unhealthy, or the zero Condition.
func (c *Checker) Fault() fsm.Condition {
	if fault := c.published.Load(); fault != nil {
		return *fault
	}
	return fsm.Condition{}
}

// Slowness returns the condition fsm.DiskSlow if flushes were recently slow, or the zero Condition.
func (c *Checker) Slowness() fsm.Condition {
	if at := c.slowAt.Load(); at != nil && time.Since(*at) < decide.SlownessLifetime {
		return fsm.DiskSlow.With()
	}
	return fsm.Condition{}
}

// MayDiskDelayCommits reports whether the disk is slow. Unlike Slowness, it does not wait for slow checks to end.
func (c *Checker) MayDiskDelayCommits() bool {
	return c.isWaitingForDisk.Load() || c.Slowness().Is(fsm.DiskSlow)
}

// AddToReport returns a copy of r whose health condition is replaced by the checker's current result.
func (c *Checker) AddToReport(r fsm.Report) fsm.Report {
	stale := r.Fault()
	r.Conditions = slices.DeleteFunc(slices.Clone(r.Conditions), func(x fsm.Condition) bool { return x == stale })
	r.Conditions.Add(c.Fault())
	return r
}
