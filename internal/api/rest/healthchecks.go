package rest

import (
	"fmt"
	"net/url"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// healthCheck reports whether a node passes a check. An error means that the query is invalid.
type healthCheck func(view.Status, url.Values) (bool, error)

// healthChecks maps Patroni's paths to their checks.
var healthChecks = map[string]healthCheck{
	"/":                 checkPrimary,
	"/primary":          checkPrimary,
	"/read-write":       checkPrimary,
	"/master":           checkPrimary,
	"/leader":           withoutQuery(holdsLease),
	"/standby-leader":   withoutQuery(isStandbyLeader),
	"/standby_leader":   withoutQuery(isStandbyLeader),
	"/replica":          checkStandby,
	"/read-only":        orPrimary(checkStandby),
	"/quorum":           checkStandbyAnd(isInQuorum),
	"/read-only-quorum": orPrimary(checkStandbyAnd(isInQuorum)),
	"/synchronous":      checkStandbyAnd(hasEveryCommit),
	"/sync":             checkStandbyAnd(hasEveryCommit),
	"/read-only-sync":   orPrimary(checkStandbyAnd(hasEveryCommit)),
	"/asynchronous":     checkStandbyAnd(isAsynchronous),
	"/async":            checkStandbyAnd(isAsynchronous),
	"/health":           withoutQuery(isRunning),
	"/liveness":         withoutQuery(isAlive),
	"/readiness":        orPrimary(checkStandbyReady),
}

var checkPrimary = withoutQuery(isWritable)

func withoutQuery(passes func(view.Status) bool) healthCheck {
	return func(st view.Status, _ url.Values) (bool, error) { return passes(st), nil }
}

// orPrimary returns a health check that passes on an open primary, even a read-only one, and on any other node that
// passes the given check.
func orPrimary(check healthCheck) healthCheck {
	return func(st view.Status, q url.Values) (bool, error) {
		if isOpenPrimary(st) {
			return true, nil
		}
		return check(st, q)
	}
}

// checkStandbyAnd returns a health check that passes on a running standby that matches the query and for which the
// given function returns true.
func checkStandbyAnd(passes func(view.Status) bool) healthCheck {
	return func(st view.Status, q url.Values) (bool, error) {
		ok, err := checkStandby(st, q)
		return ok && passes(st), err
	}
}

// ownGroup returns the node's group, or the zero Group if the node is an arbiter or has no state yet.
func ownGroup(st view.Status) fsm.Group {
	if n, ok := st.OwnNode(); ok {
		return st.State.Groups[n.Group]
	}
	return fsm.Group{}
}

func isWritable(st view.Status) bool {
	ok, _ := st.Writable()
	return ok
}

func isOpenPrimary(st view.Status) bool {
	ok, _ := st.IsOpenPrimary()
	return ok
}

// holdsLease reports whether this node holds its group's lease, whatever the state of PostgreSQL. The lease corresponds
// to Patroni's leader lock.
func holdsLease(st view.Status) bool {
	return st.Self != nil && ownGroup(st).Lease.Holder == st.Node && st.Self.LeaseLeft > 0
}

// isStandbyLeader is always false, because a standby site has no leader of its own.
func isStandbyLeader(view.Status) bool { return false }

func isRunning(st view.Status) bool { return st.Self != nil && st.Self.Postgres.Reachable }

// checkStandby is the health check that passes on a running standby whose tags and replication lag match the URL's
// query parameters.
func checkStandby(st view.Status, q url.Values) (bool, error) {
	n, ok := st.OwnNode()
	switch wantedState := q.Get("replication_state"); {
	case !ok, !isRunning(st), !st.Self.Postgres.InRecovery, st.State.EffectiveTags(n).NoLoadBalance,
		st.Self.Report.HasForeignData(),
		!ownGroup(st).IsCurrentTimeline(st.Self.Report.Timeline), // A restore has discarded the standby's timeline.
		st.State.HasCitusMismatch(n.Group, st.Self.Report),
		wantedState != "" && wantedState != replicationState(st.Self),
		st.Self.Report.Delay != "" && q.Get("lag") == "": // A delayed standby serves only clients that accept a lag.
		return false, nil
	}
	tags := view.TagMap(n.Tags)
	for key := range q {
		name, isTag := strings.CutPrefix(key, "tag_")
		if isTag && !strings.EqualFold(fmt.Sprint(tags[name]), q.Get(key)) {
			return false, nil
		}
	}
	return checkLag(st, q, -1, st.Self.Report.Replay)
}

// replicationState returns Patroni's name for a standby's source of WAL, or "" if the standby receives none.
func replicationState(self *view.Self) string {
	switch {
	case self.Postgres.Streaming:
		return "streaming"
	case self.Report.State == fsm.StateArchiveRecovery:
		return "in archive recovery"
	}
	return ""
}

// checkLag reports whether a WAL position is at most maxBytes behind the primary's last reported position. The query
// parameter "lag" overrides maxBytes. A negative limit accepts any lag.
func checkLag(st view.Status, q url.Values, maxBytes int64, position fsm.LSN) (ok bool, err error) {
	if limit := q.Get("lag"); limit != "" {
		if maxBytes, err = fsm.ParseBytes(limit); err != nil {
			return false, fmt.Errorf("lag: %w", err)
		}
	}
	primary := st.State.Nodes[ownGroup(st).Lease.Holder].Report.Replay
	return maxBytes < 0 || primary != 0 && int64(primary)-int64(position) <= maxBytes, nil
}

func isInQuorum(st view.Status) bool { return ownGroup(st).Sync.Target().Has(st.Node) }

func isAsynchronous(st view.Status) bool { return !isInQuorum(st) }

// hasEveryCommit reports whether this node is a synchronous standby whose acknowledgement every commit needs. It is
// false if a quorum of other standbys would be enough, or while the set of synchronous standbys is changing.
func hasEveryCommit(st view.Status) bool {
	sync := ownGroup(st).Sync
	target := sync.Target()
	return !sync.IsJoint() && !sync.Unknown && target.Has(st.Node) && target.K == len(target.S)
}

// isAlive reports whether the agent's loop has run recently.
func isAlive(st view.Status) bool {
	if _, hasState := st.OwnNode(); st.Self == nil || !hasState {
		return st.Self != nil
	}
	ttl := st.State.Cluster.Settings.TTL
	if !st.Self.Writable {
		ttl *= 2
	}
	return ownGroup(st).IsPaused() || st.Self.Age <= ttl
}

// checkStandbyReady is the health check that passes on a streaming standby with a small enough replication lag. The
// limit is the query parameter "lag" or, without it, the setting maximum_lag. The query parameter "mode" selects
// whether the lag is measured at the replayed position ("apply", the default) or at the received position ("write").
func checkStandbyReady(st view.Status, q url.Values) (bool, error) {
	if n, ok := st.OwnNode(); ok && st.State.IsPassive(n) { // A standby site lags by design.
		return isRunning(st) && st.Self.Report.IsFollowing(), nil
	}
	if _, ok := st.OwnNode(); !ok || !isRunning(st) || !st.Self.Postgres.Streaming {
		return false, nil
	}
	position := st.Self.Report.Replay
	switch mode := q.Get("mode"); mode {
	case "", "apply":
	case "write":
		position = max(st.Self.Report.Receive, position)
	default:
		return false, fmt.Errorf("mode: %q must be apply or write", mode)
	}
	return checkLag(st, q, st.State.Cluster.Settings.MaximumLag, position)
}
