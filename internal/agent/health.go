package agent

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

const (
	// A standby is probed less often than a primary. A new session costs ten milliseconds of processor time, and a
	// standby's health does not matter until the next election.
	primaryProbeInterval = 2 * time.Second
	standbyProbeInterval = 5 * time.Second
	// recheckInterval applies while the latest results contradict the reported health.
	recheckInterval = 500 * time.Millisecond
	// maxProbes limits the probes that may hang at once. A probe that hangs is not canceled: its backend would stay
	// behind, and its success would show that the server has recovered.
	maxProbes = 2
)

// probe is a call of Config.Probe that has not returned.
type probe struct {
	began       time.Time
	cancel      context.CancelFunc
	isConnected bool
}

// probeEvent reports that a probe has connected, or has ended.
type probeEvent struct {
	probe  *probe
	result *fsm.Trial // nil if the probe has only connected
}

// probeTarget identifies the server that is probed. When it changes, earlier results no longer count.
type probeTarget struct {
	postmaster   int // the PID, or 0 if no server is running
	isPrimary    bool
	hasLeftovers bool // The postmaster has exited, but some of its children have not.
}

// healthChecker finds out whether PostgreSQL is unhealthy.
type healthChecker struct {
	*env
	tryServer  func(context.Context, bool, func()) fsm.Trial // see Config.Probe
	checkDisks func() []fsm.Disk
	stopper    *stopper
	published  atomic.Pointer[fsm.Condition]

	// Only the goroutine of run uses the remaining fields.
	target      probeTarget
	probes      []*probe // oldest first
	probeEvents chan probeEvent
	lastResult  fsm.Trial
	nextCheck   time.Time

	disks          []fsm.Disk
	diskResults    chan []fsm.Disk
	diskCheckBegan time.Time // zero unless a check of the disks is in progress

	course      decide.Course
	lastWarning string
}

// run checks the server until ctx ends. It does not wait for a check that hangs on a disk.
func (h *healthChecker) run(ctx context.Context) {
	h.probeEvents, h.diskResults = make(chan probeEvent), make(chan []fsm.Disk, 1)
	defer h.cancelProbes()
	for {
		h.startDueChecks(ctx)
		wait := max(time.Until(h.nextCheck), time.Millisecond)
		if h.course.Turning() || len(h.probes) > 0 || !h.diskCheckBegan.IsZero() {
			wait = recheckInterval
		}
		select {
		case <-ctx.Done():
			return
		case event := <-h.probeEvents:
			h.onProbeEvent(event)
		case h.disks = <-h.diskResults:
			began := h.diskCheckBegan
			h.diskCheckBegan = time.Time{}
			h.evaluate(began)
		case <-time.After(wait):
			h.evaluate(time.Now())
		}
	}
}

// unhealthyAfter returns for how long checks must fail before the server is reported as unhealthy.
func (h *healthChecker) unhealthyAfter() time.Duration {
	// The state is empty until the Raft log has been read.
	return cmp.Or(h.control.State().Cluster.Settings.UnhealthyAfter, fsm.DefaultSettings().UnhealthyAfter)
}

