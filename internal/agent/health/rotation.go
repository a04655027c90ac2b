package health

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/wording"
	"matriarch/internal/util/poll"
)

const (
	// failureDelay is for how long client probes must fail before the failure is reported. A client would retry, too.
	failureDelay = 2 * time.Second
	// While all probes fail, the pause between two rounds grows from minRetryDelay to maxRetryDelay.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 3 * time.Second
	// maxHangingProbes limits the sessions that hang in other databases than the reference. A probe that hangs is not
	// abandoned, because its backend would stay behind and keep its connection slot.
	maxHangingProbes = 3
	// fallbackDatabase is probed if no database is managed. Applications may use other databases, so it proves nothing
	// if this database is read-only.
	fallbackDatabase = "postgres"
)

// rotation probes one database of a target in each round, so that its cost does not depend on their number. Any success
// proves that the server works. A failure is the database's own if another works (design/servers.md#idle-clusters).
type rotation struct {
	prober    *ClientProber
	target    ClientTarget
	databases []string

	position  int                      // the index of the next database
	reference string                   // the database that has succeeded last, or else the first one
	faults    []fsm.ProbeFailure       // of single databases; the one that was probed longest ago comes first
	running   map[string]*runningProbe // by database

	signs      string    // the last result of ClientProber.ReadFaultSigns
	loginsLeft int       // the rounds until every database has had its turn since the last sign of a fault
	loggedInAt time.Time // when the last round with a login began

	// These fields are zero unless every probe since the last success has failed.
	failingSince time.Time
	failures     map[string]fsm.ProbeFailure // the latest one of each database
}

// runningProbe is a probe of one database that may not have ended yet.
type runningProbe struct {
	step   atomic.Value // the current fsm.ProbeStep
	done   chan struct{}
	result fsm.ProbeFailure // valid once done is closed
	// commits is set if the probe commits a transaction.
	commits bool
}

func newRotation(prober *ClientProber, target ClientTarget) *rotation {
	databases := target.Databases
	if len(databases) == 0 {
		databases = []string{fallbackDatabase}
	}
	return &rotation{
		prober: prober, target: target, databases: databases, reference: databases[0],
		running: map[string]*runningProbe{}, failures: map[string]fsm.ProbeFailure{},
	}
}

func (r *rotation) run(ctx context.Context) {
	for pause := time.Duration(0); poll.Sleep(ctx, pause); {
		began := time.Now()
		suspect, isRequested := r.prober.takeRequest()
		if !r.needsLogin(ctx, isRequested) {
			r.prober.publish(r.target, fsm.ClientProbe{}, nil)
			pause = clientProbeInterval - time.Since(began)
			continue
		}
		r.loggedInAt = began
		r.loginsLeft--
		switch database := r.chooseNext(); {
		case r.proveServerWith(ctx, database):
			r.recheckFaults(ctx)
			if suspect != database && slices.Contains(r.databases, suspect) {
				r.checkDatabase(ctx, suspect)
			}
		case r.proveServerWithout(ctx, database):
			r.checkDatabase(ctx, database) // The first failure may have been the server's.
		default:
			pause = min(max(time.Since(r.failingSince)/4, minRetryDelay), maxRetryDelay)
			continue
		}
		pause = clientProbeInterval - time.Since(began)
	}
}

// needsLogin reports whether this round must probe a database. After each sign of a fault, all databases have a turn.
func (r *rotation) needsLogin(ctx context.Context, isRequested bool) bool {
	if r.prober.ReadFaultSigns == nil || r.loggedInAt.IsZero() || len(r.failures) > 0 {
		r.signs = ""
		return true
	}
	signs := r.prober.ReadFaultSigns(ctx)
	if signs == "" || signs != r.signs || isRequested || r.prober.commitsMayHang() {
		r.loginsLeft = len(r.databases)
		r.prober.OnFaultSign()
	}
	r.signs = signs
	isDue := time.Since(r.loggedInAt).Round(clientProbeInterval) >= idleLoginInterval
	return r.loginsLeft > 0 || len(r.faults) > 0 || isDue
}

// chooseNext returns the next database. It skips those that are known to fail, unless none works.
func (r *rotation) chooseNext() string {
	for range r.databases {
		database := r.databases[r.position]
		r.position = (r.position + 1) % len(r.databases)
		if (len(r.failures) > 0 || !slices.ContainsFunc(r.faults, isOfDatabase(database))) && r.mayProbe(database) {
			return database
		}
	}
	return r.reference
}

func isOfDatabase(database string) func(fsm.ProbeFailure) bool {
	return func(f fsm.ProbeFailure) bool { return f.Database == database }
}

