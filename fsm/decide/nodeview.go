package decide

import (
	"slices"
	"time"

	"matriarch/fsm"
)

// View holds everything a node's decision may depend on. It is built once per tick and never changed.
type View struct {
	Self       fsm.NodeID
	State      *fsm.State
	Removed    bool          // the leader says that this node was taken out for good
	Superseded bool          // a newer incarnation has replaced this node's cluster
	Instance   string        // of our sentinel, drawn at its start
	LeaseLeft  time.Duration // how long the answered keepalive of Sentinel.Epoch or, on a standby, of our lease in State is still valid
	Fresh      bool          // State is as new as a keepalive that was answered to this very process, for Sentinel.Epoch or our lease
	Leased     bool          // that rests on keepalives answered to this very process alone, and State is as new as their answers
	PledgeLeft time.Duration // how long this node's pledge not to become primary is still in force; 0: it is not
	Sentinel   Sentinel
	PG         Postgres
	Local      Local
	Conf       Conf          // what PostgreSQL is set to, effective values
	Equipped   fsm.Epoch     // the epoch under which roles and databases were last seen to be in place
	Job        string        // action under way, empty when none
	Backoff    time.Duration // left until a failed action may be tried again
	Failed     string        // what failed last, for the reason
	Links      uint64        // what Conf.Links should be by now
	Revision   uint64        // and Conf.Revision
	Tried      bool          // PostgreSQL still runs with a setting whose trial has ended

	Shutdown Shutdown // how this postmaster found the data directory, until it answers or follows

	Silent      []fsm.NodeID  // members that the leader does not hear
	RelayFailed bool          // the standby that replicatefrom names sent no WAL lately
	Standstill  time.Duration // how long replay has stood still while the archive has more
}

// Shutdown is the last record of a primary that stopped cleanly; zero after any other end.
type Shutdown struct {
	Timeline fsm.Timeline
	LSN      fsm.LSN // where the record begins
}

// Sentinel is what the parent of PostgreSQL says.
type Sentinel struct {
	Connected  bool
	Silent     time.Duration // since its last answer
	Postmaster int           // pid, 0 when no process of PostgreSQL is left
	Remains    bool          // the postmaster is gone, and others of its processes are not
	Primary    bool          // writable, however it was promoted
	Epoch      fsm.Epoch     // of the promotion
	Adopted    bool          // it did not start this postmaster
	Exit       string        // how the last postmaster ended
	Words      string        // what its log last said of why, for people; empty: nothing
	Watchdog   fsm.Condition // zero if the watchdog is off
	Unfit      string        // why it would refuse a promotion
	Free       bool          // it leaves the server alone, whatever it does: people work on it
}

// Postgres is what PostgreSQL says.
type Postgres struct {
	Reachable  bool
	Why        string // when it is not
	Refuses    bool   // it runs, and lets the agent in by no way
	InRecovery bool
	Timeline   fsm.Timeline
	LSN        fsm.LSN // end of what is replayed; with Settled, of all there is
	Settled    bool    // a standby that has replayed everything it has and receives nothing
	Waits      string  // what keeps a standby's replay from going on just now, in words; empty: nothing
	Streaming  bool    // its walreceiver streams
	WALRemoved bool    // the upstream no longer has what it needs
	Refusal    string  // why the upstream sends it nothing; empty: nothing is known
	Archive    bool    // an archive may have that
	Lacks      bool    // it does not
	Starved    bool    // replay has stopped: a limit is lower than where the log was written
	CopySlots  bool    // logical slots of the primary can be copied while this standby is stopped
	SlotsWrong bool    // the members' slots here are not those wanted: a primary has them all, a standby those that cascade from it
	Senders    []Sender

	// SyncOverridden is true if a primary's effective synchronous_standby_names matches no pair in force, or if it did
	// so earlier and the Raft log does not record that yet.
	SyncOverridden bool

	Delayed     bool         // recovery_min_apply_delay is set
	End         fsm.LSN      // of the WAL of a delayed standby without an upstream, replayed or not; otherwise 0
	EndTimeline fsm.Timeline // that End is on
}

// Sender is one standby as the primary sees it, matched by its name of this epoch.
type Sender struct {
	Node      fsm.NodeID
	Streaming bool
	Lag       int64         // bytes between the primary's end of log and what it has flushed
	Missing   time.Duration // since it was last seen streaming
}

