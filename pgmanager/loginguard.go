package pgmanager

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

const (
	// slowLogin is the time after which a login is examined, and the time between two examinations.
	slowLogin = 500 * time.Millisecond
	// stuckWrite is for how long a session that blocks logins may wait for its client to read.
	stuckWrite = 2 * time.Second
	// blockerLifetime is for how long a finding counts. It exceeds the time between two client probes.
	blockerLifetime = 8 * time.Second
	// terminationLifetime is for how long the termination of a session is reported.
	terminationLifetime = time.Minute
)

// LoginGuard finds the sessions whose locks block logins. Any role can block all logins, including those of standbys
// and of Matriarch: it can queue for an exclusive lock on a catalog, because PostgreSQL checks the permission only
// afterwards, and it can fill the lock table with advisory locks. The guard terminates such sessions, except a
// superuser's. A session that holds an exclusive lock normally had the permission, and is only reported. But PostgreSQL
// also holds the lock while it sends its refusal, so a holder whose client does not read is disconnected. A client
// chooses parts of its process title, so no title protects it.
type LoginGuard struct {
	host     *host.Host
	sessions *host.Sessions

	inspecting sync.Mutex
	// These maps say when each session that may be terminated was first seen. They are guarded by inspecting.
	queuers, lockHogs, stuckWriters map[int]time.Time

	superusers       atomic.Pointer[[]uint32] // The catalog of roles may be locked when these OIDs are needed.
	ownLoginWaitedAt atomic.Pointer[time.Time]
	finding          atomic.Pointer[loginFinding]
	isMakingRoom     atomic.Bool
}

type loginFinding struct {
	condition fsm.Condition
	expiresAt time.Time
}

// Condition returns the condition that names the session which blocks logins or recently did, or the zero Condition.
func (g *LoginGuard) Condition() fsm.Condition {
	if f := g.finding.Load(); f != nil && time.Now().Before(f.expiresAt) {
		return f.condition
	}
	return fsm.Condition{}
}

// readSuperusers notes which roles are superusers. After an error, the previous list stays in effect.
func (g *LoginGuard) readSuperusers(ctx context.Context, c *pgx.Conn) {
	var roles []uint32
	if c.QueryRow(ctx, "SELECT array_agg(oid) FROM pg_authid WHERE rolsuper").Scan(&roles) == nil {
		g.superusers.Store(&roles)
	}
}

// isOrdinaryRole reports whether an OID belongs to a role that is not known as a superuser. Prepared transactions and
// the startup process have the OID 0.
func (g *LoginGuard) isOrdinaryRole(role uint32) bool {
	const bootstrapSuperuser = 10
	known := g.superusers.Load()
	return role != 0 && role != bootstrapSuperuser && (known == nil || !slices.Contains(*known, role))
}

// isOwnLoginWaiting reports whether a login of Matriarch waits for a lock.
func (g *LoginGuard) isOwnLoginWaiting() bool {
	at := g.ownLoginWaitedAt.Load()
	return at != nil && time.Since(*at) < 4*slowLogin
}

// watch looks for blocking sessions for as long as a probe is slow. The probe must call stop when it ends.
func (g *LoginGuard) watch(ctx context.Context) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	go func() {
		for poll.Sleep(ctx, slowLogin) {
			if slices.ContainsFunc(g.listSessions(), session.isBlockedOwnLogin) {
				g.ownLoginWaitedAt.Store(new(time.Now()))
			}
			g.inspect(ctx, g.handleCatalogLocks)
		}
	}()
	return stop
}

// isBlockedOwnLogin reports whether a process is a local login to Matriarch's database that waits for a lock. Process
// titles show that even if no session is open, or if the lock also blocks the query for locks.
func (s session) isBlockedOwnLogin() bool {
	_, activity, _ := strings.Cut(s.title, " "+host.MaintenanceDB+" [local] ")
	return slices.Contains([]string{"initializing waiting", "authentication waiting", "startup waiting"}, activity)
}

// inspect calls examine with the monitoring session, which needs no login. It does nothing if that session is not open,
// or if another inspection is running.
func (g *LoginGuard) inspect(ctx context.Context, examine func(context.Context, *pgx.Conn) error) {
	if !g.inspecting.TryLock() {
		return
	}
	defer g.inspecting.Unlock()
	monitoring := &g.sessions.Monitoring
	if !monitoring.Lock(ctx) {
		return
	}
	defer monitoring.Unlock()
	if monitoring.Conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout) // A cancellation may end the session.
	defer cancel()
	if err := examine(ctx, monitoring.Conn); err != nil {
		g.host.Log.Debug("could not look for sessions that block logins", "error", err)
	}
}

