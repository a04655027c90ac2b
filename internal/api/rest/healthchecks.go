package rest

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/view"
)

// healthCheck reports whether a node passes a check.
type healthCheck func(view.Status, url.Values) bool

// healthChecks maps Patroni's paths to their checks.
var healthChecks = map[string]healthCheck{
	"/":                      checkPrimary,
	"/primary":               checkPrimary,
	"/read-write":            checkPrimary,
	"/master":                checkPrimary,
	"/leader":                withoutQuery(holdsLease),
	"/standby-leader":        withoutQuery(isStandbyLeader),
	"/standby_leader":        withoutQuery(isStandbyLeader),
	"/replica":               checkStandby,
	"/read-only":             orPrimary(checkStandby),
	"/quorum":                checkStandbyWith(view.RoleQuorumStandby),
	"/read-only-quorum":      orPrimary(checkStandbyWith(view.RoleQuorumStandby)),
	"/synchronous":           checkStandbyWith(view.RoleSyncStandby),
	"/sync":                  checkStandbyWith(view.RoleSyncStandby),
	"/read-only-synchronous": orPrimary(checkStandbyWith(view.RoleSyncStandby)),
	"/read-only-sync":        orPrimary(checkStandbyWith(view.RoleSyncStandby)),
	"/asynchronous":          checkStandbyWith(view.RoleStandby),
	"/async":                 checkStandbyWith(view.RoleStandby),
	"/health":                withoutQuery(isRunning),
	"/liveness":              withoutQuery(isAlive),
	"/readiness":             orPrimary(checkStandbyReady),
}

// pathsWithoutTags lists the health checks in which Patroni ignores the query parameters tag_KEY.
var pathsWithoutTags = strings.Fields("/ /primary /read-write /master /leader /liveness /readiness")

// matchesTags reports whether the node has every tag that the query of a health check asks for.
func matchesTags(st view.Status, check *url.URL) bool {
	n, _ := st.OwnNode()
	tags, q := view.TagMap(n.Tags), check.Query()
	for key := range q {
		name, isTag := strings.CutPrefix(key, "tag_")
		if isTag && q.Get(key) != "" && fmt.Sprint(tags[name]) != q.Get(key) {
			return slices.Contains(pathsWithoutTags, check.Path)
		}
	}
	return true
}

var checkPrimary = withoutQuery(isWritable)

func withoutQuery(passes func(view.Status) bool) healthCheck {
	return func(st view.Status, _ url.Values) bool { return passes(st) }
}

// orPrimary returns a health check that passes on an open primary, even a read-only one, and on any other node that
// passes the given check.
func orPrimary(check healthCheck) healthCheck {
	return func(st view.Status, q url.Values) bool { return isOpenPrimary(st) || check(st, q) }
}

// checkStandbyWith returns a health check that passes on a running standby that matches the query and has the given
// role.
func checkStandbyWith(role string) healthCheck {
	return func(st view.Status, q url.Values) bool { return checkStandby(st, q) && hasRole(st, role) }
}

// hasRole reports whether view.StandbyRole returns the given role for this node.
func hasRole(st view.Status, role string) bool {
	n, isMember := st.OwnNode()
	return isMember && view.StandbyRole(st.State, n) == role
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

// checkStandby is the health check that passes on a running standby whose state and replication lag match the URL's
// query parameters.
func checkStandby(st view.Status, q url.Values) bool {
	n, ok := st.OwnNode()
	switch wantedState := q.Get("replication_state"); {
	case !ok, !isRunning(st), !st.Self.Postgres.InRecovery, st.State.EffectiveTags(n).NoLoadBalance,
		st.Self.Report.HasForeignData(),
		!ownGroup(st).IsCurrentTimeline(st.Self.Report.Timeline), // A restore has discarded the standby's timeline.
		st.State.HasCitusMismatch(n.Group, st.Self.Report),
		wantedState != "" && wantedState != replicationState(st.Self),
		st.Self.Report.Delay != "" && q.Get("lag") == "": // A delayed standby serves only clients that accept a lag.
		return false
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
// parameter "lag" overrides maxBytes, unless it is invalid, which Patroni ignores too. A negative limit accepts any
// lag.
func checkLag(st view.Status, q url.Values, maxBytes int64, position fsm.LSN) bool {
	if limit, err := fsm.ParseBytes(q.Get("lag")); err == nil {
		maxBytes = limit
	}
	primary := st.State.Nodes[ownGroup(st).Lease.Holder].Report.Replay
	return maxBytes < 0 || primary != 0 && int64(primary)-int64(position) <= maxBytes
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
func checkStandbyReady(st view.Status, q url.Values) bool {
	if n, ok := st.OwnNode(); ok && st.State.IsPassive(n) { // A standby site lags by design.
		return isRunning(st) && st.Self.Report.IsFollowing()
	}
	if _, ok := st.OwnNode(); !ok || !isRunning(st) || !st.Self.Postgres.Streaming {
		return false
	}
	position := st.Self.Report.Replay
	if q.Get("mode") == "write" {
		position = max(st.Self.Report.Receive, position)
	}
	return checkLag(st, q, st.State.Cluster.Settings.MaximumLag, position)
}

// KnowsRole reports whether a starting agent has found its open primary or its running standby. Until then, all health
// checks of a role fail.
func KnowsRole(st view.Status) bool {
	n, isMember := st.OwnNode()
	return isMember && (n.IsArbiter() || isOpenPrimary(st) || isRunning(st) && st.Self.Postgres.InRecovery)
}
