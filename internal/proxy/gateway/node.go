package gateway

import (
	"cmp"
	"context"
	"net"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/util/tlspolicy"
)

const (
	// probeInterval is the time between two probes of a node whose status is late. Each probe is a new connection, so
	// that the end of a network pause shows at once, and not after TCP's backoff.
	probeInterval = 250 * time.Millisecond
	probeTimeout  = 5 * time.Second
	// answerIntervals is the number of probeIntervals within which a node sends its next status.
	answerIntervals = 2
	// lateAnswer is the time without a status after which the probes begin.
	lateAnswer = 3 * probeInterval
	// lossWindow is the time within which two retransmissions show that a link loses packets.
	lossWindow = time.Minute

	// slowAnswer is the time without an answer after which a node gets no new connections.
	slowAnswer = time.Second
	// A host is lost after silentHostMargin more than the tolerated silence, and a proxy after hungProxyMargin more.
	silentHostMargin, hungProxyMargin = time.Second, 6 * time.Second
	// defaultToleratedSilence applies until a node has reported the cluster's setting.
	defaultToleratedSilence = 2 * time.Second
	// failoverGrace lets a node answer one more probe after another node has reported a failover.
	failoverGrace = 2 * probeInterval
	// revocationGrace lets a node that was removed while it ran hand its sessions off.
	revocationGrace = 15 * time.Second
)

// problem says why a node gets no new connections. It is empty if there is none.
type problem string

const (
	hostIsSilent     problem = "its host does not answer"
	proxyIsSilent    problem = "its proxy does not answer"
	portIsClosed     problem = "its port refuses connections"
	hasNoStatus      problem = "its port gives no status, and may not be that of a proxy of Matriarch"
	acceptsNoGateway problem = "it accepts no gateway with --ca, which needs Matriarch 0.4.0 and proxy.mode move"
	hasUnknownCA     problem = "its certificate is not signed by the CA of --ca, has expired, or lacks its name " +
		"(compare --ca with the hint of 'matriarch dsn --gateway')"
	hasRevokedCertificate problem = "its certificate is revoked"
	hasNoServer           problem = "its proxy has no server at the moment"
	isStopping            problem = "it is stopping"
	hasOtherCluster       problem = "it belongs to another cluster than the other nodes"
	hasOldPrimary         problem = "it names a former primary"
	hasMissedFailover     problem = "it has missed a failover"
	isNotResolved         problem = "its name no longer has this address"
	hasLocalShortage      problem = "this host could not open a connection"
)

// node is what the gateway knows about one port at one IP address. The router's lock guards all but the atomic fields.
type node struct {
	host, address string // the name as it was given, and ip:port
	isListed      bool   // The name still has this address.

	status  proxy.PortStatus // of the last probe
	failure problem          // of the last probe
	// These are the last values that the node has reported.
	identity         string // equal for all addresses of a node; empty if it is unknown
	clusterID        string
	epoch            fsm.Epoch
	toleratedSilence time.Duration
	revocations      *tlspolicy.Revocations

	// These durations grow by one probeInterval at a time, and only while another node answers. A stall of the gateway
	// or of its own network therefore counts against no node.
	hostSilence, proxySilence, sinceMissedFailover time.Duration
	sinceRevocation                                time.Duration
	sinceAnswer                                    time.Duration // Unlike the silences, this ignores sessions' bytes.

	answeredIntervals int // the number of intervals that the last status still covers

	answeredAt time.Time
	lossTimes  [2]time.Time // of the last two statuses with HasRetransmitted, the older one first

	isLoggedAsAway bool

	watch        atomic.Pointer[net.TCPConn] // the connection on which the node keeps sending its status
	sessions     atomic.Pointer[sessionSet]
	received     atomic.Uint64 // bytes that the sessions have received from the node
	lastReceived uint64
}

// sessionSet is the sessions of a node that the gateway closes together.
type sessionSet struct {
	ctx    context.Context
	cancel context.CancelFunc
	count  atomic.Int64
}