// catalogLocksSQL lists the exclusive locks that can block a login: those on system catalogs, whose OIDs are below
// 16384, and those on databases. It also lists the waits of logins and of Matriarch's sessions for these objects. It
// uses no view or table, and so needs a catalog only if PostgreSQL has to plan it again.
const catalogLocksSQL = `WITH sessions AS MATERIALIZED (
		SELECT pid, datid, usesysid, state, application_name, wait_event FROM pg_stat_get_activity(NULL))
	SELECT coalesce(l.pid, 0), coalesce(usesysid, 0), NOT granted, mode IN ('AccessShareLock', 'RowExclusiveLock'),
		coalesce(objid, database), coalesce(relation, 0),
		coalesce(objid, database) IN (0, (SELECT datid FROM sessions WHERE pid = pg_backend_pid())),
		granted AND wait_event IS NOT DISTINCT FROM 'ClientWrite'
	FROM pg_lock_status() l LEFT JOIN sessions s ON s.pid = l.pid
	WHERE (locktype = 'relation' AND relation < 16384 OR locktype = 'object' AND classid = 1262)
		AND (mode = 'AccessExclusiveLock' OR locktype = 'object' AND mode = 'ShareLock'
			OR NOT granted AND mode = CASE locktype WHEN 'object' THEN 'RowExclusiveLock' ELSE 'AccessShareLock' END
				AND (coalesce(state, 'starting') = 'starting' OR starts_with(application_name, 'matriarch')))`

// catalogLock is a row of catalogLocksSQL.
type catalogLock struct {
	PID                int // 0 for a prepared transaction
	Role               uint32
	IsQueued           bool
	IsBlockedReader    bool   // The row is a wait of a login or of Matriarch, and not an exclusive lock.
	Database, Relation uint32 // Database is 0 for a shared catalog, and Relation is 0 for a lock on a database.
	AffectsMatriarch   bool   // The object is shared, or belongs to Matriarch's database.
	IsWritingToClient  bool   // The session holds the lock, and waits for its client to read.
}

func listCatalogLocks(ctx context.Context, c *pgx.Conn) ([]catalogLock, error) {
	rows, _ := c.Query(ctx, catalogLocksSQL)
	return pgx.CollectRows(rows, pgx.RowToStructByPos[catalogLock])
}

// selectBlockers returns the exclusive locks, granted or queued, behind which a reader waits.
func selectBlockers(locks []catalogLock) []catalogLock {
	return slices.DeleteFunc(slices.Clone(locks), func(l catalogLock) bool {
		return l.IsBlockedReader || !slices.ContainsFunc(locks, func(reader catalogLock) bool {
			return reader.IsBlockedReader && reader.Database == l.Database && reader.Relation == l.Relation
		})
	})
}

func (g *LoginGuard) handleCatalogLocks(ctx context.Context, c *pgx.Conn) error {
	locks, err := listCatalogLocks(ctx, c)
	var queued, writing []int
	for _, l := range selectBlockers(locks) {
		if l.AffectsMatriarch {
			g.ownLoginWaitedAt.Store(new(time.Now()))
		}
		if l.IsWritingToClient {
			writing = append(writing, l.PID)
		}
		if l.AffectsMatriarch && l.IsQueued && g.isOrdinaryRole(l.Role) {
			queued = append(queued, l.PID)
		} else if !host.TitleHasKind(host.ReadProcessTitle(l.PID), "startup") { // The primary names a replayed lock.
			g.report(l.PID, describeSession(l.PID), false)
		}
	}
	g.endIfPersistent(&g.queuers, queued, slowLogin/2, g.host.Postmaster.TerminateSession)
	g.endIfPersistent(&g.stuckWriters, writing, stuckWrite, g.host.Postmaster.DisconnectSession)
	return err
}

// largestLockerSQL finds a role that alone holds as many locks as the lock table has for all connections, and returns
// its session with the most locks. It also says whether nearly all locks are that role's advisory locks. Otherwise
// another role may have taken the rest of the table, or the session needs its locks, as a dump of many tables does.
const largestLockerSQL = `SELECT coalesce(pid, 0), coalesce(usesysid, 0), advisory_of_role >= 0.95 * of_all
	FROM (SELECT pid, usesysid, count(*) AS of_session, sum(count(*)) OVER role AS of_role,
			sum(count(*) FILTER (WHERE locktype = 'advisory')) OVER role AS advisory_of_role,
			sum(count(*)) OVER () AS of_all
		FROM pg_lock_status() LEFT JOIN pg_stat_get_activity(NULL) USING (pid)
		WHERE NOT fastpath AND mode <> 'SIReadLock' GROUP BY pid, usesysid WINDOW role AS (PARTITION BY usesysid)) locks
	WHERE of_role >= current_setting('max_locks_per_transaction')::int8 * current_setting('max_connections')::int8
	ORDER BY of_role DESC, of_session DESC LIMIT 1`

