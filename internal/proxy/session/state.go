package session

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// qualify makes SQL independent of the session's search_path. It expands "@" to the schema pg_catalog, and "[=]" to
// that schema's operator.
var qualify = strings.NewReplacer("@", "pg_catalog.", "[=]", "OPERATOR(pg_catalog.=)",
	"[>]", "OPERATOR(pg_catalog.>)").Replace

// settingsSQL returns rows of a kind, a name and a value. Its argument lists the names that pg_settings may hide. The
// last row has the OIDs of the session's roles, because another role may have taken a name. A row of the kind
// "parameter grants" calls for checkNoGrantedPlaceholder.
var settingsSQL = qualify(`WITH listed AS (SELECT name, setting, source FROM @pg_show_all_settings())
SELECT CASE WHEN source [=] 'session' THEN 'set' ELSE 'inherited' END, name, setting FROM listed
	WHERE source [=] ANY ('{session,client,user,database,"database user",global}')
	AND NOT name [=] ANY ('{transaction_isolation,transaction_read_only,transaction_deferrable}')
UNION ALL SELECT 'hidden', n, @current_setting(n, true) FROM @unnest(@string_to_array($1, ' ')) n
	WHERE @current_setting(n, true) IS NOT NULL AND NOT n [=] ANY (SELECT @lower(name) FROM listed)
UNION ALL SELECT 'parameter grants', '', '' WHERE @pg_relation_size(@to_regclass('@pg_parameter_acl')) [>] 0
UNION ALL SELECT 'identity', 'identity', @concat_ws(' ', @quote_ident(session_user)::@regrole::@oid,
	@quote_ident(current_user)::@regrole::@oid)`)

