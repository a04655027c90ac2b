package session

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"matriarch/internal/proxy/sqlscan"
)

// senderComment identifies the proxy's queries in pg_stat_activity and in the server's log.
const senderComment = "/* matriarch proxy */ "

// catalogSettingsSQL overrides the parameters that affect the results of the catalog queries, and the main ones for
// their plans, until the next Sync. It returns no row.
// Nested loops would take minutes on a large catalog with outdated statistics.
var catalogSettingsSQL = qualify(`SELECT FROM @json_each_text('{"search_path": "pg_catalog, pg_temp",
	"client_encoding": "SQL_ASCII", "standard_conforming_strings": "on", "quote_all_identifiers": "off",
	"jit": "off", "enable_nestloop": "off", "enable_hashjoin": "on", "work_mem": "16MB",
	"enable_seqscan": "on", "enable_indexscan": "on", "enable_hashagg": "on", "max_parallel_workers_per_gather": 0,
	"cpu_tuple_cost": 0.01, "cpu_index_tuple_cost": 0.005, "cpu_operator_cost": 0.0025,
	"seq_page_cost": 1, "random_page_cost": 4, "exit_on_error": "off"}')
WHERE @set_config(key, value, true) IS NULL`)

// statelessSQL returns the catalog and the OID of the functions that leave no unreadable state in a session, according
// to their comment or their extension's. The extensions that it names keep nothing but caches and parameters.
const statelessSQL = `WITH declared AS (SELECT classoid, objoid FROM pg_description
		WHERE objoid > 16383 AND strpos(substr(description, 1, 1000), 'matriarch: no session state') > 0
	UNION ALL SELECT tableoid, oid FROM pg_extension
		WHERE extname = ANY ('{citus,citus_columnar,pg_trgm,moddatetime,autoinc,insert_username,refint,lo,tcn}'))
SELECT * FROM declared WHERE classoid = 'pg_proc'::regclass UNION ALL SELECT classid, objid FROM pg_depend, declared
	WHERE refclassid = classoid AND refobjid = objoid AND deptype = 'e' AND classid = 'pg_proc'::regclass`

// definitionsSQL returns the kind, name, text and version of all functions, and of the expressions that call
// one of the built-in functions in $1. It omits the objects of initdb, whose OIDs end at 16383. It also omits temporary
// objects, which any role can create.
//
// A function in another language has no body, and is omitted if its declaration rules out session state: see "Function
// Volatility Categories" and "Parallel Safety" in PostgreSQL's manual. The exceptions are tablefunc and xpath_table,
// which run dynamic SQL, and isn_weak. An aggregate's text calls its functions. An expression has the name of its
// relation. A domain, an operator or a cast has the empty name. Each text is cut off after $2 characters.
var definitionsSQL = senderComment + `WITH call AS MATERIALIZED (
	SELECT ':funcid (' || string_agg(oid::text, '|') || ') '
	FROM pg_proc WHERE proname = ANY ($1::name[]) AND oid <= 16383),
stateless AS (` + statelessSQL + `)
SELECT CASE WHEN (p.tableoid, p.oid) IN (TABLE stateless) THEN 'stateless'
	WHEN lanname IN ('sql', 'plpgsql') THEN 'function' ELSE 'other language' END, proname,
	left(concat(pg_get_expr(proargdefaults, 0), ';',
		CASE WHEN lanname IN ('sql', 'plpgsql') THEN coalesce(pg_get_function_sqlbody(p.oid), prosrc) END), $2),
	concat(p.oid, ' ', encode(sha256(textsend(concat(prosrc, prosqlbody, proargdefaults))), 'hex'))
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid > 16383 AND NOT ` + isTemporarySQL("pronamespace") + `
	AND (lanname IN ('sql', 'plpgsql') OR provolatile <> 'i' AND (lanispl OR provolatile = 'v' AND proparallel <> 's')
		OR probin = '$libdir/tablefunc' OR prosrc IN ('xpath_table', 'accept_weak_input'))
UNION ALL SELECT 'function', (SELECT proname FROM pg_proc WHERE oid = aggfnoid),
	format('%s(x), %s(x), %s(x), %s(x), %s(x), %s(x)', aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn,
		aggminvtransfn, aggmfinalfn), '' FROM pg_aggregate WHERE aggfnoid > 16383
	AND (SELECT NOT ` + isTemporarySQL("pronamespace") + ` FROM pg_proc WHERE oid = aggfnoid)
UNION ALL SELECT 'function', '', proname || '(x)', '' FROM pg_proc
	WHERE proname = ANY ($1::name[]) AND oid <= 16383 AND oid IN (` + operatorAndCastFunctionsSQL + `)
UNION ALL SELECT 'expression', (SELECT relname FROM pg_class WHERE oid = relation), left(CASE catalog
	WHEN 'pg_rewrite'::regclass THEN pg_get_ruledef(object) WHEN 'pg_trigger'::regclass THEN pg_get_triggerdef(object)
	ELSE pg_get_expr(tree, relation) END, $2), ''
FROM (SELECT tableoid, oid, polrelid, polqual FROM pg_policy
	UNION ALL SELECT tableoid, oid, polrelid, polwithcheck FROM pg_policy
	UNION ALL SELECT tableoid, oid, ev_class, ev_action FROM pg_rewrite
	UNION ALL SELECT tableoid, oid, adrelid, adbin FROM pg_attrdef
	UNION ALL SELECT tableoid, oid, conrelid, conbin FROM pg_constraint WHERE NOT ` + isTemporarySQL("connamespace") + `
	UNION ALL SELECT tableoid, oid, 0::oid, typdefaultbin FROM pg_type WHERE NOT ` + isTemporarySQL("typnamespace") + `
	UNION ALL SELECT tableoid, oid, tgrelid, tgqual FROM pg_trigger) expression (catalog, object, relation, tree)
WHERE object > 16383
	-- CASE keeps PostgreSQL from reading the expressions of temporary tables, which any role can make huge.
	AND CASE WHEN relation NOT IN (SELECT oid FROM pg_class WHERE relpersistence = 't')
		THEN tree::text ~ (TABLE call) END`

