package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"

	"matriarch/consensus/lease"
	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/transport"
)

// Config configures a Node. Seeds, Contacts, Log, Timing and the functions are optional.
type Config struct {
	ID        fsm.NodeID
	Name      string                // for display
	Advertise string                // host:port at which the other nodes reach Mux
	Dir       string                // holds the Raft log and snapshots; created if missing
	Seeds     map[fsm.NodeID]string // peer addresses known from the join, by node
	Contacts  []string              // addresses to try while some node cannot be found

	// WatermarkFile is the file that records the last applied log index. The index reveals when Dir has been replaced
	// by an older copy, so the file must be outside Dir. If the path is empty, only a missing log is detected.
	WatermarkFile string
	// SiteFailover is the site failover with which this node has founded its incarnation, if any.
	SiteFailover fsm.SiteFailover

	Mux    *transport.Mux // supplies the Raft and gossip listeners
	Dialer *transport.Dialer
	RPC    *transport.RPCServer // Open registers handlers on it; the caller runs it
	Client *transport.Client
	Clock  lease.Clock // the clock for all lease deadlines
	Log    *slog.Logger
	// RecordJob receives the result of each run of a background job, such as a snapshot.
	RecordJob func(fsm.Job, error)
	Timing    Timing

	// Apply applies one log entry to a state, and defaults to fsm.Apply. Simulated nodes in one process may share its
	// results, which are deterministic.
	Apply func(*fsm.State, uint64, []byte) (*fsm.State, fsm.Result)
	// Volatile keeps log entries in memory only. It is for simulated nodes that never vote and never start again.
	Volatile bool
	// OnChange is called after every applied entry, by one goroutine. It must not block.
	OnChange func(prev, next *fsm.State)
	// OnConfirm is called with each answer to a keepalive that shows this node to be current. It must not block.
	OnConfirm func(lease.KeepaliveAnswer)
	// OnTick is called on the leader with the commit latency of each log entry. It must not block.
	OnTick func(time.Duration)
	// CountDiskWrites returns the number of writes that the disk of Dir has completed. It must not block.
	CountDiskWrites func() uint64
	// OnWrite is called before each write to the store. Tests block in it to simulate a slow or hung disk.
	OnWrite func()
	// Lead runs while this node leads, and must return when ctx ends.
	Lead func(ctx context.Context, l Leadership)
}

// Timing holds Raft's timeouts and snapshot settings, which tests may change. A zero field means the default that its
// comment gives.
type Timing struct {
	Heartbeat, Election, Lease time.Duration // Raft's timeouts, 500 ms each; Lease is the leader lease
	Commit                     time.Duration // 1 s: the commit index is resent after once to twice this time
	Transport                  time.Duration // 2 s: for one message between peers
	LogWrite                   time.Duration // 3 s: a leader whose log write stalls for longer stops sending
	SnapshotEvery              time.Duration // 2 min: between checks of SnapshotThreshold
	SnapshotThreshold          uint64        // 1024 new entries cause a snapshot
	TrailingLogs               uint64        // 2048 entries are kept after a snapshot
}

func (t Timing) withDefaults() Timing {
	t.Heartbeat = cmp.Or(t.Heartbeat, 500*time.Millisecond)
	t.Election = cmp.Or(t.Election, 500*time.Millisecond)
	t.Lease = cmp.Or(t.Lease, t.Heartbeat)
	t.Commit = cmp.Or(t.Commit, time.Second)
	t.Transport = cmp.Or(t.Transport, 2*time.Second)
	t.LogWrite = cmp.Or(t.LogWrite, 3*time.Second)
	t.SnapshotEvery = cmp.Or(t.SnapshotEvery, 2*time.Minute)
	t.SnapshotThreshold = cmp.Or(t.SnapshotThreshold, 1024)
	t.TrailingLogs = cmp.Or(t.TrailingLogs, 2048)
	return t
}

