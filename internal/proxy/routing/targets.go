package routing

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/daemon"
	"matriarch/internal/util/poll"
)

const (
	// openGrace is how long the proxy holds back clients until a new primary reports that it accepts them. Before that
	// report, the primary's transactions are read-only.
	openGrace = 5 * time.Second

	// stateReadTimeout is how long a new client connection waits for the latest committed state during a switchover or
	// restart.
	stateReadTimeout = 500 * time.Millisecond

	// recheckInterval is the time between two computations of the routes while they may change without an event.
	recheckInterval = 500 * time.Millisecond

	// maxReportSkew is how much older a standby's status report can be than its primary's, because WAL positions are
	// reported rarely. If the reports are at most this far apart, a difference in their positions does not prove lag.
	maxReportSkew = 15 * time.Second
)

// targets computes from the cluster state which servers the proxy routes to.
type targets struct {
	state            func() *fsm.State
	read             func(context.Context) (*fsm.State, error) // reads the newest state from the Raft leader
	status           func() consensus.Status
	listeners        []proxy.Listener
	withdrawal       *withdrawal
	setRefusals      func(map[proxy.Kind]error) error // gets the reason why each port cannot serve, or nil
	readCertificates func(*fsm.State) (proxy.CertificateFiles, error)
	nextTLSChange    func() <-chan struct{} // Its result is closed when the files of readCertificates change.
	standby          config.ProxyStandby
	self             fsm.NodeID
	site             fsm.Site // Readers go to the standby site only from there.
	wake             chan struct{}

	mu      sync.Mutex
	routes  daemon.Routes
	changed chan struct{} // closed when the routes change

	checkTimer poll.StallTimer[string] // by the ID of a switchover or restart; guarded by mu

	reading sync.Mutex // lets concurrent connections share one read
	readAt  time.Time  // when the last read began

	// Only run uses the following fields.
	isCaughtUp bool                    // The node has applied all entries from before its start.
	openSince  map[primaryID]time.Time // when the state first showed each primary as accepting clients
	lagging    map[fsm.NodeID]bool
}

// primaryID identifies a primary by its node and its epoch.
type primaryID struct {
	node  fsm.NodeID
	epoch fsm.Epoch
}

func newTargets(
	state func() *fsm.State, read func(context.Context) (*fsm.State, error), status func() consensus.Status,
	standby config.ProxyStandby,
) *targets {
	return &targets{
		state: state, read: read, status: status, standby: standby,
		readCertificates: func(*fsm.State) (none proxy.CertificateFiles, _ error) { return none, nil },
		nextTLSChange:    func() <-chan struct{} { return nil },
		wake:             make(chan struct{}, 1), changed: make(chan struct{}), lagging: map[fsm.NodeID]bool{},
	}
}

// onStateChange triggers a recomputation of the target servers. It does not block.
func (ts *targets) onStateChange() {
	select {
	case ts.wake <- struct{}{}:
	default:
	}
}

// Routes returns the current routes, and a channel that is closed at their next change.
func (ts *targets) Routes() (daemon.Routes, <-chan struct{}) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.routes, ts.changed
}

// Stopping reports whether the primary t is being stopped or has lost its lease. During a switchover or restart, it
// first waits for the latest committed cluster state. The reason is that the primary may stop, and its clients may
// reconnect, before this node has applied the Raft entry that orders the stop.
func (ts *targets) Stopping(ctx context.Context, t proxy.Target) bool {
	if t.Epoch.IsZero() { // The target serves readers.
		return false
	}
	group := ts.state().Nodes[t.Node].Group
	op := ts.state().Groups[group].Op
	if u := ts.state().Cluster.Upgrade; u.Phase == fsm.UpgradePausing { // That phase begins with a checkpoint.
		op = &fsm.Operation{ID: u.OperationID(), Kind: fsm.Restart, Phase: fsm.Check}
	}
	if op.BlocksClients() && !ts.isInLongCheck(op) {
		ts.catchUp(ctx)
	}
	s := ts.state()
	g := s.Groups[group]
	return g.Op.IsDemoting(t.Epoch) || s.Cluster.Upgrade.Demotes(g) || !g.HasHolder() || g.Epoch != t.Epoch
}

// isInLongCheck reports whether an operation has been waiting for a checkpoint for some time. It may wait for many more
// minutes, during which logins must not each need a Raft commit on a busy disk.
func (ts *targets) isInLongCheck(op *fsm.Operation) bool {
	const usualCheck = 10 * time.Second
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return op.Phase == fsm.Check && ts.checkTimer.Observe(time.Now(), op.ID) > usualCheck
}

