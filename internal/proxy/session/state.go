package session

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/sqlscan"
)

// qualify makes SQL independent of the session's search_path. It expands "@" to the schema pg_catalog, and "[=]" to
// that schema's operator.
var qualify = strings.NewReplacer("@", "pg_catalog.", "[=]", "OPERATOR(pg_catalog.=)",
	"[>]", "OPERATOR(pg_catalog.>)").Replace

// settingsSQL returns rows of a kind, a name and a value. Its argument lists the names that pg_settings may hide.
var settingsSQL = qualify(`WITH listed AS (SELECT name, setting, source FROM @pg_show_all_settings())
SELECT CASE WHEN source [=] 'session' THEN 'set' ELSE 'inherited' END, name, setting FROM listed
	WHERE source [=] ANY ('{session,client,user,database,"database user",global}')
	AND NOT name [=] ANY ('{transaction_isolation,transaction_read_only,transaction_deferrable}')
UNION ALL SELECT 'hidden', n, @current_setting(n, true) FROM @unnest(@string_to_array($1, ' ')) n
	WHERE @current_setting(n, true) IS NOT NULL AND NOT n [=] ANY (SELECT @lower(name) FROM listed)`)

// stateSQL adds the prepared statements and the obstacles. The check for set_user does not rely on sqlscan, because a
// missed call would give a session back the privileges that it has dropped.
var stateSQL = settingsSQL + qualify(`
UNION ALL SELECT CASE WHEN from_sql THEN 'prepare' ELSE 'parse' END, name, statement FROM @pg_prepared_statement()
UNION ALL SELECT 'temporary schema', '', '' WHERE @pg_my_temp_schema() [>] 0
UNION ALL SELECT 'obstacle', 'the extension set_user may have changed its privileges', ''
	FROM @pg_extension WHERE extname [=] 'set_user'
UNION ALL SELECT 'obstacle', 'it has a temporary replication slot', ''
	FROM @pg_get_replication_slots() WHERE active_pid [=] @pg_backend_pid()
UNION ALL SELECT 'obstacle', 'it holds an advisory lock', ''
	FROM @pg_lock_status() WHERE locktype [=] 'advisory' AND pid [=] @pg_backend_pid()
UNION ALL SELECT 'obstacle', 'it has a cursor WITH HOLD', '' FROM @pg_cursor() WHERE is_holdable
UNION ALL SELECT 'obstacle', 'it uses LISTEN', '' FROM @pg_listening_channels()`)

// temporaryObjectSQL is a query of its own because planning it is slow, and few sessions need it.
var temporaryObjectSQL = qualify(`SELECT FROM @pg_depend
	WHERE refclassid [=] '@pg_namespace'::@regclass AND refobjid [=] @pg_my_temp_schema() LIMIT 1`)

// state is everything that moves with a session.
type state struct {
	hiddenNames string // the argument of settingsSQL
	settings    []setting
	statements  []statement
	// mayResolveNamesDifferently means that a statement which fails now may work in the next transaction, with another
	// search path or with a new temporary table.
	mayResolveNamesDifferently bool
}

type setting struct{ kind, name, value string }

type statement struct {
	name, sql string
	isFromSQL bool
	described response
}

// singlePrepare matches a query string that has nothing but one PREPARE. PostgreSQL records the whole string.
var singlePrepare = regexp.MustCompile(`(?i)^\s*prepare\s[^;]*[;\s]*$`)

// readState reads the state of an idle session. formerParameters has the names from replaced definitions.
func readState(
	b backend, r *observedState, catalog *sqlscan.Catalog, formerParameters []string, skipped statementChanges,
) (s state, _ error) {
	names := slices.AppendSeq([]string{"session_authorization", "role"}, maps.Keys(catalog.Shared.Parameters))
	names = slices.AppendSeq(append(names, formerParameters...), maps.Keys(r.effects.Parameters))
	slices.Sort(names)
	s.hiddenNames = strings.Join(slices.Compact(names), " ")
	s.mayResolveNamesDifferently = r.effects.SetsSearchPath || catalog.Shared.SetsSearchPath
	rows, err := b.query(newQuery(stateSQL, s.hiddenNames))
	if err != nil {
		return s, err
	}
	for _, row := range rows {
		switch kind, name, text := row[0], row[1], row[2]; {
		case kind == "obstacle":
			return s, Obstacle(name)
		case kind == "temporary schema":
			if objects, err := b.query(newQuery(temporaryObjectSQL)); err != nil || len(objects) > 0 {
				return s, cmp.Or[error](err, Obstacle("it has temporary objects"))
			}
			s.mayResolveNamesDifferently = true
		case kind == "prepare" && !singlePrepare.MatchString(text):
			return s, Obstacle("it sent a PREPARE together with other SQL")
		case kind != "prepare" && kind != "parse":
			s.settings = append(s.settings, setting{kind, name, text})
			if kind != "hidden" && strings.Contains(name, ".") { // A new backend may not have loaded the extension.
				s.hiddenNames += " " + name
				r.effects.AddParameter(name) // The next move needs the name too.
			}
		case name != ownStatement:
			s.statements = append(s.statements, statement{name: name, sql: text, isFromSQL: kind == "prepare"})
		}
	}
	if r.hasUnnamed {
		s.statements = append(s.statements, statement{sql: string(r.unnamed)})
	}
	err = s.describeStatements(b, skipped.replacesUnnamed || r.isUnnamedTooLong)
	return s, err
}

