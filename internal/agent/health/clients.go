package health

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/util/poll"
)

const (
	// clientProbeInterval is the time between the starts of two successful client probes.
	clientProbeInterval = 5 * time.Second
	// minProbePause is the pause after a successful probe that took long, for example because there are many databases.
	minProbePause = time.Second
	// clientProbeTimeout is how long the probe of one database may take before it is reported as failed.
	clientProbeTimeout = 5 * time.Second
	// failureDelay is for how long client probes must fail before the failure is reported. A client would retry, too.
	failureDelay = 2 * time.Second
	// minRetryDelay is the pause after the first failure. The pause grows to clientProbeInterval while probes fail.
	minRetryDelay = 100 * time.Millisecond
	// maxSuccessAge is for how long a successful probe counts as proof.
	maxSuccessAge = 12 * time.Second
	// fallbackDatabase is probed if no database is managed. Applications may use other databases, so it proves nothing
	// if this database is read-only.
	fallbackDatabase = "postgres"
)

// ClientTarget identifies the primary that is probed, and its databases. The zero value means that the local server is
// not a primary that accepts clients.
type ClientTarget struct {
	Epoch      fsm.Epoch
	Postmaster int      // the process ID
	Databases  []string // the managed databases; if there is none, fallbackDatabase is probed
}

func (t ClientTarget) equal(o ClientTarget) bool {
	return t.Epoch == o.Epoch && t.Postmaster == o.Postmaster && slices.Equal(t.Databases, o.Databases)
}

// ClientProbeFunc probes one database as an ordinary client. It calls onStep before each step, and returns the zero
// value after a success.
type ClientProbeFunc func(ctx context.Context, database string, onStep func(fsm.ProbeStep)) fsm.ProbeFailure

// ClientProber proves repeatedly that ordinary clients can use the local primary.
type ClientProber struct {
	probe         ClientProbeFunc
	onChange      func()
	log           *slog.Logger
	targetChanged poll.Signal

	mu       sync.Mutex
	target   ClientTarget
	result   fsm.ClientProbe
	resultAt time.Time
}

// NewClientProber returns a prober without a target. The prober calls onChange when it has a different result.
func NewClientProber(probe ClientProbeFunc, onChange func(), log *slog.Logger) *ClientProber {
	return &ClientProber{probe: probe, onChange: onChange, log: log, targetChanged: poll.NewSignal()}
}

// SetTarget sets the target of the probes. A change of the target discards the result. SetTarget never blocks.
func (p *ClientProber) SetTarget(t ClientTarget) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !t.equal(p.target) {
		p.target, p.result = t, fsm.ClientProbe{}
		p.targetChanged.Notify()
	}
}

// Result returns the latest result. It returns the zero value if there is none, or if the last success is too old.
func (p *ClientProber) Result() fsm.ClientProbe {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.currentResult()
}

// currentResult is Result for a caller that holds the lock.
func (p *ClientProber) currentResult() fsm.ClientProbe {
	if p.result.Failure.IsZero() && time.Since(p.resultAt) > maxSuccessAge {
		return fsm.ClientProbe{}
	}
	return p.result
}

// Run probes the current target until ctx ends.
func (p *ClientProber) Run(ctx context.Context) {
	for ctx.Err() == nil {
		p.mu.Lock()
		target := p.target
		p.mu.Unlock()
		targetCtx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		if !target.Epoch.IsZero() {
			wg.Go(func() { p.probeRepeatedly(targetCtx, target) })
		}
		select {
		case <-ctx.Done():
		case <-p.targetChanged:
		}
		cancel()
		wg.Wait()
	}
}

func (p *ClientProber) probeRepeatedly(ctx context.Context, target ClientTarget) {
	var failingSince time.Time
	for pause := time.Duration(0); poll.Sleep(ctx, pause); {
		began := time.Now()
		result := p.probeDatabases(ctx, target)
		if ctx.Err() != nil {
			return
		}
		if result.Failure.IsZero() {
			failingSince, pause = time.Time{}, max(clientProbeInterval-time.Since(began), minProbePause)
			p.publish(target, result)
			continue
		}
		if failingSince.IsZero() {
			failingSince = time.Now()
		}
		failingFor := time.Since(failingSince)
		if pause = min(max(failingFor/4, minRetryDelay), clientProbeInterval); failingFor >= failureDelay {
			p.publish(target, result)
		}
	}
}

// probeDatabases probes each database once, and returns the first failure. A failure of the local server takes
// precedence over a failure to query the workers, which another group's outage may explain. After a failure of the
// local server, the probe continues only for as long as all databases are read-only.
func (p *ClientProber) probeDatabases(ctx context.Context, target ClientTarget) fsm.ClientProbe {
	var local, remote fsm.ProbeFailure
	databases, allReadOnly := target.Databases, true
	if len(databases) == 0 {
		databases, allReadOnly = []string{fallbackDatabase}, false
	}
	for _, database := range databases {
		failure := p.probeDatabase(ctx, target, database)
		if failure.Step == fsm.ProbeWorkers {
			remote = cmp.Or(remote, failure)
		} else {
			local = cmp.Or(local, failure)
		}
		if allReadOnly = allReadOnly && failure.IsDatabaseReadOnly; !local.IsZero() && !allReadOnly {
			break
		}
	}
	return fsm.ClientProbe{Failure: cmp.Or(local, remote), AllDatabasesAreReadOnly: allReadOnly}
}

// probeDatabase probes one database. If the probe hangs, probeDatabase publishes a failure and keeps waiting. Abandoned
// probes would accumulate in the server, and use up its connections.
func (p *ClientProber) probeDatabase(ctx context.Context, target ClientTarget, database string) fsm.ProbeFailure {
	steps, done := make(chan fsm.ProbeStep), make(chan fsm.ProbeFailure)
	go func() { done <- p.probe(ctx, database, func(s fsm.ProbeStep) { steps <- s }) }()
	step, timeout := fsm.ProbeLogin, time.After(clientProbeTimeout)
	for {
		select {
		case step = <-steps:
		case <-timeout:
			p.publish(target, fsm.ClientProbe{Failure: fsm.ProbeFailure{Database: database, Step: step}})
		case failure := <-done:
			return failure
		}
	}
}

// publish stores the result of a probe, unless the target has changed meanwhile.
func (p *ClientProber) publish(target ClientTarget, result fsm.ClientProbe) {
	result.Epoch = target.Epoch
	p.mu.Lock()
	before, isCurrent := p.currentResult(), target.equal(p.target)
	if isCurrent {
		p.result, p.resultAt = result, time.Now()
	}
	p.mu.Unlock()
	if !isCurrent || result == before {
		return
	}
	if !result.Failure.IsZero() {
		p.log.Error("the client probe failed", "reason", wording.ProbeFailure(result.Failure))
	} else if !before.Failure.IsZero() {
		p.log.Info("the client probe succeeds again")
	}
	p.onChange()
}
