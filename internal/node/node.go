package node

import (
	"errors"
	"net"
	"time"

	"matriarch/citus"
	"matriarch/internal/agent"
	"matriarch/internal/agent/pgadapter"
	"matriarch/internal/agent/shardguard"
	"matriarch/internal/api/httpport"
	"matriarch/internal/api/metrics"
	"matriarch/internal/backup/backupjob"
	"matriarch/internal/citusops/citusjob"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/leader"
	"matriarch/internal/local/env"
	"matriarch/internal/losthost"
	"matriarch/internal/majorupgrade"
	"matriarch/internal/node/handlers"
	"matriarch/internal/node/membership"
	"matriarch/internal/node/process"
	"matriarch/internal/proxy/routing"
	"matriarch/internal/security/certificates"
	"matriarch/internal/site"
	"matriarch/internal/takeover"
	"matriarch/internal/util/dnscache"
	"matriarch/pgmanager"
	"matriarch/transport"
)

// node holds the components of a running daemon. They are created in the order of their dependencies, and closed in
// reverse order.
type node struct {
	Env         *env.Env
	systemd     process.Notifier
	metrics     *metrics.Metrics
	events      metrics.Events
	startedAt   time.Time // History entries from before this time are not emitted as events.
	leaderGate  takeover.LeaderGate
	member      *membership.Member
	names       *dnscache.Cache
	site        *site.Member
	credentials *certificates.Manager
	http        *httpport.Port
	httpSocket  net.Listener // inherited from before a reload, or nil
	rpc         *transport.RPCServer
	users       *transport.RPCServer // relays the calls of users
	join        *transport.JoinServer

	arbiter *agent.Arbiter // nil on a database node

	// These parts are nil on an arbiter.
	takeover     *takeover.Job
	pg           *pgmanager.Instance
	sentinel     *pgadapter.Sentinel
	postgres     pgadapter.Adapters
	backups      *backupjob.Runner
	upgrade      *majorupgrade.Job
	shards       *shardguard.Guard
	agent        *agent.Agent
	leader       *leader.Leader
	admin        *handlers.DatabaseNode
	hosts        *losthost.Watcher
	logRotator   *logs.Rotator
	disconnector *citusjob.Disconnector
	versions     *citusjob.Monitor
	citus        *citus.Pool    // also nil without Citus
	proxy        *routing.Proxy // also nil without a proxy
}

// ignoreError returns nil if err is the expected error, and otherwise err.
func ignoreError(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}
