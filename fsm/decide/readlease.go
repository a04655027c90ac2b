package decide

import (
	"time"

	"matriarch/fsm"
)

// An early failover does not wait for the primary's lease. A primary therefore answers queries only under a second,
// short lease: the read lease. The Raft leader or the synchronous standbys grant it, and the next primary is elected
// only after it has ended. design/leases.md#the-read-lease has the proof.

const (
	// MinReadLeaseTTL is the TTL of a read lease with the lowest tolerated_silence. A primary that is also the Raft
	// leader grants itself no more, because the next leader must wait that long after its own election.
	MinReadLeaseTTL = 500*time.Millisecond + silenceMargin
	// MaxReadLeaseTTL is the TTL of a read lease with the highest tolerated_silence.
	MaxReadLeaseTTL = 10*time.Second + silenceMargin
	// ReadLeaseMargin is how long before the end of its read lease a primary is suspended. It covers clock drift,
	// scheduling and the signals.
	ReadLeaseMargin = 250 * time.Millisecond

	// readLeaseProtocol is the first protocol version whose nodes all grant read leases.
	readLeaseProtocol = 4
)

// ReadLeaseTTL returns how long a read lease lasts. That is also how long a primary must be silent before it is
// replaced, so waiting for the read lease delays no such failover.
func ReadLeaseTTL(s fsm.Settings) time.Duration { return s.ToleratedSilence() + silenceMargin }

// ReadLeaseRenewalThreshold returns the remaining time at which a primary asks its standbys to renew its read lease.
// The Raft leader has then left a keepalive unanswered, or the primary is the leader and grants itself less.
func ReadLeaseRenewalThreshold(s fsm.Settings) time.Duration { return ReadLeaseTTL(s) * 3 / 5 }

// ReadLeaseRequest is a primary's request that a standby renew its read lease.
type ReadLeaseRequest struct {
	Epoch fsm.Epoch     `json:"epoch"`
	TTL   time.Duration `json:"ttl"` // TTL counts from the request's arrival.
}

// ReadLeaseView holds the inputs from which a node decides whether its primary may answer queries.
type ReadLeaseView struct {
	State    *fsm.State
	Group    fsm.Group
	Sentinel Sentinel
	// LeaderLease is the group's lease in the Raft leader's last answer. It is newer than State if a disk hangs.
	LeaderLease  fsm.Lease
	StoppedEpoch fsm.Epoch     // StoppedEpoch is the last epoch with the action Stop.
	Left         time.Duration // Left is the remaining time of the read lease for Sentinel.Epoch.
	IsSuspended  bool
	// StandbysStoppedFor is the time since too many standbys for a renewal refused a connection. A renewal resets it.
	StandbysStoppedFor time.Duration
}

// ReadLeaseAction says what a node does about its read lease. The zero value lets PostgreSQL run.
type ReadLeaseAction struct {
	AskStandbys bool
	Suspend     bool
	Stop        bool // Stop implies Suspend. The server never continues in this epoch.
	ShutDown    bool // ShutDown implies Suspend. The server continues only to shut down cleanly.
}

// stoppedStandbyGrace is how long a suspended primary waits for standbys that have stopped. A node that has crashed is
// restarted sooner.
const stoppedStandbyGrace = 5 * time.Second