// catchUp waits until this node has every entry that was committed before the call, if the leader answers in time.
func (ts *targets) catchUp(ctx context.Context) {
	asked := time.Now()
	ts.reading.Lock()
	defer ts.reading.Unlock()
	if ts.readAt.After(asked) {
		return
	}
	ts.readAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, stateReadTimeout)
	defer cancel()
	_, _ = ts.read(ctx) // If the read fails, the current lists apply.
}

// run keeps the lists of targets up to date until ctx ends.
func (ts *targets) run(ctx context.Context) error {
	var certificates proxy.CertificateFiles
	var certificatesFor *fsm.State
	var readErr error
	var lastTLSChange <-chan struct{}
	for {
		wait, tlsChange := poll.UntilMultiple(recheckInterval), ts.nextTLSChange()
		st := ts.status()
		ts.isCaughtUp = ts.isCaughtUp || st.LastContact >= 0 && st.Applied >= st.Commit
		s := ts.state()
		ts.withdrawal.observe(s, st.ConfirmedAt)
		if ts.isCaughtUp { // Until then, the proxy process keeps the former agent's routes.
			lists := ts.computeTargets(s, time.Now())
			isServing := ts.withdrawUnusable(ctx, lists)
			// The files are read only after a sign of life from the disk, because a hung disk must not block this loop.
			if s != certificatesFor || tlsChange != lastTLSChange || readErr != nil && !ts.withdrawal.isStale {
				certificates, readErr = ts.readCertificates(s)
				certificatesFor, lastTLSChange = s, tlsChange
			}
			if isServing && ts.isSteady(lists) {
				wait = ts.withdrawal.untilStale()
			}
			ts.publish(daemon.Routes{
				Incarnation: s.Cluster.Incarnation, Index: s.Index, Targets: lists, TTL: s.Cluster.Settings.TTL,
				Certificates: certificates, ToleratedSilence: s.Cluster.Settings.ToleratedSilence(),
				UpgradeWaitLimit: findUpgradeWaitLimit(s),
			})
		} else if ts.withdrawal.isStale {
			ts.withdrawUnusable(ctx, map[proxy.Kind][]proxy.Target{}) // This node cannot learn of any server.
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ts.wake:
		case <-tlsChange:
		case <-time.After(wait):
		}
	}
}

// isSteady reports whether the lists can change only through an event, or when the state becomes stale.
func (ts *targets) isSteady(lists map[proxy.Kind][]proxy.Target) bool {
	isOpening := func(t proxy.Target) bool { return t.IsOpening }
	return !ts.withdrawal.isStale && !ts.withdrawal.hasLostHost() &&
		!slices.ContainsFunc(slices.Concat(lists[proxy.Primary], lists[proxy.Worker]), isOpening)
}

// withdrawUnusable removes the servers that the proxy gives up from lists. It makes the ports without a server
// refuse connections, so that the clients whose sessions end next do not return. It reports whether all ports accept
// clients.
func (ts *targets) withdrawUnusable(ctx context.Context, lists map[proxy.Kind][]proxy.Target) (isServing bool) {
	refusals := map[proxy.Kind]error{}
	for _, l := range ts.listeners {
		lists[l.Kind], refusals[l.Kind] = ts.withdrawal.filter(ctx, lists[l.Kind])
		if ts.state().Cluster.Takeover.UndoneFrom != "" {
			lists[l.Kind], refusals[l.Kind] = nil, errUndone
		}
	}
	return ts.setRefusals(refusals) == nil
}

var errUndone = errors.New("the takeover was undone, and the proxy does not know Patroni's primary")

func (ts *targets) publish(routes daemon.Routes) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.routes.Index = routes.Index
	if reflect.DeepEqual(ts.routes, routes) {
		return
	}
	ts.routes = routes
	close(ts.changed)
	ts.changed = make(chan struct{})
}

