package citus

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// Blocker is a transaction that holds a lock for which Matriarch waits.
type Blocker struct {
	Database string        `json:"database"`
	Group    fsm.GroupID   `json:"group"` // on whose primary
	Node     Addr          `json:"node"`
	Pid      int           `json:"pid,omitempty"` // 0: a prepared transaction
	GID      string        `json:"gid,omitempty"` // of a prepared transaction
	User     string        `json:"user"`
	App      string        `json:"app"`
	State    string        `json:"state"`   // as in pg_stat_activity
	Command  string        `json:"command"` // first word of its last statement, no more
	Move     bool          `json:"move"`    // it moves shards
	Age      time.Duration `json:"age"`     // of the transaction

	began   time.Time
	backend string
	ours    bool
	on      *seat
}

func (b Blocker) String() string {
	var s strings.Builder
	fmt.Fprintf(&s, "database %s of group %d at %s: ", b.Database, b.Group, b.Node)
	s.WriteString(b.what())
	return s.String()
}

// what names the transaction without its place.
func (b Blocker) what() string {
	if b.GID != "" {
		return fmt.Sprintf("prepared transaction %s, user %s, %s old", pgconf.QuoteLiteral(b.GID), b.User, b.Age.Round(time.Millisecond))
	}
	var s strings.Builder
	if b.Move {
		s.WriteString("shard move, ")
	}
	fmt.Fprintf(&s, "pid %d, user %s, application %q, %s for %s", b.Pid, b.User, b.App, b.State, b.Age.Round(time.Millisecond))
	if b.Command != "" {
		fmt.Fprintf(&s, " (%s)", b.Command)
	}
	return s.String()
}

// Remedy is the statement that ends it, to be run in its database on its server.
func (b Blocker) Remedy() string {
	switch {
	case b.GID != "":
		return endPrepared(b.GID)
	case b.Move:
		return "SELECT citus_rebalance_stop() on the coordinator ends it"
	}
	return fmt.Sprintf("SELECT pg_terminate_backend(%d) there ends it", b.Pid)
}

// ofCitus is the name of what Citus prepares; the number is the group that began it.
var ofCitus = regexp.MustCompile(`^citus_(\d+)_\d+_\d+_\d+$`)

// endPrepared says how a prepared transaction ends. Only the group that began a distributed one knows whether it was committed.
func endPrepared(gid string) string {
	if m := ofCitus.FindStringSubmatch(gid); m != nil {
		return fmt.Sprintf("group %s began it and Matriarch resolves it there: do not end it by hand", m[1])
	}
	return fmt.Sprintf("ROLLBACK PREPARED %s there ends it, or COMMIT PREPARED %[1]s", pgconf.QuoteLiteral(gid))
}

// A prepared transaction has no process. Its locks share one virtual transaction, which is that of the session that prepared it; only the lock of
// its own number leads to its name.
const heldLocks = `SELECT DISTINCT coalesce(a.datname, p.database, current_database())::text, coalesce(l.pid, 0), coalesce(p.gid, ''),
		coalesce(a.usename, p.owner, '')::text, coalesce(a.application_name, ''), coalesce(a.state, CASE WHEN p.gid IS NULL THEN 'active' ELSE 'prepared' END),
		upper(coalesce(substring(a.query FROM '^\s*(\w+)'), '')),
		coalesce(a.query ~* 'citus_(move|copy)_shard_placement|citus_split_shard|isolate_tenant|rebalance_table_shards|citus_drain_node|citus_schema_move', false),
		coalesce(a.backend_type, ''), coalesce(a.usename IN (current_user, '` + pgconf.ManagerRole + `') AND a.application_name LIKE 'matriarch%', false),
		coalesce(a.xact_start, p.prepared), extract(epoch FROM statement_timestamp() - coalesce(a.xact_start, p.prepared))::float8
	FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
		LEFT JOIN (pg_locks x JOIN pg_prepared_xacts p ON x.locktype = 'transactionid' AND x.pid IS NULL AND x.transactionid = p.transaction)
			ON l.pid IS NULL AND x.virtualtransaction = l.virtualtransaction
	WHERE l.granted AND l.pid IS DISTINCT FROM pg_backend_pid() AND coalesce(a.xact_start, p.prepared) < statement_timestamp() - interval '100 ms' AND `

// holders lists the transactions that hold certain locks for longer than a moment, each once. which is a condition on the locks, l.
func holders(ctx context.Context, q Querier, which string, args ...any) ([]Blocker, error) {
	rows, err := q.Query(ctx, heldLocks+which, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (Blocker, error) {
		var b Blocker
		var age float64
		err := r.Scan(&b.Database, &b.Pid, &b.GID, &b.User, &b.App, &b.State, &b.Command, &b.Move, &b.backend, &b.ours, &b.began, &age)
		b.Age = time.Duration(age * float64(time.Second))
		return b, err
	})
}

// ofWaiter are the locks for which one session waits.
const ofWaiter = `coalesce(l.pid, 0) = ANY (pg_blocking_pids($1::int)) AND EXISTS (SELECT FROM pg_locks w WHERE w.pid = $1::int AND NOT w.granted
	AND w.locktype = l.locktype AND (w.database, w.relation, w.page, w.tuple, w.virtualxid, w.transactionid, w.classid, w.objid, w.objsubid)
		IS NOT DISTINCT FROM (l.database, l.relation, l.page, l.tuple, l.virtualxid, l.transactionid, l.classid, l.objid, l.objsubid))`

// explainAfter is how long a session may take before it is looked what it waits for, and between two looks: less than it waits for a lock.
const explainAfter = 500 * time.Millisecond

