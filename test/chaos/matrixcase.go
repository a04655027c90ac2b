package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/internal/util/poll"
)

const (
	// clientHost comes after the hosts that cutRules separates, so a partition between nodes spares the clients.
	clientHost = 5
	proxyPort  = 6433
	// A client commits steadily if it has had no gap longer than steadyGap for steadyTime.
	steadyGap, steadyTime = 1500 * time.Millisecond, 2 * time.Second
	// minWatch is the shortest time for which clients are watched after a fault, so that a second outage is seen.
	minWatch   = 7 * time.Second
	setupLimit = 2 * time.Minute
)

// maxWatch is the time after which a case gives up on blocked clients.
var maxWatch = map[string]time.Duration{matriarchSystem: 25 * time.Second, patroniSystem: 45 * time.Second}

// routes has the connection string of each route. Only Matriarch has a gateway.
type routes struct{ viaGateway, viaProxy, viaString string }

func (r routes) listClients() (out []libpqClient) {
	for _, w := range libpqWorkloads {
		out = append(out, libpqClient{proxyRoute, w, r.viaProxy}, libpqClient{stringRoute, w, r.viaString})
		if r.viaGateway != "" {
			out = append(out, libpqClient{gatewayRoute, w, r.viaGateway})
		}
	}
	return out
}

// proxyDSN returns a connection string for a host's proxy. It has no TCP timeouts, so the proxy must end the sessions.
func proxyDSN(i int) string {
	return fmt.Sprintf("host=%s port=%d dbname=app connect_timeout=15", ip(i), proxyPort)
}

// rotateHosts makes the address the first host of a connection string, if it is listed. All ports must be the same.
func rotateHosts(dsn, address string) string {
	for word := range strings.FieldsSeq(dsn) {
		if list, ok := strings.CutPrefix(word, "host="); ok {
			list = strings.Trim(list, "'")
			hosts := strings.Split(list, ",")
			i := max(slices.Index(hosts, address), 0)
			return strings.Replace(dsn, list, strings.Join(slices.Concat(hosts[i:], hosts[:i]), ","), 1)
		}
	}
	return dsn
}

// runAndSave builds the hosts, runs the case, and saves its result. It must run in a sandbox.
func (c matrixCase) runAndSave(o options) error {
	ctx, cancel := parentContext()
	defer cancel()
	file, err := os.Create(filepath.Join(c.outDir(o), "trace.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	tr := &trace{began: time.Now(), out: file}
	m := thisMachine(o.dir)
	if m.cgroups == "" || !m.loops {
		return errors.New("a matrix requires cgroup v2 and loop devices")
	}
	// Killed servers leave their dynamic shared memory behind.
	if err := sh("mount -t tmpfs tmpfs /dev/shm"); err != nil {
		return err
	}
	net, err := newNetwork(clientHost + 1)
	if err != nil {
		return err
	}
	if err := pinNeighbours(clientHost + 1); err != nil {
		return err
	}
	o.citus = c.victim.shape.countGroups() > 1
	f, err := newLab(o, c.victim.shape, m, tr)
	if err != nil {
		return err
	}
	r := caseResult{matrixCase: c}
	measure := c.measureFailure
	if c.load != nil {
		measure = c.measureLoad
	}
	if err := measure(ctx, o, newNemesis(f, net), &r); err != nil {
		r.Error = err.Error()
	}
	tr.logf("%s", r.formatLine())
	if o.matrix.keepsLogs || len(r.listMisses()) > 0 {
		tr.logf("save the logs: %s", outcome(f.saveLogs(c.outDir(o)))) // A disk without power is unreadable.
	}
	saved, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.outDir(o), resultFile), saved, 0o600)
}

func (c matrixCase) startCluster(ctx context.Context, f *lab) (routes, error) {
	if c.system == patroniSystem {
		return f.setUpPatroni(ctx, c.victim)
	}
	return f.setUpMatriarch(ctx, c.victim)
}

func (c matrixCase) startClients(ctx context.Context, o options, f *lab, via routes) (*libpqLoad, error) {
	via.viaString = rotateHosts(via.viaString, ip(c.victim.host))
	f.trace.logf("the clients use %+v", via)
	return startLibpqLoad(ctx, &node{i: clientHost}, c.outDir(o), via.listClients()...)
}

// startImpatientClients starts the clients whose results are checked, but whose gaps are not measured.
func (c matrixCase) startImpatientClients(ctx context.Context, f *lab, via routes) (*impatientClients, error) {
	via.viaString = rotateHosts(via.viaString, ip(c.victim.host))
	o := impatientOptions{on: &node{i: clientHost}, via: via, login: clientLogin}
	for g := range f.shape.countGroups() {
		// The measured clients write nothing on a coordinator's disk, and other writers would block them if it hangs.
		changesGaps := f.citus && g == 0 && c.victim.host == h1 && c.failure.name == "disk"
		if c.system == matriarchSystem && !changesGaps {
			o.groups = append(o.groups, g)
		}
	}
	return f.startImpatientClients(ctx, o)
}