// ErrBootstrapped means that the directory already contains a cluster's state.
var ErrBootstrapped = errors.New("cannot bootstrap: this node already belongs to a cluster")

// Node is one Raft peer. Call Open, then Bootstrap for a new cluster, then Run once, and finally Close.
type Node struct {
	cfg     Config
	store   *store
	applies writeTimer // times the calls of Config.OnChange
	snaps   raft.SnapshotStore
	machine *fsm.Machine
	book    *addressBook
	net     *network
	raft    atomic.Pointer[raft.Raft] // set while Run runs
	term    atomic.Pointer[term]      // set while this node leads and is ready

	atOpen    replayedLog // the result of replaying the whole local log in Open
	logCheck  logCheck
	watermark *watermark
	refilled  poll.Broadcast // fires when an incomplete log has become complete

	diskCheckDue poll.Signal
	confirmedAt  atomic.Pointer[time.Time] // see Status.ConfirmedAt
	lastEntry    atomic.Pointer[entryID]   // see findLastEntry

	cancel       context.CancelFunc // ends Run
	failure      atomic.Pointer[error]
	applied      poll.Broadcast
	elected      poll.Broadcast             // fires when a leader becomes known
	formerLeader atomic.Pointer[fsm.NodeID] // the leader that this node followed last
	lastTransfer time.Time                  // when this node last transferred leadership; owned by manageMembership
	transferMu   sync.RWMutex               // write-locked by automatic transfers, read-locked by Leadership.Pin

	lastLeaderTerm atomic.Uint64             // the last term in which this node knew a leader, or its first term
	hasKnownLeader atomic.Bool               // This node has followed a leader, or has led, since it started.
	leaderLostAt   atomic.Pointer[time.Time] // nil while this node follows or leads
	outageEndedAt  atomic.Pointer[time.Time] // when this node saw its first leader, or the first after a lease TTL
}

// Open opens the Raft log and snapshots in cfg.Dir and returns a Node that is not running yet. Its errors name the
// directory and the remedy.
func Open(cfg Config) (*Node, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Apply == nil {
		cfg.Apply = fsm.Apply
	}
	cfg.Timing = cfg.Timing.withDefaults()
	st, err := openStore(cfg.Dir)
	if err != nil {
		return nil, err
	}
	st.writes.countDiskWrites = cfg.CountDiskWrites
	st.onWrite = cfg.OnWrite
	n := &Node{cfg: cfg, store: st, cancel: func() {}, diskCheckDue: poll.NewSignal()}
	n.machine = fsm.NewMachine(cfg.Apply, n.publish, n.fatal)
	n.book = newAddressBook(cfg, n.State)
	n.snaps, err = openSnapshots(cfg.Dir, newLibraryLogger(cfg.Log, "raft", n.machine.State))
	if err != nil {
		return nil, errors.Join(storeError(cfg.Dir, err), st.Close())
	}
	n.watermark, err = loadWatermark(cfg.WatermarkFile, cfg.Dialer.Identity.Incarnation())
	if err == nil {
		n.atOpen, err = replay(st, n.snaps, n.watermark.index)
	}
	if err == nil {
		err = n.checkLog(n.atOpen.last)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not read Raft log in %s: %w", cfg.Dir, err), st.Close())
	}
	n.book.addSeeds(n.atOpen.newest)
	n.register()
	return n, nil
}