func (g *LoginGuard) handleFullLockTable(ctx context.Context, c *pgx.Conn) error {
	var pid int
	var role uint32
	var isSoleCause bool
	err := c.QueryRow(ctx, largestLockerSQL).Scan(&pid, &role, &isSoleCause)
	switch {
	case err != nil:
	case isSoleCause && g.isOrdinaryRole(role):
		g.endIfPersistent(&g.lockHogs, []int{pid}, slowLogin/2, g.host.Postmaster.TerminateSession)
	default:
		g.report(pid, describeSession(pid), false)
	}
	return err
}

// endIfPersistent calls end for those of the sessions that have been seen to block logins for the given time.
func (g *LoginGuard) endIfPersistent(suspects *map[int]time.Time, pids []int, after time.Duration, end func(int) bool) {
	before, now := *suspects, map[int]time.Time{}
	*suspects = now
	for _, pid := range pids {
		blockedFor, title := time.Since(before[pid]), describeSession(pid)
		switch {
		case title == "": // The process is exiting.
		case blockedFor > blockerLifetime:
			now[pid] = time.Now()
		case blockedFor < after:
			now[pid] = before[pid]
		case end(pid):
			g.host.Log.Warn("terminated a session whose locks blocked logins", "pid", pid, "session", title)
			g.report(pid, title, true)
		}
	}
}

func (g *LoginGuard) report(pid int, title string, wasTerminated bool) {
	lifetime := blockerLifetime
	if wasTerminated {
		lifetime = terminationLifetime
	}
	g.finding.Store(&loginFinding{fsm.LoginsBlocked.With(pid, title, wasTerminated), time.Now().Add(lifetime)})
}

// describeSession returns a session's role, database, client and kind of statement, from its process title. Looking up
// these names would need the catalogs that may be locked.
func describeSession(pid int) string {
	return strings.TrimPrefix(host.ReadProcessTitle(pid), "postgres: ")
}

// session is a child process of the postmaster.
type session struct {
	pid   int
	title string
}

// listSessions returns the postmaster's children, oldest first.
func (g *LoginGuard) listSessions() (sessions []session) {
	children, _ := host.ListChildren(g.host.Postmaster.LastPID()) // Without /proc, no session can be examined.
	for _, child := range children {
		sessions = append(sessions, session{child.PID, host.ReadProcessTitle(child.PID)})
	}
	return sessions
}

// MakeRoomForStandbys ends unauthenticated connections while they use up the server's walsenders or processes. Call it
// while a standby tries to connect. It works in the background, for up to a second.
func (g *LoginGuard) MakeRoomForStandbys(ctx context.Context, o Observation) {
	if !g.isMakingRoom.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer g.isMakingRoom.Store(false)
		ended := 0
		_ = poll.Within(context.WithoutCancel(ctx), time.Second, func(context.Context) (bool, error) {
			for _, s := range selectExcessLogins(g.listSessions(), o.maxSenders, o.maxConnections) {
				if g.host.Postmaster.TerminateSession(s.pid) {
					ended++
				}
			}
			return ended == 0, nil
		})
		if ended > 0 {
			g.host.Log.Warn("ended unauthenticated connections that kept a standby from connecting", "count", ended)
		}
	}()
}

// selectExcessLogins returns the older half of the unauthenticated walsenders if all walsenders are in use. It adds the
// older half of the connections that have sent nothing, if there are maxConnections of them. The login of a real
// standby is short, and so among the newer ones.
func selectExcessLogins(sessions []session, maxSenders, maxConnections int) (excess []session) {
	var senders int
	var unauthenticated, silent []session
	for _, s := range sessions {
		switch {
		case !strings.HasPrefix(s.title, "postgres: "): // The process still has the postmaster's command line.
			silent = append(silent, s)
		case host.TitleHasKind(s.title, "walsender"):
			senders++
			if strings.HasSuffix(s.title, " authentication") {
				unauthenticated = append(unauthenticated, s)
			}
		}
	}
	if senders >= maxSenders {
		excess = unauthenticated[:len(unauthenticated)/2]
	}
	if len(silent) >= maxConnections {
		excess = append(excess, silent[:len(silent)/2]...)
	}
	return excess
}
