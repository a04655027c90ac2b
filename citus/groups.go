package citus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
)

// adminRequestTimeout bounds an operator's request, unless the request plans shard moves.
const adminRequestTimeout = time.Minute

// ErrHasShards means that a group cannot be removed, because it has the only placement of some shard.
var ErrHasShards = errors.New("holds the only copy of shards")

// RebalanceOptions selects how Citus chooses and transfers shards in a rebalance or a drain.
type RebalanceOptions struct {
	Strategy string `json:"strategy,omitempty"` // by_shard_count or by_disk_size; empty: the database's default
	// Mode is the shard transfer mode: auto (the default), force_logical or block_writes. auto refuses a table that has
	// neither a primary key nor a replica identity. A logical move fails through a connection pooler that does not
	// support the replication protocol.
	Mode string `json:"mode,omitempty"`
	// Parallel lets Citus copy several reference tables, and move several shards of a colocation group, at once.
	Parallel bool `json:"parallel,omitempty"`
}

func startRebalance(ctx context.Context, q metadata.Querier, o RebalanceOptions, drainOnly bool) (int64, error) {
	const sql = `SELECT citus_rebalance_start(rebalance_strategy := nullif($1, '')::name, drain_only := $2,
		shard_transfer_mode := $3::citus.shard_transfer_mode,
		parallel_transfer_reference_tables := $4, parallel_transfer_colocated_shards := $4)`
	var job *int64
	mode := cmp.Or(o.Mode, "auto")
	err := q.QueryRow(ctx, sql, o.Strategy, drainOnly, mode, o.Parallel).Scan(&job)
	const featureNotSupported = "0A000" // A table has no replica identity.
	if mode == "auto" && pgxutil.State(err) == featureNotSupported {
		return 0, message.Errorf("%w;"+
			"\nHINT: use --mode block_writes, or --mode force_logical, with which UPDATE and DELETE fail on that "+
			"table during the move", err)
	}
	if err != nil || job == nil {
		return 0, err
	}
	return *job, nil
}

// startDrain starts the job that moves the shards away from the groups, which must no longer accept shards.
func startDrain(ctx context.Context, q metadata.Querier, groups []fsm.GroupID, o RebalanceOptions) (int64, error) {
	job, err := startRebalance(ctx, q, o, true)
	if err != nil || job != 0 {
		return job, err
	}
	for _, g := range groups {
		if err := checkNoReplicasLeft(ctx, q, g); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// NameGroups returns a phrase such as "group 2" or "groups 2, 3".
func NameGroups(groups []fsm.GroupID) string {
	if len(groups) == 1 {
		return "group " + joinGroups(groups, "")
	}
	return "groups " + joinGroups(groups, ", ")
}

func joinGroups(groups []fsm.GroupID, separator string) string {
	var numbers []string
	for _, g := range groups {
		numbers = append(numbers, strconv.Itoa(int(g)))
	}
	return strings.Join(numbers, separator)
}

// listSoleShards lists the shards that only group g stores, as one line of text for each table.
func listSoleShards(ctx context.Context, q metadata.Querier, g fsm.GroupID) ([]string, error) {
	const sql = `SELECT logicalrelid::text, array_agg(shardid ORDER BY shardid) FROM pg_dist_placement p
		JOIN pg_dist_shard s USING (shardid)
		WHERE groupid = $1::int AND NOT EXISTS (SELECT FROM pg_dist_placement o WHERE o.shardid = p.shardid
			AND o.groupid <> p.groupid)
		GROUP BY logicalrelid ORDER BY logicalrelid::text`
	return listShards(ctx, q, sql, g)
}

// listShards runs sql with the group g as $1, and formats each result row as a line of text. The query must return a
// table name and an array of shard IDs.
func listShards(ctx context.Context, q metadata.Querier, sql string, g fsm.GroupID) ([]string, error) {
	const most = 5
	rows, err := q.Query(ctx, sql, int(g))
	if err != nil {
		return nil, fmt.Errorf("listing shards: %w", err)
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (string, error) {
		var table string
		var ids []int64
		if err := r.Scan(&table, &ids); err != nil {
			return "", err
		}
		more := ""
		if len(ids) > most {
			more = fmt.Sprintf(" and %d more", len(ids)-most)
		}
		shown := strings.Trim(fmt.Sprint(ids[:min(most, len(ids))]), "[]")
		return fmt.Sprintf("table %s shard %s%s", table, shown, more), nil
	})
}

// Rebalance starts a Citus background job that rebalances the shards of one database. It returns the job's ID, or 0 if
// no shard has to move. The argument term is the caller's Raft term; ErrNewerTerm means that a later leader has written
// to the database.
func (adm *Admin) Rebalance(
	ctx context.Context, term uint64, want plan.Wanted, o RebalanceOptions,
) (job int64, err error) {
	err = adm.planOnCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
		// Check the Raft term in a separate, empty transaction, so that pg_dist_node is not locked while Citus plans.
		err := adm.Dialer.Write(ctx, s, false, func(pgx.Tx) error { return nil })
		if err == nil {
			err = adm.checkTableFunctions(ctx, want)
		}
		if err == nil {
			job, err = startRebalance(ctx, s, o, false)
		}
		return err
	})
	return job, metadata.Wrap(err, "could not start a rebalance in database %s", want.Database)
}

