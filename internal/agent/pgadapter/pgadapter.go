package pgadapter

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent/forecast"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/dnscache"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/hostcheck"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
)

// pollInterval is the time between two observations while a method waits for the server.
const pollInterval = 10 * time.Millisecond

// Config holds the dependencies of the types that implement the agent's interfaces.
type Config struct {
	// Names has the members' last known addresses. It may be nil.
	Names *dnscache.Cache

	Self     fsm.NodeID
	Instance *pgmanager.Instance
	Sentinel *Sentinel
	Archive  Archive
	Log      *slog.Logger
	Jobs     *jobwatch.Tracker
	// State returns this node's copy of the replicated state.
	State func() *fsm.State
	// Submit proposes a command through the Raft leader.
	Submit func(context.Context, fsm.Command) (fsm.Result, error)
	// LinkSecurity returns how connections to other servers authenticate now.
	LinkSecurity func() fsm.LinkSecurity
	// OpenBackup looks a backup up in the repository, and returns how to unpack it.
	OpenBackup func(context.Context, fsm.Backup) (rebuild.RestoreSpec, error)
}

// Archive reports on the WAL archive.
type Archive interface {
	// Report returns how much of a primary's WAL is archived, and a condition if archiving fails.
	Report() (at fsm.Archived, failing fsm.Condition)
	// CanFetchWAL reports whether standbys can fetch WAL from the archive.
	CanFetchWAL() bool
	// IsMissingWAL reports whether this standby has tried and failed to fetch the WAL at the given position from the
	// archive.
	IsMissingWAL(at fsm.LSN) bool
	// IsExhausted reports whether the archive does not have the WAL that this standby has requested last.
	IsExhausted() bool
}

// Adapters holds the implementations of the agent's interfaces for one server.
type Adapters struct {
	Observer     *Observer
	Configurator *Configurator
	Rebuilder    *Rebuilder
	Replayer     *Replayer
	Promoter     *Promoter
	Slots        *SlotManager
	Access       *AccessKeeper
	Forecast     *forecast.Sampler

	Subscriptions *SubscriptionKeeper
	Host          *HostKeeper
	Indexes       *IndexRebuilder
}

// New returns the implementations of the agent's interfaces for one PostgreSQL server.
func New(cfg Config) Adapters {
	s := server{cfg.Instance, cfg.Sentinel, cfg.LinkSecurity, cfg.Log}
	slots := &SlotManager{server: s, creating: map[string]bool{}, createErrors: map[string]error{}}
	conf := &Configurator{server: s, slots: slots, names: cfg.Names}
	slots.conf = conf
	access := &AccessKeeper{server: s, conf: conf, superuser: s.pg.Host.Superuser, jobs: cfg.Jobs}
	sampler := &forecast.Sampler{PG: s.pg, Jobs: cfg.Jobs}
	subscriptions := &SubscriptionKeeper{
		self: cfg.Self, log: cfg.Log, jobs: cfg.Jobs, repair: s.pg.Server.MakeSubscriptionsSynchronous,
		submit: cfg.Submit, positions: make(chan fsm.LSN, 1),
	}
	hostKeeper := &HostKeeper{
		self: cfg.Self, jobs: cfg.Jobs, state: cfg.State, submit: cfg.Submit, isCandidate: poll.NewSignal(),
		reader: &hostcheck.Reader{Sessions: s.pg.Sessions}, checker: &hostcheck.Checker{Sessions: s.pg.Sessions},
	}
	indexes := &IndexRebuilder{
		jobs: cfg.Jobs, rebuild: s.pg.Unlogged.RebuildGiSTIndexes, epochs: make(chan fsm.Epoch, 1),
	}
	return Adapters{
		Configurator: conf, Slots: slots, Access: access, Promoter: &Promoter{s, slots},
		Replayer: &Replayer{s, hostKeeper}, Host: hostKeeper,
		Observer: &Observer{
			server: s, archive: cfg.Archive, conf: conf, slots: slots, access: access,
			stall: stallDetector{server: s}, forecast: sampler, subscriptions: subscriptions, host: hostKeeper,
			trimmer: walTrimmer{server: s, jobs: cfg.Jobs}, indexes: indexes,
		},
		Forecast: sampler, Subscriptions: subscriptions, Indexes: indexes,
		Rebuilder: &Rebuilder{
			server: s, conf: conf, self: cfg.Self, state: cfg.State, openBackup: cfg.OpenBackup, archive: cfg.Archive,
		},
	}
}

// server bundles the handles to the local PostgreSQL and its sentinel, which the types of this package share.
type server struct {
	pg           *pgmanager.Instance
	sentinel     *Sentinel
	linkSecurity func() fsm.LinkSecurity
	log          *slog.Logger
}

// observeReachable observes the server, and returns an error if it does not answer.
func (s server) observeReachable(ctx context.Context) (pgmanager.Observation, error) {
	o := s.pg.Monitor.Observe(ctx)
	if !o.Reachable {
		return o, fmt.Errorf("PostgreSQL is not responding: %s", o.Reason)
	}
	return o, nil
}

// upstreamFor returns the connection parameters for another member's PostgreSQL server.
func (s server) upstreamFor(n fsm.Node) (host.Upstream, error) {
	name, port, err := splitAddress(n.Postgres)
	return host.Upstream{Host: name, Port: port, Security: pgformat.Security(s.linkSecurity())}, err
}

func splitAddress(address string) (host string, port int, err error) {
	host, portText, err := net.SplitHostPort(address)
	if err == nil {
		port, err = strconv.Atoi(portText)
	}
	if err != nil {
		return "", 0, fmt.Errorf("invalid PostgreSQL address %q: %w", address, err)
	}
	return host, port, nil
}
