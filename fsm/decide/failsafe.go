package decide

import (
	"time"

	"matriarch/fsm"
)

// In failsafe mode, a primary whose keepalives get no answer from the Raft leader requests a pledge from every member
// of its group. A pledge is a promise not to become primary for the length of a lease. With all pledges, the primary
// may run that much longer. docs/internals/adr/0027-failsafe.md has the proof.

// FailsafeView holds the inputs from which a primary decides whether to request failsafe pledges. A pledge is a
// member's promise not to become primary, which lets the primary keep running without a Raft majority.
type FailsafeView struct {
	Self      fsm.NodeID
	State     *fsm.State
	Instance  string
	Sentinel  Sentinel
	LeaseLeft time.Duration
	// Confirmed means that this agent process has received an answer to a keepalive in this epoch, and that State is at
	// least as new as that answer. Otherwise the group may have members that State does not list.
	Confirmed bool
}

// FailsafeRules decide whether a primary requests each member's promise not to become primary. The first matching rule
// applies, and the last rule always matches.
var FailsafeRules = []Rule[FailsafeView, bool]{
	fixedRule("F10", "failsafe is off", "",
		func(v FailsafeView) bool { return !v.group().Failsafe }, false),
	fixedRule("F15", "in maintenance mode", "the lease does not expire",
		func(v FailsafeView) bool { return v.group().Maintenance != nil }, false),
	fixedRule("F20", "not a primary that accepts clients", "only a primary with a valid lease can use failsafe mode",
		FailsafeView.isNotOpenPrimary, false),
	fixedRule("F30", "the sentinel is not responding",
		"a primary may outlive its lease only if the sentinel can still stop it",
		func(v FailsafeView) bool {
			return !v.Sentinel.Connected || v.Sentinel.SinceAnswer >= SentinelSilence
		}, false),
	fixedRule("F40", "the lease has not been renewed since the agent started",
		"the local cluster state may be outdated, and may not list every member",
		func(v FailsafeView) bool { return !v.Confirmed }, false),
	fixedRule("F50", "a new member could be elected",
		"until the list of eligible members is recorded, a member that this node does not know could receive the lease",
		func(v FailsafeView) bool { return v.group().Eligible == nil || !v.group().MayHoldLease(v.Self) }, false),
	fixedRule("F60", "the lease is not about to expire", "electing a new Raft leader takes only a second or two",
		func(v FailsafeView) bool { return v.LeaseLeft > pledgeThreshold(v.group().Lease.TTL) }, false),
	fixedRule("F90", "ask every member to promise to remain a standby",
		"a member does not become primary until its promise expires", always[FailsafeView], true),
}

// pledgeThreshold returns the remaining lease time at which a primary that cannot renew its lease turns to failsafe
// mode. The primary then asks all members to promise not to become primary. The threshold leaves them time to answer
// before the sentinel shuts PostgreSQL down, one second before the lease ends.
func pledgeThreshold(ttl time.Duration) time.Duration { return ttl * 6 / 10 }

func (v FailsafeView) group() fsm.Group { return v.State.Groups[v.State.Nodes[v.Self].Group] }

// isNotOpenPrimary returns false only if this node runs a primary that accepts clients and holds a valid lease.
func (v FailsafeView) isNotOpenPrimary() bool {
	g := v.group()
	l := g.Lease
	return l.Holder != v.Self || l.Instance != v.Instance || l.Revoked || !g.IsOpen() || v.Sentinel.Postmaster == 0 ||
		!v.Sentinel.Primary || v.Sentinel.Epoch != l.Epoch || v.LeaseLeft <= 0
}

// ShouldRequestPledges decides whether a primary in failsafe mode requests each member's promise not to become primary.
// The action is true if it does.
func ShouldRequestPledges(v FailsafeView) Decision[bool] { return evaluate(FailsafeRules, v) }

// PledgeView holds the inputs from which a member decides whether to give a failsafe pledge: the promise to its primary
// not to become primary for a limited time.
type PledgeView struct {
	Self  fsm.NodeID
	State *fsm.State
	// SinceLeaderContact is the time since the last contact with a Raft leader. It is negative if no leader is known.
	SinceLeaderContact time.Duration
	Local              Local
	Sentinel           Sentinel // Sentinel must be freshly queried, so that it shows an earlier promotion.
	Promoting          bool     // A promotion is in progress.
	Request            PledgeRequest
}