// Local is the node's own durable record, kept outside the data directory.
type Local struct {
	HasData      bool
	Promise      fsm.Epoch                  // nothing below it is followed any more
	Lineage      map[fsm.Timeline]fsm.Epoch // see LineageOf
	Unfinished   string                     // a clone or rewind that did not end, and left nothing to start
	RewindFailed bool                       // Unfinished describes a rewind.
	Reclone      bool                       // a clone was interrupted before it touched the data directory, which can be started
	SystemID     string
	Pledge       time.Duration // the longest pledge not to become primary that may still be in force, from its start on; 0: none
	Unmanaged    bool          // a postmaster runs here that no sentinel of ours started or watches
	Frozen       bool          // that postmaster is stopped by a signal
	Writable     bool          // that postmaster runs without standby.signal
	Free         uint64        // the entry that began the maintenance in which the server here is left alone; 0: it is managed
	Older        bool          // the data directory is an older copy than this node had: it may lack commits that the node confirmed

	// StoppedAsPrimary is set if the server has followed no other server since its clean shutdown as a primary.
	StoppedAsPrimary bool
}

// LineageOf is the epoch that made a timeline held here. Before a promotion, key 0 gets its epoch: a timeline that is not
// listed was made by a promotion whose end this node did not live to write down.
func (l Local) LineageOf(tl fsm.Timeline) fsm.Epoch {
	if e, ok := l.Lineage[tl]; ok {
		return e
	}
	return l.Lineage[0]
}

// Phase says what PostgreSQL is open for. Readers may come in each.
type Phase string

// The phases of the generated pg_hba.conf.
const (
	Closed  Phase = "closed"  // nothing else
	Members Phase = "members" // the cluster's nodes
	Open    Phase = "open"    // and writes
)

// Conf is the part of PostgreSQL's configuration that changes with roles.
type Conf struct {
	Phase    Phase
	Sync     fsm.Pair
	Order    []fsm.NodeID // of Sync.S: the first k connected confirm; nil: any k
	Epoch    fsm.Epoch    // names in Sync, or the upstream, are of this epoch
	Upstream fsm.NodeID   // empty: it follows no server
	Access   string       // the nodes that Members lets in, as fsm.State.Addresses names them
	Links    uint64       // when it changes, sessions give up their connections to other groups, as Links says
	Spaces   int          // how many databases need worker processes
	Logical  bool         // the group has logical slots that standbys keep, too
	Security string       // how links prove themselves, as Security says
	Revision uint64       // of the parameters that operators have set
	Alone    bool         // commits wait for no standby if a person promotes this one
	Archive  string       // the cluster's backup tool, which takes the log; empty: it has none
	Fetch    bool         // a standby gets log from there that its upstream has no more

	ClosedByDefault bool // as the cluster's setting

	Via       fsm.NodeID // the standby through which the WAL of Upstream arrives; empty: it arrives directly
	NoStream  bool       // it arrives through the archive only
	Histories bool       // with NoStream: a walreceiver fetches timeline history files; without a slot it gets no WAL
}

// Equal compares two configurations.
func (c Conf) Equal(o Conf) bool {
	return c.Phase == o.Phase && c.Sync.Equal(o.Sync) && slices.Equal(c.Order, o.Order) && c.Epoch == o.Epoch && c.Upstream == o.Upstream && c.Access == o.Access &&
		c.Links == o.Links && c.Spaces == o.Spaces && c.Logical == o.Logical && c.Security == o.Security && c.Revision == o.Revision && c.Alone == o.Alone && c.ClosedByDefault == o.ClosedByDefault && c.Archive == o.Archive && c.Fetch == o.Fetch &&
		c.Via == o.Via && c.NoStream == o.NoStream && c.Histories == o.Histories
}

// Detached is the configuration of a standby that stops following. All else stays: every other change makes the sessions of Citus connect anew.
func (c Conf) Detached() Conf {
	c.Upstream, c.Epoch, c.Sync, c.Order, c.Fetch = "", fsm.Epoch{}, fsm.Pair{}, nil, false
	c.Via, c.NoStream, c.Histories = "", false, false
	return c
}
