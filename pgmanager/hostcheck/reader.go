package hostcheck

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
)

//go:embed needs.sql
var needsSQL string

// databasesSQL lists the databases with the number of rows that were written in each, including its catalogs. A name is
// read as bytes, because it can have any encoding. The shared catalogs, which have the OID 0, count for postgres.
// A logical slot has no row, so a hash of its plugin is added to the number.
// The last columns are the database's confirmation and the stored order of all indexes (see indexorder.go).
const databasesSQL = `SELECT oid, replace(datname::text, E'\\', E'\\\\')::bytea, (
		SELECT sum(pg_stat_get_db_tuples_inserted(id) + pg_stat_get_db_tuples_updated(id) +
			pg_stat_get_db_tuples_deleted(id))::int8
		FROM unnest(ARRAY[oid, CASE datname WHEN 'postgres' THEN 0::oid END]) id) + (
		SELECT coalesce(sum(DISTINCT hashname(plugin)), 0) FROM pg_replication_slots
		WHERE database = datname AND NOT temporary), (
		SELECT convert_to(min(split_part(setting, '=', 2)), 'SQL_ASCII')
		FROM pg_db_role_setting, unnest(setconfig) setting
		WHERE (setdatabase, setrole) = (d.oid, 0) AND starts_with(setting, '` + fsm.SortOrderParameter + `=')),
		(` + storedOrderSQL + `)
	FROM pg_database d WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname`

const (
	// maxFirstReads is how many new databases one poll reads.
	maxFirstReads = 10
	// earlyReads is for how many reads a database counts as new. Its schema usually follows its creation.
	earlyReads = 4
	// rereadAfter is the least time between two reads of a database in which only rows were written.
	rereadAfter = 5 * time.Second
	// restFactor limits the share of time in which a database with large catalogs is read.
	restFactor = 20
	// commitDelay is how long after the creation of a file its transaction is still expected to commit.
	commitDelay = 2 * time.Second
)

// Reader lists what the catalogs of a primary need from a host. It is not safe for concurrent use.
type Reader struct {
	Sessions *host.Sessions

	databases   map[uint32]*database
	storedOrder string // the order of the indexes as the data records it, or ""
}

// database is what a Reader knows of one database.
type database struct {
	oid        uint32
	name       string
	rows       int64 // the rows that were written, by the last poll
	rowsAtRead int64
	reads      int
	readAt     time.Time
	took       time.Duration
	needs      []fsm.HostNeed
	err        error

	isKnown      bool   // A read has succeeded.
	confirmation string // the value of fsm.SortOrderParameter
}

// Reading is the result of a poll.
type Reading struct {
	Needs      []fsm.HostNeed
	IsComplete bool // Every database has been read, or has failed to be read.
	IsCurrent  bool // No database is known to have changed since it was read.
}

// Poll returns the needs of all databases. Apart from new databases it reads at most two: one in which a table or an
// index was just created, and the one that has waited longest since rows were written in it. A database that cannot be
// read keeps its previous needs, and the error names it.
func (r *Reader) Poll(ctx context.Context, now time.Time) (Reading, error) {
	all, err := r.listDatabases(ctx)
	if err != nil {
		return Reading{}, err
	}
	for _, db := range r.chooseDue(all, now) {
		r.read(ctx, db, now)
	}
	reading := Reading{Needs: mergeNeeds(all), IsComplete: true, IsCurrent: true}
	for _, db := range all {
		reading.IsComplete = reading.IsComplete && !db.readAt.IsZero()
		reading.IsCurrent = reading.IsCurrent && !db.isStale()
		err = errors.Join(err, db.err)
	}
	if count := len(reading.Needs); count > fsm.MaxHostNeeds {
		reading.Needs = limitNeeds(reading.Needs)
		err = errors.Join(err, fmt.Errorf("the databases need %d locales and files, but only %d are checked", count,
			fsm.MaxHostNeeds))
	}
	return reading, err
}

// Forget makes the next polls read every database again. The caller uses it while the server is not the primary.
func (r *Reader) Forget() { r.databases = nil }

func (db *database) isStale() bool {
	return db.readAt.IsZero() || db.rows != db.rowsAtRead || db.err != nil
}

// listDatabases returns the databases in the order of their names, and forgets those that were dropped.
func (r *Reader) listDatabases(ctx context.Context) (all []*database, err error) {
	current := map[uint32]*database{}
	err = r.Sessions.WithPeriodicConn(ctx, "list the databases", func(c *pgx.Conn) error {
		var oid uint32
		var name, confirmation []byte
		var written int64
		rows, _ := c.Query(ctx, databasesSQL)
		_, err := pgx.ForEachRow(rows, []any{&oid, &name, &written, &confirmation, &r.storedOrder}, func() error {
			db := cmp.Or(r.databases[oid], &database{oid: oid})
			db.name, db.rows = string(name), written
			db.confirmation = string(confirmation)
			current[oid] = db
			all = append(all, db)
			return nil
		})
		return err
	})
	if err == nil {
		r.databases = current
	}
	return all, err
}