// PledgeRequest is sent by a primary in failsafe mode that cannot reach the Raft leader. It requests a member's promise
// not to become primary for the given time.
type PledgeRequest struct {
	Group  fsm.GroupID   `json:"group"`
	Holder fsm.NodeID    `json:"holder"` // Holder is the requesting primary.
	Epoch  fsm.Epoch     `json:"epoch"`  // Epoch is the epoch of the primary's lease.
	Length time.Duration `json:"length"` // Length is the duration of the promise, counted from the request's arrival.
}

const (
	// MaxPledge is the longest time for which a member promises not to become primary. Every lease is shorter.
	MaxPledge = 10 * time.Minute
	// recentLeaderContact is how recent a member's contact with a Raft leader must be for the member to refuse a
	// failsafe pledge. An idle leader contacts a non-voter every 1.1 s, plus a round trip. With a short lease, the
	// limit is a quarter of the pledge's length, so that pledges can begin before the lease ends.
	recentLeaderContact = 1500 * time.Millisecond
)

// PledgeRules decide whether a member promises its primary not to become primary. The first matching rule applies, and
// the last rule always matches.
var PledgeRules = []Rule[PledgeView, bool]{
	rule("W10", "the request is not from this node's primary", "",
		func(v PledgeView) bool {
			return !v.State.IsMember(v.Self, v.Request.Group) || v.Request.Holder == v.Self
		},
		func(v PledgeView) (bool, fsm.Reason) { return false, because("pledge_other_group", v.Request.Group) }),
	rule("W20", "invalid duration of the promise", "",
		func(v PledgeView) bool { return v.Request.Length <= 0 || v.Request.Length > MaxPledge },
		func(v PledgeView) (bool, fsm.Reason) { return false, because("pledge_invalid", v.Request.Length) }),
	rule("W30", "a promotion is in progress", "",
		func(v PledgeView) bool { return v.Promoting },
		func(PledgeView) (bool, fsm.Reason) { return false, because("pledge_promoting") }),
	rule("W40", "this node may be a primary", "its PostgreSQL is writable, is being promoted, or is unmanaged",
		func(v PledgeView) bool {
			return v.Sentinel.Primary || !v.Sentinel.Epoch.IsZero() || v.Local.Unmanaged
		},
		func(v PledgeView) (bool, fsm.Reason) { return false, because("pledge_writable", v.Sentinel.Epoch) }),
	rule("W50", "this node has seen a newer epoch",
		"its records on disk show that it has taken part in a later election, or has followed or been a later primary",
		func(v PledgeView) bool { return v.Request.Epoch.Less(v.newestKnownEpoch()) },
		func(v PledgeView) (bool, fsm.Reason) {
			return false, because("pledge_newer_epoch", v.newestKnownEpoch())
		}),
	rule("W60", "the primary's lease has ended", "the Raft majority has ended the lease",
		func(v PledgeView) bool {
			g := v.State.Groups[v.Request.Group]
			return g.Epoch == v.Request.Epoch && (g.Lease.Holder != v.Request.Holder || g.Lease.Revoked)
		},
		func(v PledgeView) (bool, fsm.Reason) { return false, because("pledge_epoch_over", v.Request.Epoch) }),
	rule("W70", "this node has contact with a Raft leader",
		"a Raft majority exists without the primary, and may elect another primary",
		func(v PledgeView) bool {
			return v.SinceLeaderContact >= 0 && v.SinceLeaderContact < min(recentLeaderContact, v.Request.Length/4)
		},
		func(v PledgeView) (bool, fsm.Reason) {
			return false, because("pledge_leader_alive", round(v.SinceLeaderContact))
		}),
	rule("W80", "the sentinel is not responding", "the sentinel could still carry out an earlier request to promote",
		func(v PledgeView) bool { return !v.Sentinel.Connected || v.Sentinel.SinceAnswer > 0 },
		func(PledgeView) (bool, fsm.Reason) { return false, because("pledge_sentinel_silent") }),
	rule("W90", "promise to remain a standby", "", always[PledgeView],
		func(v PledgeView) (bool, fsm.Reason) { return true, because("pledge_given", v.Request.Length) }),
}

// newestKnownEpoch returns the newest epoch of the group that the member knows from its durable records or from the
// replicated state.
func (v PledgeView) newestKnownEpoch() fsm.Epoch {
	return v.Local.newestEpoch(v.Local.Promise, v.State.Groups[v.Request.Group].Epoch)
}

// MayPledge decides whether a member promises its primary not to become primary for the requested time. The action is
// true if it does.
func MayPledge(v PledgeView) Decision[bool] { return evaluate(PledgeRules, v) }