// stateSQL adds the prepared statements and the obstacles. Every session counts as a caller of set_user, because a
// missed call would give a session back the privileges that it has dropped. The SQL command PREPARE is an obstacle,
// because another role's function may have run it, and parsing its statement again can run that role's code.
var stateSQL = settingsSQL + qualify(`
UNION ALL SELECT 'parse', name, statement FROM @pg_prepared_statement() WHERE NOT from_sql
UNION ALL SELECT 'obstacle', 'it has used the SQL command PREPARE', '' FROM @pg_prepared_statement() WHERE from_sql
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

// grantedPlaceholderSQL returns a listed placeholder on which the session's user has the privilege SET. Another role
// may have set the value, for example in a SECURITY DEFINER function, and the restored value would have the user's
// privilege. The query needs PostgreSQL 15.
var grantedPlaceholderSQL = qualify(`SELECT parname FROM @pg_parameter_acl
	WHERE parname [=] ANY (@string_to_array($1, ' ')) AND @has_parameter_privilege(session_user, parname, 'SET')
	AND @current_setting(parname, true) IS NOT NULL AND NOT parname [=] ANY (SELECT @lower(name) FROM @pg_settings)`)

// checkNoGrantedPlaceholder returns an obstacle if grantedPlaceholderSQL finds one of the space-separated names.
func checkNoGrantedPlaceholder(b backend, names string) error {
	granted, err := b.query(newQuery(grantedPlaceholderSQL, names))
	if err == nil && len(granted) > 0 {
		return Obstacle("its user has the privilege SET on one of its custom parameters")
	}
	return err
}

// state is everything that moves with a session. Its exported fields are part of exportedState.
type state struct {
	operation   string // the ID of the switchover or restart for which the state was read
	namedParses int    // that of observedState when the state was read
	HiddenNames string // the argument of settingsSQL
	Settings    []setting
	Statements  []statement
	Position    string // for a reader that is handed off, the LSN that its server had reached
}

type setting struct{ Kind, Name, Value string }

type statement struct {
	Name, SQL string
	Described response
}

func joinNames(lists ...[]string) string {
	names := slices.Concat(lists...)
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

// queryState returns the rows of stateSQL, and the guesses that are parameters. That takes one round trip. If anything
// in it fails, the steps are repeated one by one.
func queryState(b backend, names, guesses []string) (rows [][]string, confirmed []string, _ error) {
	echo, isAnswer := newEcho()
	answers, err := b.run(echo, newQuery(existingNamesSQL, joinNames(guesses)),
		newQuery(stateSQL, joinNames(names, guesses)))
	if err == nil && isAnswer(answers[0]) && answers[1].err == nil && answers[2].err == nil {
		return answers[2].rows, answers[1].listFirstColumn(), nil
	}
	if err != nil && !errors.Is(err, errStateTooLarge) {
		return nil, nil, err
	}
	if err := b.checkNoPendingResponse(); err != nil {
		return nil, nil, err
	}
	confirmed, err = confirmGuesses(b, guesses)
	if err == nil {
		rows, err = b.query(newQuery(stateSQL, joinNames(names, confirmed)))
	}
	return rows, confirmed, err
}

// readState reads the state of an idle session, which may have the listed custom parameters without naming them.
func readState(b backend, r *observedState, otherNames, otherGuesses []string) (s state, _ error) {
	names := slices.AppendSeq(append(otherNames, "session_authorization", "role"), maps.Keys(r.Parameters.Names))
	rows, confirmed, err := queryState(b, names, slices.AppendSeq(otherGuesses, maps.Keys(r.Parameters.Guesses)))
	if err != nil {
		return s, err
	}
	s.HiddenNames = joinNames(names, confirmed)
	s.namedParses = r.namedParses
	for _, row := range rows {
		switch kind, name, text := row[0], row[1], row[2]; {
		case kind == "obstacle":
			return s, Obstacle(name)
		case kind == "parameter grants":
			if err := checkNoGrantedPlaceholder(b, s.HiddenNames); err != nil {
				return s, err
			}
		case kind == "temporary schema":
			if objects, err := b.query(newQuery(temporaryObjectSQL)); err != nil || len(objects) > 0 {
				return s, cmp.Or[error](err, Obstacle("it has temporary objects"))
			}
		case kind != "parse":
			s.Settings = append(s.Settings, setting{kind, name, text})
			if strings.Contains(name, ".") {
				s.HiddenNames += " " + name // A new backend may not have loaded the extension.
				r.Parameters.Add(name)      // The next move needs the name too.
			}
		case name != ownStatement:
			s.Statements = append(s.Statements, statement{Name: name, SQL: text})
		}
	}
	if r.HasUnnamed {
		s.Statements = append(s.Statements, statement{SQL: string(r.Unnamed)})
	}
	return s, nil
}

// runForStatements sends one request for each statement, and passes each response to check.
func runForStatements(
	b backend, statements []statement, build func(statement) request, check func(*statement, response) error,
) error {
	const batchSize = 10 // Each statement of a batch may wait for a lock.
	for batch := range slices.Chunk(statements, batchSize) {
		var requests []request
		for _, st := range batch {
			requests = append(requests, withTimeouts(build(st)))
		}
		responses, err := b.run(requests...)
		for i := 0; i < len(responses) && err == nil; i++ {
			err = check(&batch[i], responses[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkValid returns an obstacle if the server has rejected the statement. Omitting a named statement would change the
// error by which drivers learn that they must prepare it again. An invalid unnamed statement is no obstacle, because
// drivers parse that statement for each use.
func (st *statement) checkValid(r response) error {
	isInvalid := r.err != nil &&
		slices.Contains([]string{"26000", "0A000", "3F000", "42P01", "42703", "42704", "42804", "42883"}, r.err.Code)
	switch {
	case r.err == nil || isInvalid && st.Name == "":
		return nil
	case isInvalid:
		return Obstacle("one of its prepared statements is no longer valid (SQLSTATE " + r.err.Code + ")")
	}
	return newObstacle("checking a prepared statement", r.err)
}

// reuseDescriptions takes the types of the named statements from an earlier state, which may be nil, if the session
// still has the same statements and parameters. Only a Parse message can replace a statement, and its types are fixed.
func (s *state) reuseDescriptions(earlier *state) {
	isSame := func(a, b statement) bool { return a.Name == b.Name && a.SQL == b.SQL }
	if earlier != nil && earlier.namedParses == s.namedParses && slices.Equal(earlier.Settings, s.Settings) &&
		slices.EqualFunc(earlier.listNamed(), s.listNamed(), isSame) {
		copy(s.Statements, earlier.listNamed())
	}
}

// describeStatements records the types of the statements that have none yet, which come last. It omits an unnamed
// statement that no longer works.
func (s *state) describeStatements(b backend, isUnnamedUnknown bool) error {
	first := slices.IndexFunc(s.Statements, func(st statement) bool { return st.Described.Columns == nil })
	if first < 0 {
		return nil
	}
	size := 0
	describe := func(st statement) request { return request{&pgproto3.Describe{ObjectType: 'S', Name: st.Name}} }
	err := runForStatements(b, s.Statements[first:], describe, func(st *statement, r response) error {
		st.Described = r
		size += len(r.Columns) + 4*len(r.ParameterTypes)
		switch {
		case r.err == nil && st.Name == "" && isUnnamedUnknown:
			return Obstacle("its unnamed statement is too long, or followed an error")
		case size > maxStateSize:
			return errStateTooLarge
		}
		return st.checkValid(r)
	})
	s.Statements = slices.DeleteFunc(s.Statements, func(st statement) bool { return st.Described.err != nil })
	return err
}

// parseStatementsAgain lets a dry run find the invalid statements that return no rows, which Describe accepts.
func (s state) parseStatementsAgain(b backend) error {
	parse := func(st statement) request {
		return request{
			closeOwnStatement,
			&pgproto3.Parse{Name: ownStatement, Query: st.SQL, ParameterOIDs: st.Described.ParameterTypes},
		}
	}
	return runForStatements(b, s.Statements, parse, (*statement).checkValid)
}

var (
	setSQL = qualify("SELECT @set_config($1, $2, false)")
	// setIfDifferentSQL needs no privilege for a value that the session has merely inherited.
	setIfDifferentSQL = setSQL + qualify(" WHERE (@current_setting($1, true) [=] $2) IS NOT TRUE")
	// dropPrivilegesSQL selects the session's user, or for a superuser a role without privileges on parameters. It
	// applies until the next Sync.
	dropPrivilegesSQL = qualify(`SELECT @set_config('role', CASE WHEN EXISTS (SELECT FROM @pg_roles
		WHERE rolname [=] session_user AND rolsuper) THEN 'pg_signal_backend' ELSE 'none' END, true)`)
	// setInheritedSQL is for an extension that is not loaded yet, whose inherited value may be spelled differently.
	setInheritedSQL = setIfDifferentSQL + qualify(" AND NOT $1 [=] ANY (SELECT name FROM @pg_settings)")
)

// restoreOrder sets client_encoding first, because the other values use it, and the role last, because it may drop
// privileges.
var restoreOrder = map[string]int{"client_encoding": -1, "session_authorization": 1, "role": 2}

// restore gives a new backend the state, and verifies the result.
func (s state) restore(b backend) error {
	settings := slices.SortedStableFunc(slices.Values(s.Settings), func(a, b setting) int {
		return cmp.Compare(restoreOrder[a.Name], restoreOrder[b.Name])
	})
	var requests []request
	wanted, placeholders := map[string]string{}, ""
	for _, p := range settings {
		wanted[p.Name] = p.Value
		switch {
		case p.Kind == "set":
			requests = append(requests, newQuery(setSQL, p.Name, p.Value))
		case p.Kind == "hidden" && strings.Contains(p.Name, "."):
			// This placeholder may belong to a library that is not loaded. Any role can set it, and PostgreSQL checks
			// that role's privileges only when it loads the library. The proxy does not know the role.
			placeholders += " " + p.Name
			requests = append(requests,
				append(newQuery(dropPrivilegesSQL), newQuery(setIfDifferentSQL, p.Name, p.Value)...))
		case p.Kind == "hidden":
			requests = append(requests, newQuery(setIfDifferentSQL, p.Name, p.Value))
		case strings.Contains(p.Name, "."):
			requests = append(requests, newQuery(setInheritedSQL, p.Name, p.Value))
		}
	}
	responses, err := b.run(append(requests, newQuery(settingsSQL, s.HiddenNames))...)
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
		if row[0] != "parameter grants" {
			restored[row[1]] = row[2]
		} else if err := checkNoGrantedPlaceholder(b, placeholders); err != nil { // The grant may be new.
			return err
		}
	}
	if wanted["identity"] != restored["identity"] {
		return Obstacle("another role has taken the name of its role")
	}
	if !maps.Equal(wanted, restored) {
		return Obstacle("the parameters of its role or database have changed since its login")
	}
	return s.restoreStatements(b)
}

// listNamed returns the statements without the unnamed one, which comes last.
func (s state) listNamed() []statement {
	return slices.DeleteFunc(append([]statement{}, s.Statements...), func(st statement) bool { return st.Name == "" })
}

func (s state) restoreUnnamed(b backend) error {
	return state{Statements: s.Statements[len(s.listNamed()):]}.restoreStatements(b)
}

func (s state) restoreStatements(b backend) error {
	var requests []request
	for _, st := range s.Statements {
		prepare := request{&pgproto3.Parse{Name: st.Name, Query: st.SQL, ParameterOIDs: st.Described.ParameterTypes}}
		requests = append(requests, append(prepare, &pgproto3.Describe{ObjectType: 'S', Name: st.Name}))
	}
	responses, err := b.run(requests...)
	for i, r := range responses {
		switch before := s.Statements[i].Described; {
		case r.err != nil:
			err = cmp.Or(err, s.Statements[i].checkValid(r))
		case hasSameColumns(r.Columns, before.Columns) && slices.Equal(r.ParameterTypes, before.ParameterTypes):
		case s.Statements[i].Name == "": // See checkValid.
			_, closeErr := b.run(request{closeUnnamed})
			err = cmp.Or(err, closeErr)
		default:
			return Obstacle("the types of a prepared statement have changed")
		}
	}
	return err
}
