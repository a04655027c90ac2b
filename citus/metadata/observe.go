package metadata

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager/pgconf"
)

// Querier is a session or a transaction.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

const observeServer = `SELECT pg_is_in_recovery(),
	CASE WHEN pg_is_in_recovery() THEN 0 ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::bigint END,
	coalesce((SELECT extversion FROM pg_extension WHERE extname = 'citus'), ''),
	to_regclass('matriarch.conductor') IS NOT NULL AND to_regclass('matriarch.sequence_blocks') IS NOT NULL,
	coalesce((SELECT json_agg(x) FROM (SELECT gid, database, owner AS user, extract(epoch FROM clock_timestamp() - prepared)::bigint AS seconds
		FROM pg_prepared_xacts ORDER BY prepared LIMIT 20) x), '[]')`

const observeNodes = `SELECT nodeid, groupid, nodename, nodeport, noderack, noderole::text, nodecluster::text, isactive, hasmetadata,
	coalesce(metadatasynced, false), shouldhaveshards, coalesce((to_jsonb(n) ->> 'nodeisclone')::bool, false) FROM pg_dist_node n ORDER BY nodeid`

// Observe reads what a server shows in one Citus database. It changes nothing.
func Observe(ctx context.Context, q Querier) (plan.Actual, error) {
	return observe(ctx, q, &nodeCache{})
}

// nodeCache is a server's copy of pg_dist_node as it was last read. Every server has all rows: with many groups most of a round would be reading what is
// known.
type nodeCache struct {
	digest string
	rows   []plan.Row
}

func observe(ctx context.Context, q Querier, before *nodeCache) (plan.Actual, error) {
	var a plan.Actual
	var tl int64
	if err := q.QueryRow(ctx, observeServer).Scan(&a.InRecovery, &tl, &a.Extension, &a.Ready, &a.Prepared); err != nil {
		return plan.Actual{}, fmt.Errorf("observe server: %w", err)
	}
	a.Timeline = fsm.Timeline(tl)
	if a.Extension == "" {
		a.Ready = false
		return a, nil
	}
	const local = `SELECT (SELECT groupid FROM pg_dist_local_group), coalesce((SELECT encode(sha256(convert_to(authinfo, 'UTF8')), 'hex')
		FROM pg_dist_authinfo WHERE rolename = current_user AND nodeid = 0), ''),
		(SELECT encode(sha256(convert_to(coalesce(string_agg(n::text, ' ' ORDER BY nodeid), ''), 'UTF8')), 'hex')
			FROM pg_dist_node n),
		(SELECT last_value + is_called::int FROM pg_dist_groupid_seq)`
	var digest string
	if err := q.QueryRow(ctx, local).Scan(&a.LocalGroup, &a.AuthinfoHash, &digest, &a.NextGroup); err != nil {
		return plan.Actual{}, fmt.Errorf("observe local group: %w", err)
	}
	if digest != before.digest {
		var err error
		if before.rows, err = readNodes(ctx, q); err != nil {
			return plan.Actual{}, err
		}
		before.digest = digest // of before they were read: what changed since is read again
	}
	a.Rows = slices.Clone(before.rows)
	const pool = `SELECT coalesce(json_object_agg(nodeid, poolinfo), '{}') FROM pg_dist_poolinfo`
	if err := q.QueryRow(ctx, pool).Scan(&a.Pool); err != nil {
		return plan.Actual{}, fmt.Errorf("observe pg_dist_poolinfo: %w", err)
	}
	return a, nil
}

func readNodes(ctx context.Context, q Querier) ([]plan.Row, error) {
	rows, err := q.Query(ctx, observeNodes)
	if err != nil {
		return nil, fmt.Errorf("observe pg_dist_node: %w", err)
	}
	out, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (plan.Row, error) {
		var n plan.Row
		err := r.Scan(&n.NodeID, &n.Group, &n.Addr.Host, &n.Addr.Port, &n.Rack, &n.Role, &n.Cluster, &n.Active, &n.HasMetadata,
			&n.Synced, &n.TakesShards, &n.Clone)
		return n, err
	})
	if err != nil {
		return nil, fmt.Errorf("observe pg_dist_node: %w", err)
	}
	return out, nil
}

// WasDatabaseCreated reports whether a database was there once. It is asked in database postgres.
func WasDatabaseCreated(ctx context.Context, q Querier, database string) (made bool, err error) {
	err = q.QueryRow(ctx, pgconf.DatabaseMade, database).Scan(&made)
	if pgsql.State(err) == pgconf.UndefinedTable {
		return false, nil
	}
	return made, err
}

// ObserveAll asks all primaries at once. A group that does not answer is missing in the result and named in the errors.
func (p *Dialer) ObserveAll(ctx context.Context, want plan.Wanted, ask func(context.Context, fsm.GroupID, plan.Endpoint) (plan.Actual, error),
) (map[fsm.GroupID]plan.Actual, map[fsm.GroupID]error) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	seen, failed := map[fsm.GroupID]plan.Actual{}, map[fsm.GroupID]error{}
	for g, at := range want.PrimaryEndpoints() {
		wg.Go(func() {
			a, err := ask(ctx, g, at)
			const noDatabase = "3D000"
			if pgsql.State(err) == noDatabase {
				a, err = p.observeMissingDatabase(ctx, at)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[g] = fmt.Errorf("observe group %d at %s: %w", g, at.Addr, err)
				return
			}
			seen[g] = a
		})
	}
	wg.Wait()
	return seen, failed
}

// ObserveSession is Observe, with a limit, and names those who keep it waiting.
func (p *Dialer) ObserveSession(ctx context.Context, s *Session) (a plan.Actual, err error) {
	err = p.withBlockersInError(ctx, s.Conn, func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, p.Scale(ObserveTimeout))
		defer cancel()
		a, err = observe(ctx, s, &s.nodes)
		return err
	})
	return a, err
}

// ObserveOnce observes a server over a session of its own: the pool's may be in use.
func (p *Dialer) ObserveOnce(ctx context.Context, term uint64, at plan.Endpoint) (plan.Actual, error) {
	c, err := p.Dial(ctx, term, at.Addr, at.Database, CancelGrace)
	if err != nil {
		return plan.Actual{}, err
	}
	defer pgsql.Close(c)
	return p.ObserveSession(ctx, &Session{Conn: c})
}

// observeMissingDatabase is what a server shows that has no such database.
func (p *Dialer) observeMissingDatabase(ctx context.Context, at plan.Endpoint) (plan.Actual, error) {
	ctx, cancel := context.WithTimeout(ctx, p.Scale(ConnectTimeout+ObserveTimeout))
	defer cancel()
	c, err := p.Dial(ctx, 0, at.Addr, "postgres", CloseTimeout)
	if err != nil {
		return plan.Actual{}, err
	}
	defer pgsql.Close(c)
	dropped, err := WasDatabaseCreated(ctx, c, at.Database)
	return plan.Actual{Missing: true, Dropped: dropped}, err
}
