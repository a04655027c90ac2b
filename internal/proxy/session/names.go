package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"matriarch/internal/proxy/sqlscan"
)

const unknownName = "may have set a parameter whose name is unknown"

// definitionSettingsSQL overrides the parameters that affect definitionsSQL, until the next Sync. It returns no row.
var definitionSettingsSQL = qualify(`SELECT FROM @json_each_text('{"search_path": "pg_catalog, pg_temp",
	"client_encoding": "SQL_ASCII", "quote_all_identifiers": "off", "jit": "off"}')
WHERE @set_config(key, value, true) IS NULL`)

// definitionsSQL returns the kind, name and text of the definitions that may name a parameter. It omits the objects of
// initdb, whose OIDs end at 16383, and temporary objects, which any role can create. Printing an expression locks its
// tables, so it prints only those that call set_config (2078), and the policies that call current_setting. Of other
// expressions it returns the constants that contain a dot (46), as rows of the kind "constant".
const definitionsSQL = `WITH stored (kind, name, id, namespace, tree) AS NOT MATERIALIZED (
	SELECT kind, coalesce(name, relname), id, relnamespace, tree FROM (
		SELECT 'policy', polname, oid, polrelid, concat(polqual, polwithcheck) FROM pg_policy
		UNION ALL SELECT 'view or rule of', NULL, oid, ev_class, concat(ev_qual, ev_action) FROM pg_rewrite
			WHERE oid > 16383
		UNION ALL SELECT 'default of', NULL, oid, adrelid, adbin::text FROM pg_attrdef
		UNION ALL SELECT 'trigger', tgname, oid, tgrelid, tgqual::text FROM pg_trigger WHERE tgqual IS NOT NULL
	) e (kind, name, id, relation, tree) JOIN pg_class ON oid = relation
	UNION ALL SELECT 'constraint', conname, oid, connamespace, conbin::text FROM pg_constraint
	UNION ALL SELECT 'domain', typname, oid, typnamespace, typdefaultbin::text FROM pg_type
	UNION ALL SELECT 'function', proname, oid, pronamespace, proargdefaults::text FROM pg_proc
), expression AS MATERIALIZED (
	SELECT * FROM stored WHERE id > 16383 AND NOT pg_is_other_temp_schema(namespace)
		AND namespace <> pg_my_temp_schema()
		AND (kind = 'policy' OR tree LIKE ANY ('{"%:funcid 2077 %", "%:funcid 2078 %", "%:funcid 3294 %"}')))
SELECT 'setting', '', split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting
WHERE setdatabase IN (0, (SELECT datid FROM pg_stat_get_activity(pg_backend_pid())))
	AND setrole IN (0, (SELECT usesysid FROM pg_stat_get_activity(pg_backend_pid())))
UNION ALL SELECT DISTINCT 'constant', '', bytes
FROM expression, string_to_table(tree, ':constvalue ') part, split_part(part, ']', 1) bytes
WHERE length(bytes) < 1000 AND bytes NOT LIKE '%:%' AND bytes LIKE '% 46 %'
UNION ALL SELECT kind, name, left(CASE kind
	WHEN 'policy' THEN (SELECT concat(pg_get_expr(polqual, polrelid), ';', pg_get_expr(polwithcheck, polrelid))
		FROM pg_policy WHERE oid = id)
	WHEN 'view or rule of' THEN pg_get_ruledef(id)
	WHEN 'default of' THEN (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE oid = id)
	WHEN 'trigger' THEN pg_get_triggerdef(id)
	WHEN 'constraint' THEN pg_get_constraintdef(id)
	WHEN 'domain' THEN (SELECT typdefault FROM pg_type WHERE oid = id)
	ELSE pg_get_function_arguments(id) END, 1000000) FROM expression
WHERE tree LIKE '%:funcid 2078 %' OR kind = 'policy' AND tree ~ ':funcid (2077|3294) '
UNION ALL SELECT 'function', proname, left(coalesce(pg_get_function_sqlbody(oid), prosrc), 1000000) FROM pg_proc
WHERE oid > 16383 AND NOT pg_is_other_temp_schema(pronamespace) AND pronamespace <> pg_my_temp_schema()
	AND (prosrc ~* $r$set_config|current_setting|\mset\M[^=;]*[.%{$'"]|'\w+(\.\w+)+'$r$
		OR prosqlbody::text ~ ':funcid (2077|2078|3294) ')`