// StopRebalance cancels the running rebalance job of one database. Shards that were already moved stay where they are.
// It returns the ID of the cancelled job, or 0 if no job was running.
func (adm *Admin) StopRebalance(ctx context.Context, term uint64, want plan.Wanted) (job int64, err error) {
	const activeJob = `SELECT coalesce(max(job_id), 0) FROM pg_dist_background_job
		WHERE job_type = 'rebalance' AND state IN ('scheduled', 'running', 'cancelling', 'failing')`
	err = adm.onCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
		return adm.Dialer.Write(ctx, s, false, func(tx pgx.Tx) error {
			if err := tx.QueryRow(ctx, activeJob).Scan(&job); err != nil || job == 0 {
				return err // Without a job, citus_rebalance_stop raises an error.
			}
			_, err := tx.Exec(ctx, "SELECT citus_rebalance_stop()")
			return err
		})
	})
	return job, metadata.Wrap(err, "could not stop the rebalance in database %s", want.Database)
}

// Drain stops Citus from placing shards of one database on the groups, and starts one job that moves their shards
// away. It returns the job's id, or 0 if no shard has to move. If the job cannot start, Drain restores each group's
// previous setting.
func (adm *Admin) Drain(
	ctx context.Context, term uint64, want plan.Wanted, groups []fsm.GroupID, o RebalanceOptions,
) (job int64, err error) {
	var closed []fsm.GroupID // These groups accepted shards before the drain.
	err = adm.planOnCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
		before, err := metadata.Observe(ctx, s)
		if err == nil {
			err = adm.checkTableFunctions(ctx, want)
		}
		if err == nil {
			err = adm.setShouldHaveShards(ctx, s, groups, false)
		}
		if err != nil {
			return err
		}
		for _, g := range groups {
			if row, _ := before.PrimaryRow(g); row.TakesShards {
				closed = append(closed, g)
			}
		}
		job, err = startDrain(ctx, s, groups, o)
		return err
	})
	if err != nil && len(closed) > 0 && adm.Undrain(context.WithoutCancel(ctx), term, want, closed) != nil {
		err = message.Errorf("%w; new shards are no longer placed on %s:\nHINT: run 'matriarch citus drain %s --undo'",
			err, NameGroups(closed), joinGroups(closed, " "))
	}
	return job, metadata.Wrap(err, "could not drain %s in database %s", NameGroups(groups), want.Database)
}

// Undrain allows Citus to place shards of one database on the groups again. No shard moves before the next rebalance.
func (adm *Admin) Undrain(ctx context.Context, term uint64, want plan.Wanted, groups []fsm.GroupID) error {
	err := adm.onCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
		return adm.setShouldHaveShards(ctx, s, groups, true)
	})
	return metadata.Wrap(err, "could not allow new shards on %s in database %s", NameGroups(groups), want.Database)
}

// setShouldHaveShards sets the column shouldhaveshards in all pg_dist_node rows of the groups. It includes the rows of
// standbys, because the noderole of such a row can later change to primary. It ends a new worker's wait for
// standbys, so that Matriarch never undoes the operator's choice.
func (adm *Admin) setShouldHaveShards(
	ctx context.Context, s *metadata.Session, groups []fsm.GroupID, shouldHaveShards bool,
) error {
	return adm.Dialer.Write(ctx, s, true, func(tx pgx.Tx) error {
		a, err := metadata.Observe(ctx, tx)
		if err == nil {
			err = checkRegistered(a, groups)
		}
		if err != nil {
			return err
		}
		for _, g := range groups {
			if _, err := tx.Exec(ctx, metadata.UnmarkSQL, int(g), plan.RackAwaitsStandbys); err != nil {
				return err
			}
		}
		for _, r := range a.Rows {
			if !slices.Contains(groups, r.Group) || r.Clone || r.TakesShards == shouldHaveShards {
				continue
			}
			const set = "SELECT citus_set_node_property($1, $2::int, 'shouldhaveshards', $3)"
			if _, err := tx.Exec(ctx, set, r.Addr.Host, r.Addr.Port, shouldHaveShards); err != nil {
				return err
			}
		}
		return nil
	})
}

// RemoveGroup deletes a group's pg_dist_node rows in every database. If the group has the only placement of any shard,
// it deletes nothing and returns an ErrHasShards that names the shards. The caller must also mark the group as retired
// in the cluster state, or remove the group from that state. Otherwise the Raft leader registers the group with Citus
// again.
func (adm *Admin) RemoveGroup(ctx context.Context, term uint64, wants []plan.Wanted, g fsm.GroupID) error {
	if err := adm.CheckRemovable(ctx, wants, g); err != nil {
		return err
	}
	for _, want := range wants {
		err := adm.onCoordinator(ctx, term, want, func(ctx context.Context, s *metadata.Session) error {
			return adm.removeRows(ctx, s, want.Database, g)
		})
		if err != nil {
			return fmt.Errorf("could not remove group %d from pg_dist_node in database %s: %w", g, want.Database, err)
		}
	}
	return nil
}