// operatorAndCastFunctionsSQL returns the OIDs of the functions behind the user-defined operators and casts.
var operatorAndCastFunctionsSQL = `SELECT oprcode::oid FROM pg_operator
	WHERE oid > 16383 AND NOT ` + isTemporarySQL("oprnamespace") + `
UNION ALL SELECT castfunc FROM pg_cast WHERE oid > 16383
	AND (SELECT NOT ` + isTemporarySQL("typnamespace") + ` FROM pg_type WHERE oid = castsource)
	AND (SELECT NOT ` + isTemporarySQL("typnamespace") + ` FROM pg_type WHERE oid = casttarget)`

func isTemporarySQL(namespace string) string {
	return fmt.Sprintf("(pg_is_other_temp_schema(%s) OR %[1]s = pg_my_temp_schema())", namespace)
}

// dependenciesSQL returns two names, and whether the first is a relation's. A use of the first may run code of the
// second. A write to a table can reach its partitions, and through a cascade the tables that reference it. The keyword
// CASCADE depends on all TRUNCATE triggers, whose tgtype has the bit 32. The empty name is sqlscan.EverySession.
// A function that can be called with just a row is paired with itself, in order to mark it like a relation.
var dependenciesSQL = senderComment + `WITH name (catalog, object, name) AS (
	SELECT catalog, object, name FROM (SELECT tableoid, oid, proname, pronamespace FROM pg_proc
		UNION ALL SELECT tableoid, oid, relname, relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
		UNION ALL SELECT tableoid, oid, '', typnamespace FROM pg_type WHERE typtype = 'd'
	) named (catalog, object, name, namespace)
	WHERE object > 16383 AND NOT ` + isTemporarySQL("namespace") + `),
part (catalog, object, owner_catalog, owner) AS (
	SELECT classid, objid, refclassid, refobjid FROM pg_depend WHERE deptype IN ('a', 'i') AND objid > 16383
		AND classid = ANY ('{pg_trigger,pg_policy,pg_rewrite,pg_attrdef,pg_constraint}'::regclass[])
	UNION ALL SELECT catalog, object, catalog, object FROM name
		WHERE (catalog, object) NOT IN (` + statelessSQL + `)
		-- The definitions of these functions name their dependencies already.
		AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = prolang
			WHERE (p.tableoid, p.oid) = (catalog, object) AND lanname IN ('sql', 'plpgsql'))),
pair (dependent_catalog, dependent, catalog, object) AS (
	SELECT owner_catalog, owner, refclassid, refobjid FROM pg_depend JOIN part ON classid = catalog AND objid = object
		WHERE deptype = 'n' AND (classid <> 'pg_constraint'::regclass OR refclassid <> 'pg_class'::regclass)
	UNION ALL SELECT 'pg_class'::regclass, inhparent, 'pg_class'::regclass, inhrelid FROM pg_inherits
	UNION ALL SELECT 'pg_class'::regclass, confrelid, 'pg_class'::regclass, conrelid FROM pg_constraint
		WHERE confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
SELECT d.name, r.name, d.catalog = 'pg_class'::regclass FROM pair JOIN name r USING (catalog, object)
	JOIN name d ON d.catalog = dependent_catalog AND d.object = dependent
UNION SELECT name, name, true FROM name JOIN pg_proc ON (tableoid, oid) = (catalog, object)
	WHERE pronargs - pronargdefaults <= 1
	AND CASE WHEN pronargs = 1 AND provariadic <> 0 THEN provariadic ELSE proargtypes[0] END IN (
		SELECT oid FROM pg_type WHERE typcategory = 'C'
			OR typname IN ('record', 'any', 'anyelement', 'anynonarray', 'anycompatible', 'anycompatiblenonarray')
		UNION ALL SELECT casttarget FROM pg_cast JOIN pg_type t ON t.oid = castsource
			WHERE typcategory = 'C' AND castcontext = 'i' AND NOT ` + isTemporarySQL("typnamespace") + `)
UNION SELECT keyword, name, false FROM (
	SELECT '', * FROM (` + operatorAndCastFunctionsSQL + `) function
	UNION ALL SELECT 'cascade', tgfoid FROM pg_trigger WHERE tgtype & 32 <> 0 AND tgrelid IN (SELECT object FROM name)
	UNION ALL SELECT CASE evtevent WHEN 'login' THEN '' ELSE '` + sqlscan.EveryDDL + `' END, evtfoid
		FROM pg_event_trigger
) implicit (keyword, object) JOIN name USING (object) WHERE catalog = 'pg_proc'::regclass`

