package convert

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// keepsStatisticsSince is the first version whose pg_upgrade carries most statistics over.
const keepsStatisticsSince = 18

// foreignTablesTimeout is how long the analysis of foreign tables continues without a success. It keeps a foreign
// server that never answers from blocking the end of an upgrade.
const foreignTablesTimeout = 10 * time.Minute

// These queries return the statements that analyze the tables which vacuumdb omits. The analysis of a partitioned table
// covers the partitioned tables below it.
const (
	analyzePartitionedSQL = `SELECT format('ANALYZE %s', oid::regclass) FROM pg_class
		WHERE relkind = 'p' AND NOT relispartition AND relpersistence <> 't'`
	analyzeForeignSQL = `SELECT format('ANALYZE %s', oid::regclass) FROM pg_class
		WHERE relkind = 'f' AND NOT relispartition`
)

// ErrInterrupted means that the server was down during a part of Analyze, so the caller should call it again.
var ErrInterrupted = errors.New("the server did not stay up while statistics were collected")

// maxInterruptions limits the repetitions of Analyze, because the analysis itself may be what crashes the server.
const maxInterruptions = 3

// Analyze collects the planner's statistics in all databases of the running primary, including its own shards. It is
// not safe for concurrent use.
func (c *Converter) Analyze(ctx context.Context) error {
	idle, err := c.Sessions.Connect(ctx) // Every kind of restart ends this session.
	if err != nil {
		return errors.Join(ErrInterrupted, err)
	}
	defer pgxutil.Close(idle)
	err = c.analyzeDatabases(ctx)
	pingErr := idle.Ping(ctx)
	if pingErr != nil && c.interruptions < maxInterruptions {
		c.interruptions++
		return errors.Join(ErrInterrupted, err)
	}
	c.interruptions = 0
	return cmp.Or(err, pingErr)
}

// analyzeDatabases does the work of Analyze. A server without any statistics first gets rough ones, which take less
// time.
func (c *Converter) analyzeDatabases(ctx context.Context) error {
	hasStatistics := c.Host.Tools().Version.Major() >= keepsStatisticsSince
	mode := "--analyze-in-stages"
	if hasStatistics {
		mode = "--analyze-only"
	}
	jobs := "--jobs=" + strconv.Itoa(min(runtime.NumCPU(), 4))
	errs := []error{c.runClient(ctx, c.Host, "vacuumdb", "--all", mode, jobs, "-q")}
	databases, err := c.query(ctx, host.MaintenanceDB, databasesSQL)
	var analyzed atomic.Int64
	for _, database := range databases {
		errs = append(errs, c.runGenerated(ctx, database, analyzePartitionedSQL, &analyzed))
	}
	if !hasStatistics {
		_ = poll.WhileAdvancing(ctx, foreignTablesTimeout, analyzed.Load, func(ctx context.Context) error {
			for _, database := range databases {
				if err := c.runGenerated(ctx, database, analyzeForeignSQL, &analyzed); err != nil {
					// The table's server may be long gone.
					c.Host.Log.Warn("could not collect the statistics of a foreign table", "error", err)
				}
			}
			return nil
		})
	}
	return errors.Join(append(errs, err)...)
}

// runGenerated runs each statement that a query returns, even if an earlier one has failed. The query sees shards.
// It adds the successful statements to count.
func (c *Converter) runGenerated(ctx context.Context, database, query string, count *atomic.Int64) error {
	return c.Sessions.InDatabase(ctx, "analyze database "+database, database, func(conn *pgx.Conn) error {
		_, setErr := conn.Exec(ctx, "SET citus.override_table_visibility = off")
		rows, _ := conn.Query(ctx, query) // CollectRows returns the error.
		statements, errs := pgx.CollectRows(rows, pgx.RowTo[string])
		for _, statement := range statements {
			_, err := conn.Exec(ctx, statement)
			if err == nil {
				count.Add(1)
			}
			errs = errors.Join(errs, err)
		}
		return errors.Join(setErr, errs)
	})
}