// proveServerWith probes a database, and reports whether that has succeeded. It publishes a success at once. It
// publishes a failure once probes have failed for failureDelay, that of the reference among them.
func (r *rotation) proveServerWith(ctx context.Context, database string) bool {
	began := time.Now()
	failure := r.probe(ctx, database)
	if ctx.Err() != nil {
		return false
	}
	if failure.IsZero() {
		r.reference, r.failingSince = database, time.Time{}
		r.faults = slices.DeleteFunc(r.faults, isOfDatabase(database))
		clear(r.failures)
		r.prober.publish(r.target, fsm.ClientProbe{}, r.faults)
		return true
	}
	if len(r.failures) == 0 {
		r.failingSince = began
	}
	r.failures[database] = failure
	ofReference, hasReferenceFailed := r.failures[r.reference]
	if hasReferenceFailed && len(r.failures) >= min(2, len(r.databases)) && time.Since(r.failingSince) >= failureDelay {
		result := fsm.ClientProbe{Failure: ofReference, AllDatabasesAreReadOnly: r.areAllReadOnly()}
		r.prober.publish(r.target, result, nil) // The faults of single databases return with the next success.
	}
	return false
}

// proveServerWithout looks for a working database after one has failed. It tries the reference, and then each database
// that has not failed since the last success. A worker's outage concerns all databases, so it ends the search.
func (r *rotation) proveServerWithout(ctx context.Context, failed string) bool {
	if failed != r.reference && r.proveServerWith(ctx, r.reference) {
		return true
	}
	for _, database := range r.databases {
		if ctx.Err() != nil || len(r.failures) > 1 && r.failures[r.reference].Step == fsm.ProbeWorkers {
			break
		}
		if r.failures[database].IsZero() && r.mayProbe(database) && r.proveServerWith(ctx, database) {
			return true
		}
	}
	return false
}

func (r *rotation) areAllReadOnly() bool {
	return len(r.target.Databases) > 0 &&
		!slices.ContainsFunc(r.databases, func(name string) bool { return !r.failures[name].IsDatabaseReadOnly })
}

// recheckFaults probes the failing databases again, until one of them still fails.
func (r *rotation) recheckFaults(ctx context.Context) {
	for _, fault := range slices.Clone(r.faults) {
		if r.mayProbe(fault.Database) && !r.checkDatabase(ctx, fault.Database) {
			return
		}
	}
}

// checkDatabase probes a database just after another one has succeeded. It records the result as the database's own,
// and reports whether the database works.
func (r *rotation) checkDatabase(ctx context.Context, database string) bool {
	if !r.mayProbe(database) {
		return false
	}
	failure := r.probe(ctx, database)
	if ctx.Err() != nil {
		return false
	}
	if !failure.IsZero() && !slices.ContainsFunc(r.faults, isOfDatabase(database)) {
		r.prober.log.Warn("a database fails for clients", "reason", wording.ProbeFailure(failure))
	}
	r.faults = slices.DeleteFunc(r.faults, isOfDatabase(database))
	if !failure.IsZero() {
		r.faults = append(r.faults, failure)
	}
	r.prober.publish(r.target, fsm.ClientProbe{}, r.faults)
	return failure.IsZero()
}

// mayProbe reports whether a probe of the database stays within maxHangingProbes.
func (r *rotation) mayProbe(database string) bool {
	r.forgetEndedProbes()
	return database == r.reference || r.running[database] != nil || len(r.running) < maxHangingProbes
}

func (r *rotation) forgetEndedProbes() {
	maps.DeleteFunc(r.running, func(_ string, p *runningProbe) bool {
		select {
		case <-p.done:
			return true
		default:
			return false
		}
	})
}

// probe probes a database, or waits for its earlier probe if that still runs. It returns a failure without an error
// message if the probe does not end within clientProbeTimeout, or its commit within fsm.MaxCommitWait.
func (r *rotation) probe(ctx context.Context, database string) fsm.ProbeFailure {
	r.forgetEndedProbes()
	p := r.running[database]
	if p == nil {
		p = &runningProbe{done: make(chan struct{}), commits: r.prober.commitsMayHang()}
		p.step.Store(fsm.ProbeLogin)
		r.running[database] = p
		go func() {
			defer close(p.done)
			onStep := func(s fsm.ProbeStep) { p.step.Store(s) }
			p.result = r.prober.probe(ctx, database, p.commits, onStep)
		}()
	}
	hasEnded := p.await(ctx, clientProbeTimeout)
	if !hasEnded && p.commits && p.step.Load() == fsm.ProbeWrite {
		hasEnded = p.await(ctx, fsm.MaxCommitWait-clientProbeTimeout)
	}
	if hasEnded {
		return p.result
	}
	return fsm.ProbeFailure{Database: database, Step: p.step.Load().(fsm.ProbeStep)}
}

// await reports whether the probe ends within the timeout.
func (p *runningProbe) await(ctx context.Context, timeout time.Duration) bool {
	select {
	case <-p.done:
		return true
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	return false
}
