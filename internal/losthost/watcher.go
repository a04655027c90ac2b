// Package losthost finds the nodes whose hosts this node cannot reach, and ends their connections with the local
// PostgreSQL. Their transactions would otherwise hold locks until TCP gives up (design/clients.md#lost-hosts).
//
// A host is lost if its kernel answers no connection attempt for longer than the setting tolerated_silence. A refusal
// is an answer, so a stopped agent, a busy server and a slow client do not count. The attempts begin only when a
// lasting connection to the node ends.
package losthost

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

const (
	checkInterval = time.Second
	// intervalPerNode widens checkInterval for the nodes of other groups in a large cluster.
	intervalPerNode = 20 * time.Millisecond
	// attemptInterval is the time between connection attempts to a silent host. TCP itself would retry only after 1 s.
	attemptInterval = 250 * time.Millisecond
	// extraAttempts is the number of attempts that begin after the tolerated silence.
	extraAttempts = 2
	// addressLifetime is how long the result of a DNS lookup is used while the host answers.
	addressLifetime = 10 * time.Second
	lookupTimeout   = time.Second
	// watchProtocol is the protocol version from which all nodes accept a lasting connection.
	watchProtocol = 4
)

// unreachableErrors mean that an attempt has not reached the host. Any other error is the host's refusal, or a local
// shortage that says nothing about the host.
var unreachableErrors = []error{
	syscall.EHOSTUNREACH, syscall.ENETUNREACH, syscall.ETIMEDOUT, syscall.EADDRNOTAVAIL, syscall.EAFNOSUPPORT,
}

func isUnreachable(err error) bool {
	return slices.ContainsFunc(unreachableErrors, func(e error) bool { return errors.Is(err, e) })
}

// Watcher checks the hosts of all other database nodes. All exported fields must be set.
type Watcher struct {
	Self  fsm.NodeID
	State func() *fsm.State
	Dial  func(ctx context.Context, address string) (net.Conn, error)
	// Changes is notified when the result of State has changed.
	Changes *poll.Broadcast
	// Watch is transport.Dialer.Watch.
	Watch func(ctx context.Context, address, nodeID string) (wasOpen bool, err error)
	// OnChange is called when a host is lost or has returned.
	OnChange func()
	// Disconnect ends the local server's connections with a lost node, which listens on the given addresses. It is
	// called again every few seconds while the node is lost. It must spare the sessions that began after lostAt,
	// because their client is evidently alive.
	Disconnect func(ctx context.Context, node []netip.AddrPort, lostAt time.Time) error
	Log        *slog.Logger

	lost sync.Map // maps the fsm.NodeID of each watched node to whether its host is lost
}

// IsLost reports whether the host of a node is unreachable from here.
func (w *Watcher) IsLost(id fsm.NodeID) bool {
	value, isWatched := w.lost.Load(id)
	return isWatched && value.(bool)
}

// Run watches the hosts until ctx ends.
func (w *Watcher) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	return w.Changes.Run(ctx, func() time.Duration {
		for _, n := range w.State().Servers() {
			if _, isWatched := w.lost.LoadOrStore(n.ID, false); !isWatched && n.ID != w.Self {
				wg.Go(func() { w.watch(ctx, n.ID) })
			}
		}
		return poll.UntilNotified
	})
}

// watch checks one node's host until the node is removed or ctx ends.
func (w *Watcher) watch(ctx context.Context, id fsm.NodeID) {
	var addresses []netip.AddrPort
	var resolvedFor [2]string
	var resolvedAt, lostAt time.Time
	var silence time.Duration // for how long the host is already known to be silent
	for ctx.Err() == nil {
		s, wasLost := w.State(), w.IsLost(id)
		n, isMember := s.Nodes[id]
		if !isMember {
			return
		}
		hasMoved := resolvedFor != [2]string{n.Peer, n.Postgres}
		if wasLost || hasMoved || silence == 0 && time.Since(resolvedAt) >= addressLifetime {
			resolvedAt, resolvedFor = time.Now(), [2]string{n.Peer, n.Postgres}
			if found := Resolve(ctx, n.Peer, n.Postgres); len(found) > 0 { // A failure of DNS is not one of the host.
				addresses = found
			}
		}
		isLost := len(addresses) > 0 && w.staysSilent(ctx, addresses, s.Cluster.Settings.ToleratedSilence()-silence)
		silence = 0
		w.lost.Store(id, isLost)
		if isLost != wasLost {
			w.OnChange()
		}
		if isLost {
			if !wasLost {
				lostAt = time.Now()
				w.Log.Warn("a node's host does not answer, so its connections with PostgreSQL end", "node", n.Name)
			}
			if err := w.Disconnect(ctx, addresses, lostAt); err != nil && !wasLost {
				w.Log.Warn("could not end all connections with a lost node", "node", n.Name, "error", err)
			}
			continue
		}
		silence = w.awaitReasonToCheck(ctx, s, n)
	}
}

// awaitReasonToCheck waits until a host that has answered must be checked again. It returns for how long the host is
// known to have been silent by then. Without a lasting connection, the checks are periodic.
func (w *Watcher) awaitReasonToCheck(ctx context.Context, s *fsm.State, n fsm.Node) (silence time.Duration) {
	interval, began := checkInterval, time.Now()
	if n.Group != s.Nodes[w.Self].Group {
		interval = max(interval, time.Duration(len(s.Nodes))*intervalPerNode)
	}
	// A large cluster would need too many connections, and TCP cannot measure a shorter silence.
	mayWatch := interval == checkInterval && s.Cluster.Settings.ToleratedSilence() >= transport.WatchInterval
	if mayWatch && s.Cluster.ActiveProtocol >= watchProtocol {
		if wasOpen, err := w.Watch(ctx, n.Peer, string(n.ID)); wasOpen && isUnreachable(err) {
			return transport.WatchInterval
		}
	}
	if time.Since(began) < interval {
		poll.Sleep(ctx, min(poll.UntilMultiple(interval), interval-time.Since(began)))
	}
	return 0
}

// staysSilent reports whether none of a host's addresses answers within the tolerated time. It tries them in turn, so
// PostgreSQL sees no attempt while the peer port answers. It counts attempts instead of reading a clock, because this
// host may itself be paused.
func (w *Watcher) staysSilent(ctx context.Context, addresses []netip.AddrPort, tolerated time.Duration) bool {
	ctx, endAttempts := context.WithCancel(ctx)
	defer endAttempts()
	for i := range int(max(tolerated, 0)/attemptInterval) + extraAttempts {
		go func() {
			conn, err := w.Dial(ctx, addresses[i%len(addresses)].String())
			// Unlike an orderly close, a reset does not wake the other agent. PostgreSQL would log it.
			if tcp, ok := conn.(*net.TCPConn); ok && i == 0 {
				_ = tcp.SetLinger(0)
			}
			if err == nil {
				_ = conn.Close()
			}
			if !isUnreachable(err) {
				endAttempts()
			}
		}()
		if !poll.Sleep(ctx, attemptInterval) {
			return false
		}
	}
	return true
}

// Resolve returns the IP addresses and ports for addresses of the form host:port. It omits names that do not resolve.
func Resolve(ctx context.Context, addresses ...string) (found []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	for _, address := range addresses {
		host, digits, _ := net.SplitHostPort(address)
		port, _ := strconv.Atoi(digits)
		ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		for _, ip := range ips {
			found = append(found, netip.AddrPortFrom(ip.Unmap().WithZone(""), uint16(port)))
		}
	}
	return found
}