// startDueChecks starts a check of the disks and a probe, if they are due. While the first probe hangs, a second one
// starts after half of unhealthyAfter.
func (h *healthChecker) startDueChecks(ctx context.Context) {
	status := h.sentinel.status()
	if h.stopper.stopsInProgress.Load() > 0 && !status.Remains {
		status.Postmaster = 0 // A server that refuses sessions because it is shutting down is not unhealthy.
	}
	if target := (probeTarget{status.Postmaster, status.Primary, status.Remains}); target != h.target {
		h.cancelProbes()
		h.target, h.lastResult, h.nextCheck = target, fsm.Trial{}, time.Time{}
	}
	now := time.Now()
	if now.Before(h.nextCheck) {
		return
	}
	switch {
	case h.course.Turning():
		h.nextCheck = now.Add(recheckInterval)
	case h.target.isPrimary:
		h.nextCheck = now.Add(primaryProbeInterval)
	default:
		h.nextCheck = now.Add(standbyProbeInterval)
	}
	if h.diskCheckBegan.IsZero() {
		h.diskCheckBegan = now
		go func() { h.diskResults <- h.checkDisks() }()
	}
	if h.target.postmaster == 0 || h.target.hasLeftovers || len(h.probes) >= maxProbes {
		return
	}
	if len(h.probes) > 0 {
		if second := h.probes[0].began.Add(h.unhealthyAfter() / 2); now.Before(second) {
			h.nextCheck = second
			return
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	p := &probe{began: now, cancel: cancel}
	h.probes = append(h.probes, p)
	go h.runProbe(ctx, p, h.target.isPrimary)
}

func (h *healthChecker) runProbe(ctx context.Context, p *probe, isPrimary bool) {
	send := func(result *fsm.Trial) {
		select {
		case h.probeEvents <- probeEvent{p, result}:
		case <-ctx.Done():
		}
	}
	send(new(h.tryServer(ctx, isPrimary, func() { send(nil) })))
}

func (h *healthChecker) cancelProbes() {
	for _, p := range h.probes {
		p.cancel()
	}
	h.probes = nil
}

func (h *healthChecker) onProbeEvent(event probeEvent) {
	i := slices.Index(h.probes, event.probe)
	switch {
	case i < 0: // The probe was canceled.
		return
	case event.result == nil:
		event.probe.isConnected = true
		return
	}
	event.probe.cancel()
	h.probes = slices.Delete(h.probes, i, i+1)
	if h.lastResult = *event.result; !h.lastResult.Failed {
		h.cancelProbes() // After a success, a probe that still hangs proves nothing.
	}
	h.evaluate(event.probe.began)
}

// evaluate updates the health from all results. began is the start time of the check that has just ended, or the
// current time if none has.
func (h *healthChecker) evaluate(began time.Time) {
	now, limit := time.Now(), h.unhealthyAfter()
	signs := decide.Signs{
		Running: h.target.postmaster != 0, Primary: h.target.isPrimary, Remains: h.target.hasLeftovers,
		Trial: h.lastResult, Disks: h.disks,
	}
	if n := len(h.probes); n == maxProbes && now.Sub(h.probes[n-1].began) >= limit/2 {
		signs.Hangs, signs.Trial.Connected = true, h.probes[n-1].isConnected
		signs.Stopped, began = h.sentinel.IsPostmasterFrozen(), h.probes[0].began
	}
	if !h.diskCheckBegan.IsZero() && now.Sub(h.diskCheckBegan) >= limit/2 {
		signs.Silent, began = true, h.diskCheckBegan
	}
	before := h.course.Now
	h.course = h.course.Look(decide.Diagnose(signs, before.Code), began, now, limit)
	if h.course.Now != before {
		h.publish(before, h.course.Now)
	}
	if reason := decide.CannotTell(h.lastResult); reason != h.lastWarning {
		if h.lastWarning = reason; reason != "" && h.course.Now.Code == "" && !h.course.Turning() {
			h.log.Warn("could not check PostgreSQL's health", "reason", reason)
		}
	}
}

func (h *healthChecker) publish(before, now fsm.Condition) {
	h.published.Store(&now)
	if now.Code != "" {
		h.log.Error("the server is unhealthy", "reason", now.String())
	} else {
		h.log.Info("the server is healthy again", "was", before.String())
	}
	h.wakeLoop.notify()
	h.reportChanged.notify()
}

// fault returns the condition that makes the server unhealthy, or the zero Condition.
func (h *healthChecker) fault() fsm.Condition {
	if c := h.published.Load(); c != nil {
		return *c
	}
	return fsm.Condition{}
}

// addToReport returns a copy of r with the current fault in place of any earlier one.
func (h *healthChecker) addToReport(r fsm.Report) fsm.Report {
	stale := r.Fault()
	r.Conditions = slices.DeleteFunc(slices.Clone(r.Conditions), func(c fsm.Condition) bool { return c == stale })
	r.Conditions.Add(h.fault())
	return r
}