// explained runs f, which uses a session. If f fails after it had to wait for other transactions, the error names them and what ends them.
func (p *Pool) explained(ctx context.Context, c *pgx.Conn, f func() error) error {
	seen := make(chan []Blocker, 1)
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		var found []Blocker
		for wait(ctx, explainAfter); len(found) == 0 && ctx.Err() == nil; wait(ctx, explainAfter) { // it may come to that lock only after others
			found = p.waitedFor(ctx, c)
		}
		seen <- found
	}()
	err := f()
	cancel() // a server that does not even answer this has other troubles
	if err == nil {
		return nil
	}
	var list []string
	for _, b := range strangers(<-seen) {
		list = append(list, b.what()+": "+b.Remedy())
	}
	if len(list) == 0 {
		return err
	}
	return fmt.Errorf("waited for %s: %w", strings.Join(list, "; "), err)
}

// waitedFor asks from database postgres: whoever has locked the rows keeps all sessions from the first statement in theirs.
func (p *Pool) waitedFor(ctx context.Context, c *pgx.Conn) []Blocker {
	ctx, cancel := context.WithTimeout(ctx, p.times(connectTimeout))
	defer cancel()
	at := c.Config()
	o, err := p.dialFor(ctx, 0, Addr{Host: at.Host, Port: int(at.Port)}, "postgres", pauseGrace)
	if err != nil {
		return nil
	}
	defer closeConn(o)
	found, err := holders(ctx, o, ofWaiter, int64(c.PgConn().PID()))
	if err != nil {
		return nil
	}
	return found
}

// lockers names the transactions that keep Citus, and Matriarch, from changing the rows of the primaries that answered: Citus' daemon waits for them in
// silence. open gives a session, and what ends its use.
func lockers(ctx context.Context, want Wanted, seen map[fsm.GroupID]Actual, open func(context.Context, place) (Querier, func(), error)) []string {
	const ofRows = `l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND l.locktype = 'relation'
		AND l.relation = 'pg_catalog.pg_dist_node'::regclass AND l.mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')`
	var out []string
	for _, g := range want.groups() {
		if seen[g].Extension == "" {
			continue
		}
		q, end, err := open(ctx, want.places()[g])
		if err != nil {
			continue // the look that comes next says more
		}
		found, _ := holders(ctx, q, ofRows)
		end()
		for _, b := range strangers(found) {
			b.Group, b.Node = g, want.Primaries[g].Addr
			out = append(out, "pg_dist_node is locked in "+b.String()+": "+b.Remedy())
		}
	}
	return out
}

// visit opens a session that is used once.
func (p *Pool) visit(ctx context.Context, at place) (Querier, func(), error) {
	c, err := p.dialFor(ctx, 0, at.addr, at.database, closeTimeout)
	if err != nil {
		return nil, nil, err
	}
	return c, func() { closeConn(c) }, nil
}

// Blocked says that transactions kept a Pause from its locks all the time.
type Blocked struct {
	Waited   time.Duration
	Blockers []Blocker // empty: many short ones in turn
}

func (e *Blocked) Error() string {
	if len(e.Blockers) == 0 {
		return fmt.Sprintf("could not lock the metadata within %s: try again when there is less traffic", e.Waited)
	}
	var list []string
	remedy := "--force does not end prepared transactions"
	for _, b := range e.Blockers {
		list = append(list, b.String()+": "+b.Remedy())
		if b.Pid != 0 {
			remedy = "wait for them, end them, or use --force"
		}
	}
	return fmt.Sprintf("blocking transactions for %s: %s; %s", e.Waited, strings.Join(list, "; "), remedy)
}

// Prepared is a prepared transaction that keeps its locks, and holds up VACUUM, for long: Matriarch has those of Citus ended every minute.
type Prepared struct {
	Group    fsm.GroupID `json:"group"` // on whose primary
	Node     Addr        `json:"node"`
	Database string      `json:"database"`
	GID      string      `json:"gid"`
	User     string      `json:"user"`
	Seconds  int64       `json:"seconds"` // its age
	Listed   bool        `json:"listed"`  // Matriarch keeps the metadata of its database
}

// preparedOn lists what the primaries show that should have been over long ago.
func (p *Pool) preparedOn(want Wanted, seen map[fsm.GroupID]Actual) []Prepared {
	var out []Prepared
	for _, g := range want.groups() {
		for _, x := range seen[g].Prepared {
			if time.Duration(x.Seconds)*time.Second < 2*p.cfg.RecoverEvery {
				continue
			}
			x.Group, x.Node, x.Listed = g, want.Primaries[g].Addr, slices.Contains(want.Listed, x.Database)
			out = append(out, x)
		}
	}
	return out
}

// MergePrepared adds what was seen from another database: every database of a server shows the same.
func MergePrepared(a, b []Prepared) []Prepared {
	for _, x := range b {
		if !slices.ContainsFunc(a, func(y Prepared) bool { return y.Group == x.Group && y.GID == x.GID }) {
			a = append(a, x)
		}
	}
	return a
}

// String says what it is, for how long, and what ends it.
func (x Prepared) String() string {
	what := fmt.Sprintf("prepared transaction %s of user %s in database %s keeps its locks on group %d at %s for %s", pgconf.QuoteLiteral(x.GID), x.User, x.Database,
		x.Group, x.Node, time.Duration(x.Seconds)*time.Second)
	m := ofCitus.FindStringSubmatch(x.GID)
	switch {
	case m == nil:
		return what + ": if its client does not end it, " + endPrepared(x.GID)
	case x.Listed:
		return what + ": it ends by itself when group " + m[1] + ", which began it, and this group both have a primary that answers; do not end it by hand"
	}
	return what + ": Citus began it, and Matriarch does not resolve it because the database is not listed: 'matriarch config set databases=...' with " + x.Database + " added resolves it"
}
