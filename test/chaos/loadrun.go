package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/internal/util/poll"
)

const (
	// defaultLoadDuration is the duration of a load that has no natural end.
	defaultLoadDuration = 45 * time.Second
	// workLimit ends a case whose work does not finish.
	workLimit = 6 * time.Minute
	// afterWork is how long the cluster is watched after the work, so that a late reaction is seen.
	afterWork = 5 * time.Second
)

// loadVictim gives the hosts of the load matrix the roles that they have in the failure matrix's first cases.
var loadVictim = victim{shape: threeShape, host: h1, survivor: h2, leaders: []int{h3}}

// loadRun is the cluster of a case of the load matrix.
type loadRun struct {
	*lab
	system, dir string
	via         routes
	duration    time.Duration // duration is how long a load lasts that has no natural end.
}

// measureLoad starts the cluster and the clients, does the case's work, and fills in the result.
func (c matrixCase) measureLoad(ctx context.Context, o options, n *nemesis, result *caseResult) error {
	r := &loadRun{lab: n.f, system: c.system, dir: o.dir, duration: cmp.Or(o.matrix.hold, defaultLoadDuration)}
	if err := r.setUp(ctx, c); err != nil {
		return err
	}
	clients, err := c.startClients(ctx, o, r.lab, r.via)
	if err != nil {
		return err
	}
	if _, err := r.readTimelines(ctx); err != nil {
		return fmt.Errorf("before the load: %w", err)
	}
	watchCtx, stopWatch := context.WithCancel(ctx)
	defer stopWatch()
	primaries := newPrimaryWatch()
	for _, node := range r.nodes {
		go primaries.follow(watchCtx, node, r.trace)
	}
	stall := worstStall(watchCtx)
	listDisagreements := c.watchCheck(watchCtx, r.lab, clients)
	began := time.Now()
	poll.Sleep(ctx, 2*primarySampleInterval) // The watch must see the first primary.
	removeLimits, err := r.limitVolumes(c.load)
	defer removeLimits()
	if err != nil {
		return err
	}
	took, workErr := r.doWork(ctx, c.load)
	poll.Sleep(ctx, afterWork)
	isBlocked := clients.awaitCommits(ctx) != nil
	result.Disagreements = listDisagreements()
	stopWatch()

	result.Stall = <-stall
	result.routeGaps = clients.findLongestGaps(began, time.Now())
	result.Load = loadResult{WorkTook: took, IsBlocked: isBlocked}
	result.Load.ClientErrors = clients.countErrors(began, gatewayRoute, proxyRoute, stringRoute)
	result.Load.Failovers, result.Load.WithoutStandby = primaries.summarize()
	if workErr != nil {
		text := workErr.Error() // A program prints its error last. The trace has the whole text.
		result.Load.WorkError = text[strings.LastIndexByte(text, '\n')+1:]
	} else {
		result.Load.Failovers -= c.load.plannedChanges
	}
	removeLimits()
	if workErr == nil && took < c.load.minDuration {
		return fmt.Errorf("the work took %s, but the case requires at least %s", took, c.load.minDuration)
	}
	result.Lost, err = clients.countLost(ctx, r.via.viaProxy+clientLogin)
	return err
}

// setUp starts the cluster, prepares the data, and waits until the standbys have replayed that data.
func (r *loadRun) setUp(ctx context.Context, c matrixCase) (err error) {
	for _, i := range c.load.slowHosts {
		if err := r.nodes[i].data.makeLimitable(ctx); err != nil {
			return err
		}
	}
	if err := os.Setenv("PGBACKREST_CONFIG", r.pgBackRestConfigFile()); err != nil { // The agents inherit it.
		return err
	}
	r.parameters = c.load.parameters
	if c.system == patroniSystem && c.load.name == "backup" { // Matriarch's servers are always ready to archive.
		r.parameters = map[string]string{"archive_mode": "'on'", "archive_command": "/bin/true"}
	}
	r.via, err = c.startCluster(ctx, r.lab)
	if err != nil || c.load.prepare == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, workLimit)
	defer cancel()
	if err := c.load.prepare(r, ctx); err != nil {
		return err
	}
	end, err := r.nodes[h1].queryLocally(ctx, "app", "SELECT pg_current_wal_flush_lsn()")
	if err != nil {
		return err
	}
	return retryUntil(ctx, setupLimit, func() error {
		return r.nodes[h1].checkCondition(ctx, "count(*) = 2 FROM pg_stat_replication "+
			"WHERE sync_state IN ('sync', 'quorum') AND replay_lsn >= '"+end+"'")
	})
}

// limitVolumes slows the load's volumes down, and checks the effect. The returned function removes the limits, is never
// nil, and may be called repeatedly.
func (r *loadRun) limitVolumes(l *loadCase) (func(), error) {
	var removals []func() error
	removeAll := sync.OnceFunc(func() {
		for _, remove := range removals {
			r.trace.logf("remove the limits: %s", outcome(remove()))
		}
	})
	for _, i := range l.slowHosts {
		remove, err := r.nodes[i].data.limit(l.limits)
		removals = append(removals, remove)
		if err != nil {
			return removeAll, err
		}
	}
	var checks errgroup.Group
	for _, i := range l.slowHosts {
		checks.Go(func() error {
			took, err := r.nodes[i].data.checkLimits(l.limits)
			r.trace.logf("a write to the limited volume of %s took %s", host(i), took)
			return err
		})
	}
	return removeAll, checks.Wait()
}

// doWork runs the load's work, and returns how long it took.
func (r *loadRun) doWork(ctx context.Context, l *loadCase) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, workLimit+r.duration)
	defer cancel()
	r.trace.logf("begin: %s", l.name)
	began := time.Now()
	err := l.work(r, ctx)
	r.trace.logf("end: %s: %v", l.name, err)
	return time.Since(began), err
}