// CheckRemovable returns an error if group g cannot be removed from Citus: it is the coordinator, or has the only
// placement of a shard (ErrHasShards). CheckRemovable changes nothing, so any node may call it.
func (adm *Admin) CheckRemovable(ctx context.Context, wants []plan.Wanted, g fsm.GroupID) error {
	if g == 0 {
		return errors.New("group 0 is the coordinator and cannot be removed")
	}
	held, err := adm.listInAllDatabases(ctx, wants, g, listSoleShards)
	if err != nil {
		return fmt.Errorf("could not check whether group %d has shards: %w", g, err)
	}
	if len(held) == 0 {
		return nil
	}
	remedy := fmt.Sprintf("drain it first with 'matriarch citus drain %d'", g)
	if wants[0].Primaries[g].Addr.IsZero() {
		remedy = noPrimaryError(g).Error()
	}
	return message.Errorf("group %d %w:\nDETAIL: %s;\nHINT: %s", g, ErrHasShards, message.Join(held, "; "), remedy)
}

// listInAllDatabases calls list for group g in each managed database on the coordinator, and prefixes each entry with
// the name of its database.
func (adm *Admin) listInAllDatabases(
	ctx context.Context, wants []plan.Wanted, g fsm.GroupID,
	list func(context.Context, metadata.Querier, fsm.GroupID) ([]string, error),
) ([]string, error) {
	var all []string
	for _, want := range wants {
		err := adm.onCoordinator(ctx, 0, want, func(ctx context.Context, s *metadata.Session) error {
			entries, err := list(ctx, s, g)
			for _, entry := range entries {
				all = append(all, fmt.Sprintf("database %s: %s", want.Database, entry))
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (adm *Admin) removeRows(ctx context.Context, s *metadata.Session, database string, g fsm.GroupID) error {
	// Query the worker before the transaction begins, because the transaction locks pg_dist_node.
	before, err := metadata.Observe(ctx, s)
	if err != nil {
		return err
	}
	primary, _ := before.PrimaryRow(g)
	steps := stepsToRecordReachedBlocks(ctx, adm.Dialer, database, primary)
	return adm.Dialer.Write(ctx, s, true, func(tx pgx.Tx) error {
		a, err := metadata.Observe(ctx, tx)
		if err != nil {
			return err
		}
		// The primary's row is removed last.
		slices.SortStableFunc(a.Rows, func(x, y plan.Row) int { return strings.Compare(y.Role, x.Role) })
		for _, r := range a.Rows {
			if r.Group == g {
				steps = append(steps, plan.RemoveNode{Row: r})
			}
		}
		return metadata.Apply(ctx, tx, true, steps...)
	})
}

// onCoordinator opens a new session on the coordinator, verifies that the server is the expected primary, and calls f
// with the session. It does not share the sessions that reconcile the Citus metadata, so a slow f cannot delay that
// work.
func (adm *Admin) onCoordinator(
	ctx context.Context, term uint64, want plan.Wanted, f func(context.Context, *metadata.Session) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, adminRequestTimeout)
	defer cancel()
	return adm.planOnCoordinator(ctx, term, want, f)
}

// planOnCoordinator is like onCoordinator, but has no time limit, because the planning of shard moves grows with the
// number of shards. The caller must end ctx if the coordinator's primary changes.
func (adm *Admin) planOnCoordinator(
	ctx context.Context, term uint64, want plan.Wanted, f func(context.Context, *metadata.Session) error,
) error {
	if want.Primaries[0].Addr.IsZero() {
		return message.Errorf("the coordinator has no primary:\nHINT: try again after the failover")
	}
	return adm.withSession(ctx, term, want, 0, f)
}

// onPrimary is like onCoordinator, for the primary of any group.
func (adm *Admin) onPrimary(
	ctx context.Context, term uint64, want plan.Wanted, g fsm.GroupID, f func(context.Context, *metadata.Session) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, adminRequestTimeout)
	defer cancel()
	return adm.withSession(ctx, term, want, g, f)
}

func (adm *Admin) withSession(
	ctx context.Context, term uint64, want plan.Wanted, g fsm.GroupID, f func(context.Context, *metadata.Session) error,
) error {
	at := want.Primaries[g]
	c, err := adm.Dialer.Dial(ctx, term, at.Addr, want.Database, time.Second)
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	a, err := metadata.Observe(ctx, c)
	if err != nil {
		return err
	}
	if a.Extension == "" || plan.IsWrongServer(at, a) {
		return message.Errorf("the server at %s is not the primary of group %d, or database %s does not have the "+
			"citus extension yet:"+
			"\nHINT: try again", at.Addr, g, want.Database)
	}
	return f(ctx, &metadata.Session{Conn: c, Term: term})
}