// measureFailure starts the cluster and the clients, injects the failure, and fills in the result.
func (c matrixCase) measureFailure(ctx context.Context, o options, n *nemesis, r *caseResult) error {
	via, err := c.startCluster(ctx, n.f)
	if err != nil {
		return err
	}
	clients, err := c.startClients(ctx, o, n.f, via)
	if err != nil {
		return err
	}
	impatient, err := c.startImpatientClients(ctx, n.f, via)
	if err != nil {
		return err
	}
	defer impatient.stop()
	poll.Sleep(ctx, steadyTime)
	timelines, err := n.f.readTimelines(ctx)
	if err != nil {
		return fmt.Errorf("before the fault: %w", err)
	}
	watchCtx, stopWatch := context.WithCancel(ctx)
	defer stopWatch()
	stall := worstStall(watchCtx)
	listDisagreements := c.watchCheck(watchCtx, n.f, clients)
	began := time.Now()
	repair, err := c.inject(ctx, n)
	defer repair() // The sandbox cannot end while a disk hangs.
	if err != nil {
		return err
	}
	if c.failure.pause > 0 {
		poll.Sleep(ctx, c.failure.pause)
		repair()
	}
	giveUp := cmp.Or(o.matrix.giveUp, maxWatch[c.system])
	var login routeGap
	if c.failure.name == hungPostmaster {
		isBlocked := awaitLogin(ctx, via.viaProxy+clientLogin, giveUp) != nil
		login = routeGap{Took: time.Since(began), Workload: "login", IsBlocked: isBlocked}
	}
	clients.watch(ctx, began, max(minWatch, c.failure.limits.viaString, o.matrix.hold), giveUp)
	r.routeGaps = clients.findLongestGaps(began, time.Now())
	if login.Took > r.ViaProxy.Took {
		r.ViaProxy = login
	}
	r.Disagreements = listDisagreements()
	stopWatch()
	r.Stall = <-stall
	var blockedErr error
	if !r.ViaGateway.IsBlocked { // A read can be stale only if the writers have reached the new primary.
		blockedErr = impatient.awaitWriters(ctx)
	}
	impatient.stop()
	r.WrongReads = impatient.checkReads(nil)
	if c.failure.pause > 0 {
		after, err := n.f.readTimelines(ctx)
		r.HasNeedlessFailover = err != nil || !slices.Equal(timelines, after)
		r.NeedlessErrors = clients.countErrors(began, gatewayRoute)
	}
	if r.ViaProxy.IsBlocked { // The rows may be unreadable until the fault ends.
		repair()
	}
	r.Lost, err = clients.countLost(ctx, via.viaProxy+clientLogin)
	if err != nil {
		return err
	}
	lost, err := impatient.countLost(ctx, via.viaProxy+clientLogin, c.victim.host)
	r.Lost += lost
	return errors.Join(err, blockedErr)
}

// inject starts the failure. The returned function ends it, is never nil, and may be called repeatedly.
func (c matrixCase) inject(ctx context.Context, n *nemesis) (func(), error) {
	var repairs []func() error
	repairAll := sync.OnceFunc(func() {
		for _, repair := range repairs {
			n.trace.logf("repair: %s", outcome(repair()))
		}
	})
	running, err := processes(c.victim.host)
	if err != nil {
		return repairAll, err
	}
	for id, kind := range c.failure.kinds {
		if what, ok := strings.CutPrefix(kind, "kill "); ok && len(selectProcesses(running, what, 0)) == 0 {
			return repairAll, fmt.Errorf("%s has no %s", host(c.victim.host), what)
		}
		n.trace.logf("begin: %s, %s", kind, host(c.victim.host))
		repair, err := n.inject(ctx, fault{id: id, kind: kind}, c.victim.host)
		if err != nil {
			return repairAll, err
		}
		if repair != nil {
			repairs = append(repairs, repair)
		}
	}
	return repairAll, nil
}

// watch waits for the time atLeast, and then until all clients commit steadily or the time atMost has passed.
func (l *libpqLoad) watch(ctx context.Context, began time.Time, atLeast, atMost time.Duration) {
	poll.Sleep(ctx, atLeast-time.Since(began))
	for poll.Sleep(ctx, sampleEvery) && time.Since(began) < atMost {
		now := time.Now()
		if l.findLongestGaps(now.Add(-steadyTime), now).longest() < steadyGap-sampleEvery {
			return
		}
	}
}

func (l *libpqLoad) findLongestGaps(since, now time.Time) routeGaps {
	return routeGaps{
		ViaGateway: l.findLongestGap(gatewayRoute, since, now),
		ViaProxy:   l.findLongestGap(proxyRoute, since, now),
		ViaString:  l.findLongestGap(stringRoute, since, now),
	}
}

// findLongestGap returns the route's longest gap that ends after since. A gap that continues is measured until now.
func (l *libpqLoad) findLongestGap(route string, since, now time.Time) routeGap {
	var longest routeGap
	for _, c := range l.clients {
		if c.route != route {
			continue
		}
		last := since
		var took time.Duration
		for _, a := range l.listAcks(c) {
			if a.At.After(since) {
				took = max(took, a.At.Sub(last))
			}
			last = a.At
		}
		took = max(took, now.Sub(last))
		if took > longest.Took {
			longest.Took = took
			longest.Workload = c.workload
		}
		longest.IsBlocked = longest.IsBlocked || now.Sub(last) > steadyGap
	}
	return longest
}