// Bootstrap makes this node the only voter of a new cluster whose first command is c. Call it before Run. It writes the
// log atomically, and returns ErrBootstrapped if a log or a snapshot exists.
func (n *Node) Bootstrap(c fsm.Bootstrap) error {
	last, err := n.store.LastIndex()
	if err != nil {
		return fmt.Errorf("could not bootstrap Raft: %w", err)
	}
	snaps, err := n.snaps.List()
	if err != nil {
		return fmt.Errorf("could not bootstrap Raft: %w", err)
	}
	if last > 0 || len(snaps) > 0 {
		return ErrBootstrapped
	}
	data, err := fsm.Encode(c, "", time.Now())
	if err != nil {
		return fmt.Errorf("could not bootstrap Raft: %w", err)
	}
	if err := n.store.SetUint64(keyCurrentTerm, 1); err != nil {
		return storeError(n.cfg.Dir, err)
	}
	first := newEntry(data, 1)
	first.Index = 2
	first.Term = 1
	first.Type = raft.LogCommand
	err = n.store.StoreLogs([]*raft.Log{
		{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(soleVoter(n.cfg.ID))},
		&first,
	})
	if err != nil {
		return storeError(n.cfg.Dir, err)
	}
	n.watermark.index = 0
	n.logCheck.required.Store(&entryID{})
	n.logCheck.loss.Store(LogLoss(""))
	return nil
}

func soleVoter(id fsm.NodeID) raft.Configuration {
	server := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: raft.ServerAddress(id)}
	return raft.Configuration{Servers: []raft.Server{server}}
}

// Run runs Raft and gossip until ctx ends. Before it returns, it transfers leadership if this node leads, and waits for
// all of its goroutines. It returns an error if the node cannot continue.
func (n *Node) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	n.cancel = cancel
	// Connections outlive ctx, because the transfer of leadership needs them.
	base, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	peers := newStreams(base, n.cfg.Mux.Listener(transport.KindRaft), transport.KindRaft, n.cfg.ID, n.book)
	rf, err := n.start(peers)
	if err != nil {
		return errors.Join(err, peers.Close())
	}
	n.lastLeaderTerm.Store(rf.CurrentTerm())
	n.raft.Store(rf)
	g, err := n.startGossip(base)
	if err != nil {
		cancel()
	}
	var diskChecks sync.WaitGroup // A check that hangs must not keep Raft running.
	defer diskChecks.Wait()
	diskChecks.Go(func() { n.checkDisk(ctx) })
	var both errgroup.Group
	both.Go(func() error {
		n.leadWhenElected(ctx, rf)
		n.transferBeforeStop(rf)
		return nil
	})
	both.Go(func() error { return g.run(ctx) })
	both.Go(func() error { n.maintainElectionTimeouts(ctx, rf); return nil })
	both.Go(func() error { n.maintainLog(ctx); return nil })
	err = errors.Join(err, both.Wait())
	n.raft.Store(nil)
	done := rf.Shutdown()
	stop()
	err = errors.Join(err, n.net.Close(), done.Error())
	n.net.CloseStreams()
	if f := n.failure.Load(); f != nil {
		return *f
	}
	return err
}