// definedNames has the custom parameters that the definitions of a database name.
type definedNames struct {
	sqlscan.Parameters

	obstacle error // set if one of the definitions computes a name for SET or set_config
}

func readDefinedNames(b backend) (found definedNames, err error) {
	if err := b.checkNoPendingResponse(); err != nil {
		return found, err
	}
	b.onRow = func(row []string) {
		switch kind, name, text := row[0], row[1], []byte(row[2]); kind {
		case "setting":
			found.Guess(text)
		case "constant":
			found.Guess(decodeConstant(row[2]))
		default:
			namePositions := found.Scan(text, nil)
			if found.obstacle == nil && (found.IsIncomplete || namePositions != nil) {
				found.obstacle = Obstacle(fmt.Sprintf("%s %q %s", kind, name, unknownName))
			}
		}
	}
	_, err = b.query(withTimeouts(append(newQuery(definitionSettingsSQL), newQuery(definitionsSQL)...)))
	return found, err
}

// decodeConstant returns the text of a constant in a stored expression, such as "a.b" for "7 [ 28 0 0 0 97 46 98".
func decodeConstant(printed string) (text []byte) {
	const headerFields = 6 // the length, the bracket, and the four bytes before a value of variable length
	fields := strings.Fields(printed)
	for _, field := range fields[min(headerFields, len(fields)):] {
		value, _ := strconv.Atoi(field)
		text = append(text, byte(value))
	}
	return text
}

// nameCache lets sessions share the result of readDefinedNames during a hold.
type nameCache struct {
	configured []string // the names that apply to every session
	reads      sync.Map // maps a nameKey to its *nameRead
}

// nameKey includes the user, so that no role can delay or alter what another role reads.
type nameKey struct{ database, user string }

type nameRead struct {
	definedNames

	mu           sync.Mutex // held during the query
	began, ended time.Time
	err          error
}

// get returns the custom parameters that a session may have without naming them. A read that began before idleSince is
// repeated, because it could miss a function that the session has called. So is a failed read, unless it has met a lock
// since parkedAt: any other error may concern only the session that has met it. No read begins after ctx has ended.
func (c *nameCache) get(
	ctx context.Context, b backend, key nameKey, idleSince, parkedAt time.Time,
) (names, guesses []string, _ error) {
	entry, _ := c.reads.LoadOrStore(key, new(nameRead))
	read := entry.(*nameRead)
	read.mu.Lock()
	defer read.mu.Unlock()
	if ctx.Err() != nil {
		return nil, nil, SlowProbeObstacle
	}
	isLocked := errors.Is(read.err, LockObstacle) && read.ended.After(parkedAt)
	if read.began.Before(idleSince) || read.err != nil && !isLocked {
		read.began = time.Now()
		read.definedNames, read.err = readDefinedNames(b)
		read.ended = time.Now()
	}
	names = slices.AppendSeq(slices.Clone(c.configured), maps.Keys(read.Names))
	return names, slices.Collect(maps.Keys(read.Guesses)), cmp.Or(read.err, read.obstacle)
}

// existingNamesSQL returns those of the space-separated names that have a value.
var existingNamesSQL = qualify(`SELECT n FROM @unnest(@string_to_array($1, ' ')) n
	WHERE @current_setting(n, true) IS NOT NULL`)

// confirmGuesses returns the guesses that are parameters. It omits an extension's parameter that the session's role may
// not read, which it finds by halving the list.
func confirmGuesses(b backend, guesses []string) (names []string, _ error) {
	if len(guesses) == 0 {
		return nil, nil
	}
	responses, err := b.run(newQuery(existingNamesSQL, strings.Join(guesses, " ")))
	switch {
	case err != nil:
		return nil, err
	case responses[0].err == nil:
		return responses[0].listFirstColumn(), nil
	case responses[0].err.Code != stateInsufficientPrivilege:
		return nil, newObstacle("reading its state", responses[0].err)
	case len(guesses) == 1:
		return nil, nil
	}
	for half := range slices.Chunk(guesses, (len(guesses)+1)/2) {
		found, err := confirmGuesses(b, half)
		if err != nil {
			return nil, err
		}
		names = append(names, found...)
	}
	return names, nil
}