func newNode(ctx context.Context, host, address string) *node {
	n := &node{host: host, address: address, failure: hostIsSilent, toleratedSilence: defaultToleratedSilence}
	n.closeSessions(ctx)
	return n
}

// String returns the node's name, with its IP address unless that is the name.
func (n *node) String() string {
	if ip, _, _ := net.SplitHostPort(n.address); ip != n.host {
		return n.host + " (" + ip + ")"
	}
	return n.host
}

// closeSessions closes the node's sessions, and returns their number. Later sessions last until ctx ends.
func (n *node) closeSessions(ctx context.Context) int64 {
	next := new(sessionSet)
	next.ctx, next.cancel = context.WithCancel(ctx)
	former := n.sessions.Swap(next)
	if former == nil {
		return 0
	}
	defer former.cancel()
	return former.count.Load()
}

// recordHandshake records that the node's host has accepted a connection.
func (n *node) recordHandshake() {
	n.hostSilence = 0
	if n.failure == hostIsSilent {
		n.failure = proxyIsSilent
	}
}

// recordAnswer records the outcome of a probe that has not timed out.
func (n *node) recordAnswer(status proxy.PortStatus, failure problem) {
	n.status, n.failure = status, failure
	n.clusterID = cmp.Or(status.ClusterID, n.clusterID)
	n.epoch = cmp.Or(status.Epoch, n.epoch)
	n.toleratedSilence = cmp.Or(status.ToleratedSilence, n.toleratedSilence)
	n.hostSilence, n.proxySilence, n.sinceAnswer = 0, 0, 0
	if failure == "" {
		n.answeredIntervals = answerIntervals
		n.sinceRevocation = 0
	}
	n.answeredAt = time.Now()
	if status.HasRetransmitted {
		n.lossTimes = [2]time.Time{n.lossTimes[1], n.answeredAt}
	}
}

func (n *node) losesPackets() bool { return time.Since(n.lossTimes[0]) < lossWindow }

// isAnswering reports whether the node's status is recent.
func (n *node) isAnswering() bool {
	return n.isListed && n.failure == "" && n.sinceAnswer <= slowAnswer
}

// addInterval accounts for a probeInterval in which some node has answered. The argument is a status with the current
// epoch.
func (n *node) addInterval(current proxy.PortStatus) {
	n.sinceAnswer += probeInterval
	n.hostSilence += probeInterval
	n.proxySilence += probeInterval
	if received := n.received.Load(); received != n.lastReceived { // A firewall may drop only new connections.
		n.lastReceived = received
		n.hostSilence, n.proxySilence = 0, 0
	}
	if n.failure == hasRevokedCertificate || n.sinceRevocation > 0 {
		n.sinceRevocation += probeInterval
	}
	n.sinceMissedFailover += probeInterval
	if !current.IsAfterFailover || !n.epoch.Less(current.Epoch) {
		n.sinceMissedFailover = 0
	}
}

// findLoss returns the reason why the node's sessions cannot continue, if there is one.
func (n *node) findLoss() problem {
	switch {
	case n.hostSilence > n.toleratedSilence+silentHostMargin:
		return hostIsSilent
	case n.proxySilence > n.toleratedSilence+hungProxyMargin:
		return proxyIsSilent
	case n.sinceMissedFailover >= failoverGrace:
		return hasMissedFailover
	case n.sinceRevocation > revocationGrace:
		return hasRevokedCertificate
	}
	return ""
}

// findProblem returns the reason why the node gets no new connections, if there is one.
func (n *node) findProblem(current proxy.PortStatus) problem {
	switch {
	case !n.isListed:
		return isNotResolved
	case n.hostSilence > slowAnswer:
		return hostIsSilent
	case n.sinceAnswer > slowAnswer:
		return proxyIsSilent
	case n.failure != "":
		return n.failure
	case n.clusterID != current.ClusterID:
		return hasOtherCluster
	case n.status.IsStopping:
		return isStopping
	case !n.status.CanServe:
		return hasNoServer
	case n.epoch.Less(current.Epoch):
		return hasOldPrimary
	}
	return ""
}