// checksumSQL returns a hash that changes with the results of definitionsSQL and dependenciesSQL, and is much cheaper
// than those queries. It ignores temporary objects, and the xmin of pg_class, which every TRUNCATE changes. The parent
// of an object is its schema, or else its relation. The rows for operators and casts have an arbitrary OID.
var checksumSQL = senderComment + `SELECT encode(sha256(textsend(
	coalesce(string_agg(concat(oid, ':', version), ',' ORDER BY oid, version), ''))), 'hex') FROM (
	SELECT oid, concat(xmin, (tableoid, oid) IN (` + statelessSQL + `)), pronamespace FROM pg_proc
	UNION ALL SELECT oid, quote_ident(relname), relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
	UNION ALL SELECT oid, xmin::text, typnamespace FROM pg_type WHERE typtype = 'd'
	UNION ALL SELECT oid, xmin::text, ev_class FROM pg_rewrite
	UNION ALL SELECT oid, xmin::text, polrelid FROM pg_policy
	UNION ALL SELECT oid, xmin::text, adrelid FROM pg_attrdef
	UNION ALL SELECT oid, xmin::text, connamespace FROM pg_constraint
	UNION ALL SELECT oid, xmin::text, tgrelid FROM pg_trigger
	UNION ALL SELECT oid, xmin::text, 0::oid FROM pg_event_trigger
	UNION ALL SELECT 16384::oid, function::text, 0::oid FROM (` + operatorAndCastFunctionsSQL + `) f (function)
	UNION ALL SELECT inhrelid, xmin::text, inhrelid FROM pg_inherits
) object (oid, version, parent) WHERE oid > 16383 AND NOT EXISTS (SELECT FROM (
	SELECT oid FROM pg_class WHERE relpersistence = 't'
	UNION ALL SELECT oid FROM pg_namespace WHERE starts_with(nspname, 'pg_temp_')) temporary WHERE oid = parent)`

func readChecksum(b backend) (checksum string, _ error) {
	err := queryCatalog(b, newQuery(checksumSQL), func(row []string) { checksum = row[0] })
	return checksum, err
}

