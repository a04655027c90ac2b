package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"matriarch/internal/util/poll"
)

// watchCheck runs 'status --check' beside the clients of a case, on the host that survives. The returned function ends
// that, and describes the disagreements with the clients that have exceeded disagreementLimit.
func (c matrixCase) watchCheck(ctx context.Context, f *lab, clients *libpqLoad) (finish func() []string) {
	if c.system != matriarchSystem {
		return func() []string { return nil }
	}
	ctx, stop := context.WithCancel(ctx)
	began, done := time.Now(), make(chan []observation, 1)
	go func() {
		var checks []observation
		health, n := &oracle{lab: f}, f.nodes[c.victim.survivor]
		for poll.Sleep(ctx, checkEvery) {
			if r, detail := health.check(ctx, n); ctx.Err() == nil {
				checks = append(checks, observation{time.Now(), n.i, r, detail})
			}
		}
		done <- checks
	}()
	return func() (violations []string) {
		stop()
		checks, end := <-done, time.Now()
		observations := slices.Concat(clients.listObservations(began, end), checks)
		slices.SortStableFunc(observations, func(a, b observation) int { return a.at.Compare(b.at) })
		f.trace.logf("'status --check' ran %d times", len(checks))
		for _, d := range findDisagreements(observations, end) {
			f.trace.logf("%s", d)
			if d.Took > disagreementLimit {
				violations = append(violations, d.String())
			}
		}
		return violations
	}
}

// listObservations returns when the clients began to fail and to succeed. They fail while some workload commits on no
// route for longer than clientTimeout. No node can see an outage of a single route, such as the client's own network.
func (l *libpqLoad) listObservations(began, end time.Time) []observation {
	type outage struct {
		from, to time.Time
		workload string
	}
	var outages []outage
	for _, workload := range libpqWorkloads {
		commits := []time.Time{began, end}
		for _, c := range l.clients {
			for _, a := range l.listAcks(c) {
				if c.workload == workload && a.At.After(began) && a.At.Before(end) {
					commits = append(commits, a.At)
				}
			}
		}
		slices.SortFunc(commits, time.Time.Compare)
		for i, at := range commits[1:] {
			if at.Sub(commits[i]) > clientTimeout {
				outages = append(outages, outage{commits[i], at, workload})
			}
		}
	}
	slices.SortStableFunc(outages, func(a, b outage) int { return a.from.Compare(b.from) })
	observations := []observation{{at: began, source: theClient, result: passed}}
	for _, o := range outages {
		if last := &observations[len(observations)-1]; !o.from.Before(last.at) {
			detail := fmt.Sprintf("the workload %s did not commit", o.workload)
			observations = append(observations,
				observation{o.from, theClient, failed, detail}, observation{o.to, theClient, passed, ""})
		} else if o.to.After(last.at) { // The outages overlap.
			last.at = o.to
		}
	}
	return observations
}