// computeTargets returns the servers to which each kind of proxy listener routes its clients.
func (ts *targets) computeTargets(s *fsm.State, now time.Time) map[proxy.Kind][]proxy.Target {
	lists := map[proxy.Kind][]proxy.Target{proxy.Primary: nil, proxy.Worker: nil, proxy.Standby: nil}
	open := map[primaryID]time.Time{}
	for _, id := range s.GroupIDs() {
		g := s.Groups[id]
		if n, ok := s.Primary(id); ok && !g.Lease.Revoked {
			p := primaryID{n.ID, g.Epoch}
			open[p] = cmp.Or(ts.openSince[p], now)
			wait := openGrace - now.Sub(open[p])
			isOpening := !n.Report.Open || n.Report.Role != fsm.RolePrimary || n.Report.Epoch != g.Epoch
			kind := proxy.Worker
			if id == 0 {
				kind = proxy.Primary
			}
			running, promotedBy := findOperations(g)
			lists[kind] = append(lists[kind], proxy.Target{
				Node: n.ID, Name: n.Name, Addr: n.Postgres, Epoch: g.Epoch,
				Group: id, Operation: running, PromotedBy: promotedBy, IsOpening: isOpening, IsLocal: n.ID == ts.self,
				HasWorkers: len(s.Groups) > 1,
				Draining:   isOpening && wait > 0 || g.Op.IsDemoting(g.Epoch) || n.Report.HasForeignData(),
			})
		}
		if ts.standby.Groups == "all" || (id == 0) == (ts.standby.Groups == "coordinator") {
			lists[proxy.Standby] = append(lists[proxy.Standby], ts.readerTargets(s, g)...)
		}
	}
	ts.openSince = open
	applyUpgrade(s, lists)
	return lists
}

// findOperations returns the IDs for Target.Operation and Target.PromotedBy. Only its own clean shutdown and promotion
// carry an operation into the next epoch (design/elections.md#switchovers).
func findOperations(g fsm.Group) (running, promotedBy string) {
	if last := g.LastOp; last.BlocksClients() && last.Succeeded() && last.Epoch == g.Epoch {
		promotedBy = last.ID
	}
	if g.Op.BlocksClients() {
		running = g.Op.ID
		if g.Op.Epoch == g.Epoch && g.Op.IsIrreversible() && g.Op.Phase != fsm.Demote {
			promotedBy = running
		}
	}
	return running, promotedBy
}

// readerTargets lists a group's servers for the read-only listener, except those that are stopped or hang. Standbys
// that stream and do not lag get the new sessions, and the primary is the last resort. A standby that falls behind
// keeps its sessions, but one with the tag noloadbalance gives them up, as do one that is about to
// restart and the primary.
func (ts *targets) readerTargets(s *fsm.State, g fsm.Group) []proxy.Target {
	var out []proxy.Target
	primary := s.Nodes[g.Lease.Holder].Report
	var workerOperation string
	for id, other := range s.Groups { // Only one operation at a time pauses clients.
		if g.ID == 0 && id != 0 && other.Op.BlocksClients() {
			workerOperation = other.Op.ID
		}
	}
	for _, n := range s.Members(g.ID) {
		hangs := n.Report.Conditions.Has(fsm.FaultDiskHangs, fsm.FaultStopped, fsm.FaultSessionsHang)
		if n.Report.State == "" || n.Report.State == fsm.StateStopped || hangs {
			continue
		}
		ts.lagging[n.ID] = isLagging(primary, n.Report, ts.standby.MaxLagBytes, ts.lagging[n.ID])
		isPrimary, isExcluded := n.ID == g.Lease.Holder, s.EffectiveTags(n).NoLoadBalance
		isExcluded = isExcluded || n.Report.State == fsm.StateRestarting
		isCurrent := n.Report.StreamsIn(g.Epoch) && n.Report.Delay == "" && !ts.lagging[n.ID]
		if isPrimary {
			isCurrent = g.IsOpen() && !g.Lease.Revoked && !g.Op.IsDemoting(g.Epoch) && !n.Report.HasForeignData()
		}
		fit := isCurrent && n.Report.Open && !isExcluded && !s.HasCitusMismatch(g.ID, n.Report) &&
			(!s.IsPassive(n) || n.Site == ts.site)
		out = append(out, proxy.Target{
			Node: n.ID, Name: n.Name, Addr: n.Postgres, Group: g.ID, Draining: !fit,
			IsLastResort: isPrimary || isExcluded, Operation: workerOperation,
		})
	}
	return out
}

// isLagging reports whether a standby is more than maxLagBytes behind its primary. A limit of 0 disables the check. If
// the standby's report is slightly older than the primary's, the standby may only appear to be behind. In that case
// isLagging returns the previous result, wasLagging.
func isLagging(primary, standby fsm.Report, maxLagBytes int, wasLagging bool) bool {
	early := primary.At.Sub(standby.At)
	switch {
	case maxLagBytes == 0 || int64(primary.Replay)-int64(standby.Replay) <= int64(maxLagBytes):
		return false
	case early > 0 && early <= maxReportSkew:
		return wasLagging
	}
	return true
}