// describeStatements records the types of each statement, and omits the statements that no longer work.
func (s *state) describeStatements(b backend, isUnnamedUnknown bool) error {
	const batchSize = 10 // Each statement of a batch may wait for a lock.
	size := 0
	for batch := range slices.Chunk(s.statements, batchSize) {
		var requests []request
		for _, st := range batch {
			requests = append(requests, withTimeouts(request{&pgproto3.Describe{ObjectType: 'S', Name: st.name}}))
		}
		responses, err := b.run(requests...)
		if err != nil {
			return err
		}
		for i, r := range responses {
			batch[i].described = r
			switch size += len(r.columns) + 4*len(r.parameterTypes); {
			case r.err != nil && !s.mayOmit(batch[i], r.err):
				return newObstacle("describing a prepared statement", r.err)
			case r.err == nil && batch[i].name == "" && isUnnamedUnknown:
				return Obstacle("its unnamed statement is too long, or followed an error")
			case size > maxStateSize:
				return errStateTooLarge
			case r.err != nil: // The message can be as long as the statement.
				batch[i].described.err = &pgconn.PgError{Code: r.err.Code}
			}
		}
	}
	s.statements = slices.DeleteFunc(s.statements, func(st statement) bool { return st.described.err != nil })
	return nil
}

// mayOmit reports whether an error means that a statement does not exist, or no longer fits the schema. The client gets
// an error for its next use, with or without a move.
func (s state) mayOmit(st statement, err *pgconn.PgError) bool {
	return (st.name == "" || !s.mayResolveNamesDifferently) &&
		slices.Contains([]string{"26000", "0A000", "3F000", "42P01", "42703", "42704", "42804", "42883"}, err.Code)
}

var (
	setSQL = qualify("SELECT @set_config($1, $2, false)")
	// setIfDifferentSQL needs no privilege for a value that the session has merely inherited.
	setIfDifferentSQL = setSQL + qualify(" WHERE (@current_setting($1, true) [=] $2) IS NOT TRUE")
	// setPlaceholderSQL is for an extension that is not loaded yet, whose inherited value may be spelled differently.
	setPlaceholderSQL = setIfDifferentSQL + qualify(" AND NOT $1 [=] ANY (SELECT name FROM @pg_settings)")
)

// restoreOrder sets client_encoding first, because the other values use it, and the role last, because it may drop
// privileges.
var restoreOrder = map[string]int{"client_encoding": -1, "session_authorization": 1, "role": 2}

// restore gives a new backend the state, and verifies the result.
func (s state) restore(b backend) error {
	slices.SortStableFunc(s.settings, func(a, b setting) int {
		return cmp.Compare(restoreOrder[a.name], restoreOrder[b.name])
	})
	var requests []request
	wanted := map[string]string{}
	for _, p := range s.settings {
		wanted[p.name] = p.value
		switch {
		case p.kind == "set":
			requests = append(requests, newQuery(setSQL, p.name, p.value))
		case p.kind == "hidden":
			requests = append(requests, newQuery(setIfDifferentSQL, p.name, p.value))
		case strings.Contains(p.name, "."):
			requests = append(requests, newQuery(setPlaceholderSQL, p.name, p.value))
		}
	}
	responses, err := b.run(append(requests, newQuery(settingsSQL, s.hiddenNames))...)
	if err != nil {
		return err
	}
	for _, r := range responses {
		if r.err != nil {
			return fmt.Errorf("a parameter could not be restored: %w", r.err)
		}
	}
	restored := map[string]string{}
	for _, row := range responses[len(requests)].rows {
		restored[row[1]] = row[2]
	}
	if !maps.Equal(wanted, restored) {
		return Obstacle("the parameters of its role or database have changed since its login")
	}
	return s.restoreStatements(b)
}

func (s state) restoreStatements(b backend) error {
	var requests []request
	for _, st := range s.statements {
		prepare := request{&pgproto3.Parse{Name: st.name, Query: st.sql, ParameterOIDs: st.described.parameterTypes}}
		if st.isFromSQL {
			prepare = newQuery(st.sql)
		}
		requests = append(requests, append(prepare, &pgproto3.Describe{ObjectType: 'S', Name: st.name}))
	}
	responses, err := b.run(requests...)
	for i, r := range responses {
		switch before := s.statements[i].described; {
		// Describe validates only statements that return rows, so this statement may already have been invalid.
		case r.err != nil && s.mayOmit(s.statements[i], r.err) && bytes.HasPrefix(before.columns, []byte("n")):
		case r.err != nil:
			return fmt.Errorf("a prepared statement could not be restored: %w", r.err)
		case !bytes.Equal(r.columns, before.columns) || !slices.Equal(r.parameterTypes, before.parameterTypes):
			return Obstacle("the types of a prepared statement have changed")
		}
	}
	return err
}