// chooseDue returns the databases that a poll reads.
func (r *Reader) chooseDue(all []*database, now time.Time) (due []*database) {
	var withNewFile, withNewRows *database
	byLastRead := func(a, b *database) int { return a.readAt.Compare(b.readAt) }
	for _, db := range slices.SortedStableFunc(slices.Values(all), byLastRead) {
		switch age := now.Sub(db.readAt); {
		case db.readAt.IsZero():
			if len(due) < maxFirstReads {
				due = append(due, db)
			}
		case age < restFactor*db.took:
		case db.reads < earlyReads && len(due) < maxFirstReads && (r.hasNewFile(db) || db.isStale()):
			due = append(due, db)
		case withNewFile == nil && r.hasNewFile(db):
			withNewFile = db
		case withNewRows == nil && db.isStale() && age >= rereadAfter:
			withNewRows = db
		}
	}
	return slices.DeleteFunc(append(due, withNewFile, withNewRows), func(db *database) bool { return db == nil })
}

// hasNewFile reports whether a database's last read may have missed a new table or index in the default tablespace.
func (r *Reader) hasNewFile(db *database) bool {
	h := r.Sessions.Host
	dir, err := h.Account.Stat(h.DataPath(fmt.Sprintf("base/%d", db.oid)))
	return err == nil && dir.ModTime().Add(commitDelay).After(db.readAt)
}

// read queries the catalogs of one database.
func (r *Reader) read(ctx context.Context, db *database, now time.Time) {
	began := time.Now()
	db.err = r.Sessions.InDatabase(ctx, "read the catalogs of database "+db.name, db.name, func(c *pgx.Conn) error {
		rows, _ := c.Query(ctx, needsSQL)
		needs, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (need fsm.HostNeed, err error) {
			err = row.Scan(&need.Kind, &need.Name, &need.Version, &need.Collation, &need.Users)
			if need.Collation != 0 {
				need.Database = db.oid
			}
			return need, err
		})
		if err == nil {
			db.needs = needs
			db.isKnown = true
		}
		return err
	}, host.Quiet, configureForCatalogs)
	db.readAt, db.took = now, time.Since(began)
	db.rowsAtRead = db.rows
	db.reads++
}

func configureForCatalogs(cfg *pgx.ConnConfig) {
	cfg.RuntimeParams["lock_timeout"] = "200ms"
	// The catalogs may have grown since they were analyzed, and an owner may have changed the planner's settings.
	cfg.RuntimeParams["enable_seqscan"] = "off"
	cfg.RuntimeParams["enable_indexscan"] = "on"
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec
}

// limitNeeds returns fsm.MaxHostNeeds of the needs. It omits the last ones of the most numerous kinds, so that no kind
// displaces another.
func limitNeeds(needs []fsm.HostNeed) (kept []fsm.HostNeed) {
	counts, quotas := map[fsm.NeedKind]int{}, map[fsm.NeedKind]int{}
	for _, need := range needs {
		counts[need.Kind]++
	}
	kinds := slices.Sorted(maps.Keys(counts))
	slices.SortStableFunc(kinds, func(a, b fsm.NeedKind) int { return cmp.Compare(counts[a], counts[b]) })
	room := fsm.MaxHostNeeds
	for i, kind := range kinds {
		quotas[kind] = min(counts[kind], room/(len(kinds)-i))
		room -= quotas[kind]
	}
	for _, need := range needs {
		if quotas[need.Kind] > 0 {
			quotas[need.Kind]--
			kept = append(kept, need)
		}
	}
	return kept
}

// mergeNeeds returns each distinct need once, with all its users. Locales come before files.
func mergeNeeds(all []*database) (merged []fsm.HostNeed) {
	type key struct {
		isFile, isDefault   bool
		kind, name, version string
	}
	first, users := map[key]fsm.HostNeed{}, map[key][]string{}
	for _, db := range all {
		for _, need := range db.needs {
			isFile := need.Kind == fsm.NeedLibrary || need.Kind == fsm.NeedTextSearchFile ||
				need.Kind == fsm.NeedExtension
			k := key{isFile, need.Collation == 0, string(need.Kind), need.Name, need.Version}
			first[k] = cmp.Or(first[k], need)
			users[k] = append(users[k], fmt.Sprintf("%s (%s)", strings.ToValidUTF8(db.name, "?"), need.Users))
		}
	}
	byText := func(a, b key) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) }
	for _, k := range slices.SortedFunc(maps.Keys(first), byText) {
		need := first[k]
		need.Users = message.List(users[k])
		merged = append(merged, need)
	}
	return merged
}
