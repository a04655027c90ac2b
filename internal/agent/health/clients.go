package health

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/wording"
	"matriarch/internal/util/poll"
)

// A fault that blocks all clients is reported within 15 s: after one interval and two timeouts.
const (
	// clientProbeInterval is the time between the starts of two successful rounds.
	clientProbeInterval = 6 * time.Second
	// idleLoginInterval is the time between two logins while nothing suggests a fault. With two timeouts, a fault
	// without any sign is reported within a minute.
	idleLoginInterval = 8 * clientProbeInterval
	// clientProbeTimeout is how long the probe of one database may take before it counts as failed.
	clientProbeTimeout = 4 * time.Second
	// maxSuccessAge is for how long a successful probe counts as proof. The next one may commit slowly.
	maxSuccessAge = clientProbeInterval + fsm.MaxCommitWait
	// maxReportedDatabases limits the failing databases in a report, because the cluster state stores it.
	maxReportedDatabases = 5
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

// ClientProbeFunc probes one database as an ordinary client. It commits a transaction only if commits is set. It calls
// onStep before each step, and returns the zero value after a success.
type ClientProbeFunc func(
	ctx context.Context, database string, commits bool, onStep func(fsm.ProbeStep),
) fsm.ProbeFailure

// ClientProber proves repeatedly that ordinary clients can use the local primary.
type ClientProber struct {
	// ReadFaultSigns returns a text that changes or is empty when clients may have begun to fail. If the function is
	// nil, every round logs in. OnFaultSign is called after each such sign. Both must be set before Run.
	ReadFaultSigns func(context.Context) string
	OnFaultSign    func()

	probe          ClientProbeFunc
	commitsMayHang func() bool
	onChange       func()
	log            *slog.Logger
	targetChanged  poll.Signal

	mu       sync.Mutex
	target   ClientTarget
	result   fsm.ClientProbe
	resultAt time.Time
	faults   []fsm.ProbeFailure // of the databases that fail while another one works, by name

	isRequested bool   // by RequestProbes, since the last round
	suspect     string // the managed database of the last request that has named one
}

// NewClientProber returns a prober without a target. Its probes commit only while commitsMayHang returns true. The
// prober calls onChange when it has a different result.
func NewClientProber(
	probe ClientProbeFunc, commitsMayHang func() bool, onChange func(), log *slog.Logger,
) *ClientProber {
	return &ClientProber{
		probe: probe, commitsMayHang: commitsMayHang, onChange: onChange, log: log, targetChanged: poll.NewSignal(),
	}
}

// SetTarget sets the target of the probes. A change of the target discards the result. SetTarget never blocks.
func (p *ClientProber) SetTarget(t ClientTarget) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !t.equal(p.target) {
		p.target, p.result = t, fsm.ClientProbe{}
		p.faults = nil
		p.targetChanged.Notify()
	}
}

// RequestProbes makes the next rounds probe all databases. The very next one includes the given database, if that is
// managed. RequestProbes never blocks.
func (p *ClientProber) RequestProbes(database string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isRequested = true
	if slices.Contains(p.target.Databases, database) {
		p.suspect = database
	}
}

func (p *ClientProber) takeRequest() (suspect string, isRequested bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	suspect, isRequested = p.suspect, p.isRequested
	p.suspect, p.isRequested = "", false
	return suspect, isRequested
}

// Result returns the latest result. It returns the zero value if there is none, or if the last success is too old.
func (p *ClientProber) Result() fsm.ClientProbe {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.currentResult()
}

// ListFailingDatabases returns a condition for each of the first databases that fail while another one works.
func (p *ClientProber) ListFailingDatabases() (found fsm.Conditions) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.faults[:min(len(p.faults), maxReportedDatabases)] {
		found.Add(fsm.DatabaseFails.With(coded.Database(f.Database), wording.ProbeFailure(f)))
	}
	if more := len(p.faults) - maxReportedDatabases; more > 0 {
		found.Add(fsm.MoreDatabasesFail.With(more))
	}
	return found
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
			wg.Go(func() { newRotation(p, target).run(targetCtx) })
		}
		select {
		case <-ctx.Done():
		case <-p.targetChanged:
		}
		cancel()
		wg.Wait()
	}
}

// publish stores the result of a round and the faults of single databases, unless the target has changed meanwhile.
func (p *ClientProber) publish(target ClientTarget, result fsm.ClientProbe, faults []fsm.ProbeFailure) {
	result.Epoch = target.Epoch
	faults = slices.SortedFunc(slices.Values(faults), func(a, b fsm.ProbeFailure) int {
		return strings.Compare(a.Database, b.Database)
	})
	p.mu.Lock()
	before, isCurrent := p.currentResult(), target.equal(p.target)
	if isCurrent {
		p.result, p.resultAt = result, time.Now()
		p.faults = faults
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
