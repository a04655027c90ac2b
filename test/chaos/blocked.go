package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"matriarch/internal/cli/demo/workload"
)

// blockedLimit is how long the client with the printed string may fail to commit while the oracle's client commits.
const blockedLimit = 15 * time.Second

// startPrintedClient starts a libpq client with the connection string that 'matriarch dsn' prints.
func (f *lab) startPrintedClient(ctx context.Context, logDir string) (*libpqLoad, error) {
	if err := f.exec(ctx, 0, libpqSchema...); err != nil {
		return nil, err
	}
	dsn, err := f.readPrintedDSN(ctx)
	if err != nil {
		return nil, err
	}
	return startLibpqLoad(ctx, nil, logDir, libpqClient{stringRoute, "lock", dsn})
}

// checkPrintedClient adds a violation if the client has stayed blocked or has lost a row. All faults must be repaired.
func (f *lab) checkPrintedClient(ctx context.Context, l *libpqLoad, observations []observation, v *verdict) {
	const subject = "the client with the printed string"
	if err := l.awaitCommits(ctx); err != nil {
		v.addViolation("%s is blocked after the last repair: %v", subject, err)
	}
	ledger := workload.LedgerOf(l.listAcks(l.clients[0])...)
	f.trace.logf("%s: longest gap %s", subject, ledger.LongestGap(v.began).Took.Round(time.Millisecond))
	for _, gap := range ledger.Gaps(v.began, blockedLimit) {
		if isBlockedAlone(gap, observations, v.injected) {
			v.addViolation("%s was blocked for %s from %s, although another client could commit", subject,
				gap.Took.Round(time.Second), gap.From.UTC().Format(time.TimeOnly))
		}
	}
	if lost, err := l.countLost(ctx, f.dsn("read-write", members(0)...)); err != nil {
		v.addViolation("%v", err)
	} else if lost > 0 {
		v.addViolation("%s lost %d acknowledged rows", subject, lost)
	}
}

// isBlockedAlone reports whether the oracle's client could commit for more than blockedLimit during another client's
// gap. Time with frozen processes does not count: their kernel still answers, so no timeout of a client can expire.
func isBlockedAlone(gap workload.Gap, observations []observation, faults []injectedFault) bool {
	var total time.Duration
	var previous time.Time
	for _, o := range observations {
		if o.source != theClient || o.at.Before(gap.From) || o.at.After(gap.From.Add(gap.Took)) {
			continue
		}
		if o.result != passed || slices.ContainsFunc(faults, func(f injectedFault) bool { return f.freezesAt(o.at) }) {
			previous = time.Time{}
			continue
		}
		if !previous.IsZero() {
			total += o.at.Sub(previous)
		}
		previous = o.at
	}
	return total > blockedLimit
}

// freezesAt reports whether the fault keeps processes frozen at the given time.
func (f injectedFault) freezesAt(t time.Time) bool {
	freezes := f.kind == "freeze host" || strings.HasPrefix(f.kind, "stop ") && f.kind != "stop all agents"
	return freezes && !t.Before(f.at) && t.Before(f.at.Add(f.lasts))
}
