package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"matriarch/internal/proxy/sqlscan"
)

const unknownName = "may have set a parameter whose name is unknown"

// definitionSettingsSQL overrides the parameters that affect definitionsSQL, until the next Sync. It returns no row.
var definitionSettingsSQL = qualify(`SELECT FROM @json_each_text('{"search_path": "pg_catalog, pg_temp",
	"client_encoding": "SQL_ASCII", "quote_all_identifiers": "off", "jit": "off"}')
WHERE @set_config(key, value, true) IS NULL`)

// definitionsSQL returns the kind, name and text of the functions and policies that may name a parameter. It omits the
// objects of initdb, whose OIDs end at 16383, and temporary objects, which any role can create. Only the expressions
// that call current_setting or set_config are printed, because printing one locks its tables.
const definitionsSQL = `WITH call (pattern) AS (SELECT ':funcid (2077|2078|3294) '::text)
SELECT 'function', proname, left(coalesce(pg_get_function_sqlbody(oid), prosrc), 1000000) FROM pg_proc
WHERE oid > 16383 AND NOT pg_is_other_temp_schema(pronamespace) AND pronamespace <> pg_my_temp_schema()
	AND (prosrc ~* 'set_config|current_setting|[[:<:]]set[[:>:]][^=;]*[.]' OR prosqlbody::text ~ (TABLE call))
UNION ALL SELECT 'policy', polname,
	left(concat(pg_get_expr(polqual, polrelid), ';', pg_get_expr(polwithcheck, polrelid)), 1000000) FROM pg_policy
WHERE CASE WHEN polrelid NOT IN (SELECT oid FROM pg_class WHERE relpersistence = 't')
	THEN concat(polqual, polwithcheck) ~ (TABLE call) END`

// definedNames has the custom parameters that the functions and policies of a database name.
type definedNames struct {
	sqlscan.Parameters

	obstacle error // set if one of the definitions computes a name for set_config
}

func readDefinedNames(b backend) (found definedNames, err error) {
	b.onRow = func(row []string) {
		namePositions := found.Scan([]byte(row[2]), nil)
		if found.obstacle == nil && (found.IsIncomplete || namePositions != nil) {
			found.obstacle = Obstacle(fmt.Sprintf("%s %q %s", row[0], row[1], unknownName))
		}
	}
	_, err = b.query(withTimeouts(append(newQuery(definitionSettingsSQL), newQuery(definitionsSQL)...)))
	return found, err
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
func (c *nameCache) get(ctx context.Context, b backend, key nameKey, idleSince, parkedAt time.Time) ([]string, error) {
	entry, _ := c.reads.LoadOrStore(key, new(nameRead))
	read := entry.(*nameRead)
	read.mu.Lock()
	defer read.mu.Unlock()
	if ctx.Err() != nil {
		return nil, SlowProbeObstacle
	}
	isLocked := errors.Is(read.err, LockObstacle) && read.ended.After(parkedAt)
	if read.began.Before(idleSince) || read.err != nil && !isLocked {
		read.began = time.Now()
		read.definedNames, read.err = readDefinedNames(b)
		read.ended = time.Now()
	}
	return slices.AppendSeq(slices.Clone(c.configured), maps.Keys(read.Names)), cmp.Or(read.err, read.obstacle)
}