// catalogCache lets the sessions of a database share one call of Tracker.refreshCatalog during a hold.
type catalogCache struct {
	reads sync.Map // maps a catalogKey to its *catalogRead
}

// catalogKey has an empty user for the read that all roles share.
type catalogKey struct{ database, user string }

// catalogLoader reads the catalog with the backend of one session.
type catalogLoader func() (*sqlscan.Catalog, error)

type catalogRead struct {
	began   time.Time
	done    chan struct{}
	catalog *sqlscan.Catalog
	err     error
}

// maxSharedReadWait is how long the shared read may take before the other sessions stop waiting for it.
const maxSharedReadWait = time.Second

// get returns the catalog of a session's database. If the database's first session fails or is slow, each role reads
// the catalog itself. The read must have begun after idleSince, or it could miss code that the session has run.
func (c *catalogCache) get(database, user string, idleSince time.Time, load catalogLoader) (*sqlscan.Catalog, error) {
	read, isOwn := c.shareRead(catalogKey{database: database}, idleSince, load)
	if isOwn || read.awaitShared() && read.err == nil {
		return read.catalog, read.err
	}
	read, isOwn = c.shareRead(catalogKey{database, user}, idleSince, load)
	<-read.done
	if _, isObstacle := errors.AsType[Obstacle](read.err); isOwn || isObstacle || read.err == nil {
		return read.catalog, read.err
	}
	return load() // The other session has lost its connection.
}

// awaitShared waits for a read until maxSharedReadWait after its beginning, and reports whether the read is done.
func (r *catalogRead) awaitShared() bool {
	select {
	case <-r.done:
	case <-time.After(maxSharedReadWait - time.Since(r.began)):
	}
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// shareRead reads the catalog, unless another session has begun to read it for this key after idleSince.
func (c *catalogCache) shareRead(key catalogKey, idleSince time.Time, load catalogLoader) (_ *catalogRead, isOwn bool) {
	if entry, exists := c.reads.Load(key); exists && entry.(*catalogRead).began.Before(idleSince) {
		entry.(*catalogRead).awaitShared() // The sessions that become idle meanwhile share the next read.
		c.reads.CompareAndDelete(key, entry)
	}
	entry, exists := c.reads.LoadOrStore(key, &catalogRead{began: time.Now(), done: make(chan struct{})})
	read := entry.(*catalogRead)
	if !exists {
		defer close(read.done)
		read.err = SlowProbeObstacle // The other sessions get this error if load panics.
		read.catalog, read.err = load()
	}
	return read, !exists
}

// readCatalog examines the definitions of the backend's database.
func readCatalog(b backend) (*sqlscan.Catalog, error) {
	c := new(sqlscan.Catalog)
	builtins := "{set_config,current_setting," + strings.Join(sqlscan.RiskyBuiltins, ",") + "}"
	query := newQuery(definitionsSQL, builtins, strconv.Itoa(sqlscan.MaxDefinitionLength))
	err := queryCatalog(b, query, func(row []string) { c.AddObject(decodeObject(row)) })
	if err == nil && c.HasRisks() {
		err = queryCatalog(b, newQuery(dependenciesSQL), func(row []string) {
			c.AddDependency(row[0], row[1])
			if row[2] == "t" {
				c.AddRelation(row[0])
			}
		})
	}
	c.PropagateRisks()
	return c, err
}

func queryCatalog(b backend, query request, onRow func([]string)) error {
	b.onRow = onRow
	_, err := b.query(slices.Concat(newQuery(notDeferrableSQL), withTimeouts(newQuery(catalogSettingsSQL)), query))
	return err
}

// decodeObject converts a row of definitionsSQL.
func decodeObject(row []string) sqlscan.Object {
	kind, name := row[0], row[1]
	description := fmt.Sprintf("function %q", name)
	if name == sqlscan.EverySession {
		description = "a domain, an operator or a cast"
	} else if kind == "expression" {
		description = fmt.Sprintf("relation %q", name)
	}
	return sqlscan.Object{
		Name: name, Description: description, Definition: row[2], Version: row[3], IsRelation: kind == "expression",
		IsOtherLanguage: kind == "other language", IsStateless: kind == "stateless",
	}
}