// ReadLeaseRules decide whether a primary may answer queries. The first matching rule applies, and the last rule always
// matches.
var ReadLeaseRules = []Rule[ReadLeaseView, ReadLeaseAction]{
	{
		ID: "Q10", Name: "not a primary under a lease",
		Why: "a standby needs no read lease, and in maintenance mode no other primary is elected",
		When: func(v ReadLeaseView) bool {
			return !v.Sentinel.Primary || v.Sentinel.Epoch.IsZero() || v.Sentinel.InMaintenance
		},
	},
	{
		ID: "Q20", Name: "the primary is being replaced",
		Why: "the election need not wait for the read lease once the primary has stopped answering",
		When: func(v ReadLeaseView) bool {
			return v.isReplacedBy(v.LeaderLease) || v.isReplacedBy(v.Group.Lease) || v.StoppedEpoch == v.Sentinel.Epoch
		},
		Action: ReadLeaseAction{Suspend: true, Stop: true},
	},
	{
		ID: "Q30", Name: "the read lease was renewed recently",
		When: func(v ReadLeaseView) bool { return v.Left > ReadLeaseRenewalThreshold(v.State.Cluster.Settings) },
	},
	{
		ID: "Q40", Name: "the agent is reading the cluster state",
		Why:  "the synchronous standbys are not known yet, so the server stays as it was found",
		When: func(v ReadLeaseView) bool { return v.Group.Epoch != v.Sentinel.Epoch },
		Then: func(v ReadLeaseView) (ReadLeaseAction, fsm.Reason) {
			return ReadLeaseAction{Suspend: v.IsSuspended && v.Left <= 0}, fsm.Reason{}
		},
	},
	{
		ID: "Q50", Name: "no early failover is possible",
		Why: "without a synchronous standby, or with early_failover off, the next primary waits for the lease itself",
		When: func(v ReadLeaseView) bool {
			return v.Group.EarlyFailoverOff || v.Group.Sync.Target().K == 0 ||
				v.State.Cluster.ActiveProtocol < readLeaseProtocol
		},
	},
	{
		ID: "Q60", Name: "ask the standbys to renew the read lease",
		Why:    "the Raft leader does not answer, but no election can succeed without these standbys",
		When:   func(v ReadLeaseView) bool { return v.Left > 0 },
		Action: ReadLeaseAction{AskStandbys: true},
	},
	{
		ID: "Q80", Name: "the rest of the cluster has stopped",
		Why: "fencing would empty the unlogged tables, and Citus on another node cannot shut down while it waits " +
			"for a suspended server",
		When:   func(v ReadLeaseView) bool { return v.StandbysStoppedFor >= stoppedStandbyGrace },
		Action: ReadLeaseAction{Suspend: true, ShutDown: true},
	},
	{
		ID: "Q90", Name: "suspend the primary",
		Why:    "another member may be elected, and this server's answers would then be stale",
		When:   always[ReadLeaseView],
		Action: ReadLeaseAction{AskStandbys: true, Suspend: true},
	},
}

// isReplacedBy reports whether a lease shows that the running primary has a successor, or is about to get one.
func (v ReadLeaseView) isReplacedBy(l fsm.Lease) bool {
	return v.Sentinel.Epoch.Less(l.Epoch) || v.Sentinel.Epoch == l.Epoch && l.Early
}

// ReadLease decides whether a node's primary may answer queries.
func ReadLease(v ReadLeaseView) Decision[ReadLeaseAction] { return evaluate(ReadLeaseRules, v) }

// suspendedRule keeps the agent from treating a suspended primary as one that hangs.
var suspendedRule = NodeRule{
	ID: "R121", Name: "primary is suspended",
	Why:    "its read lease has ended; it continues with its sessions as soon as that lease is renewed",
	When:   func(f Facts) bool { return f.Primary && f.IsSuspended && !f.Removed },
	Reason: becausef("PostgreSQL is suspended, because %s", SuspensionCause),
	Class:  ClassSuspended,
}

// SuspensionCause says, for display, why a primary is suspended.
const SuspensionCause = "neither the Raft leader nor its standbys have confirmed that it is still the primary"

// awaitReadLeaseRule delays the grant of an early failover.
var awaitReadLeaseRule = ClusterRule{
	ID: "C395", Name: "waiting for the former primary to stop answering queries",
	Why:  "its clients must not miss a commit of the next primary",
	When: func(f GroupFacts) bool { return f.Group.HasHolder() && f.ReadLeaseLeft > 0 && !f.HolderAgentDied },
	Then: func(f GroupFacts) (ClusterAction, fsm.Reason) {
		return RecruitAll{}, becausef("%s may answer queries for another %s", f.holderName(),
			formatRounded(f.ReadLeaseLeft))
	},
	Class: ClassElectionDelayed,
}