// start starts Raft. It recovers from the panic with which the library reports a failed write.
func (n *Node) start(peers *streams) (rf *raft.Raft, err error) {
	t := n.cfg.Timing
	log := newLibraryLogger(n.cfg.Log, "raft", n.machine.State)
	n.net = &network{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Logger: log, Stream: peers, MaxPool: pooledConnections, MaxRPCsInFlight: 1, Timeout: t.Transport,
			MsgpackUseNewTimeFormat: true,
		}),
		isStalled: n.isLogStalled, contacts: newContacts(),
		ctx: peers.ctx, idleInterval: idleBeats * t.Heartbeat,
		messages: messageTracker{
			interval: heartbeatInterval(t.Lease), leadsIn: n.leadsIn, skipPause: n.skipHeartbeatPause,
		},
	}
	n.net.admitted = make(chan raft.RPC)
	go n.logCheck.filterMessages(peers.ctx, n.net.NetworkTransport.Consumer(), n.net.admitted)
	n.net.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) { n.handleHeartbeat(peers.ctx, rpc) })
	peers.extraTimeout = func(to raft.ServerID) time.Duration {
		if n.net.hasVote(to) || !n.State().IsLarge() {
			return n.electionTimeout() - t.Election
		}
		// No commit waits for a non-voter, and each timeout costs a busy leader a new TLS handshake.
		return 4 * t.Transport
	}
	var logs raft.LogStore
	if n.cfg.Volatile {
		logs = raft.NewInmemStore()
	} else {
		logs, err = raft.NewLogCache(1024, n.store)
		if err != nil {
			return nil, fmt.Errorf("could not start Raft: %w", err)
		}
	}
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.cfg.ID)
	c.HeartbeatTimeout, c.ElectionTimeout = t.Heartbeat, t.Election
	c.LeaderLeaseTimeout, c.CommitTimeout = t.Lease, t.Commit
	if n.logCheck.currentLoss() != "" {
		c.HeartbeatTimeout, c.ElectionTimeout = noElectionTimeout, noElectionTimeout
	}
	c.SnapshotInterval = t.SnapshotEvery
	c.SnapshotThreshold = t.SnapshotThreshold
	c.TrailingLogs = t.TrailingLogs
	c.ShutdownOnRemove = false
	c.NoLegacyTelemetry = true
	c.Logger = log
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("could not start Raft in %s: %v", n.cfg.Dir, p)
		}
		if err != nil {
			err = errors.Join(err, n.net.Close())
		}
	}()
	snaps := watchedSnapshots{n.snaps, n.recordJob}
	rf, err = raft.NewRaft(c, termGuard{n.machine}, logs, n.store, snaps, n.net)
	if err != nil {
		return nil, fmt.Errorf("could not start Raft in %s: %w", n.cfg.Dir, err)
	}
	rf.RegisterObserver(raft.NewObserver(nil, false, n.observeLeader))
	if _, leader := rf.LeaderWithID(); leader != "" { // A heartbeat can arrive before the observer is registered.
		n.observeLeader(&raft.Observation{Data: raft.LeaderObservation{LeaderID: leader}})
	}
	fatal := n.fatal
	n.store.fatal.Store(&fatal)
	return rf, nil
}

// Close closes the stores. Call it after Run has returned.
func (n *Node) Close() error {
	if err := n.store.Close(); err != nil {
		return fmt.Errorf("could not close Raft store: %w", err)
	}
	return nil
}

// State returns the newest state that this node has applied, which may be older than the leader's. It never blocks.
// After a restart, the state is empty until Raft has applied a snapshot or an entry. It then continues where it was
// before the restart, so that no caller acts on a half-replayed log.
func (n *Node) State() *fsm.State {
	if s := n.machine.State(); s.Index == 0 {
		return s
	}
	return n.CommittedState()
}

// NewestState returns the applied state or the state that Open replayed from the local log, whichever is newer. It is
// useful after a restart, when the applied state is empty or old until a leader is known. The result may reflect
// entries that are never committed.
func (n *Node) NewestState() *fsm.State { return selectNewer(n.State(), n.atOpen.newest) }

// CommittedState is like State, but is not empty after a restart. Access checks use it, because an empty state lists no
// removed node.
func (n *Node) CommittedState() *fsm.State { return selectNewer(n.machine.State(), n.atOpen.committed) }

func selectNewer(applied, replayed *fsm.State) *fsm.State {
	if applied.Index >= replayed.Index {
		return applied
	}
	return replayed
}

func (n *Node) publish(prev, next *fsm.State) {
	if n.cfg.OnChange != nil {
		end := n.applies.begin()
		n.cfg.OnChange(prev, next)
		end()
	}
	n.applied.Notify()
}

// fatal stops the node and makes Run return err. Only the first call has an effect.
func (n *Node) fatal(err error) {
	if !n.failure.CompareAndSwap(nil, &err) {
		return
	}
	n.cfg.Log.Error("this node must stop because of a fatal Raft error", "error", err)
	n.cancel()
}

func (n *Node) recordJob(job fsm.Job, err error) {
	if n.cfg.RecordJob != nil {
		n.cfg.RecordJob(job, err)
	}
}
