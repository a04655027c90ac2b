package session

import (
	"bytes"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/sqlscan"
	"matriarch/internal/proxy/wire"
)

// observedState collects the state of a session that only its messages reveal. It is part of exportedState.
type observedState struct {
	Parameters                   sqlscan.Parameters
	NamePositions                map[string][]int // by statement, the bind parameters that are names for set_config
	Unnamed                      []byte           // the SQL of the unnamed statement
	HasUnnamed, IsUnnamedTooLong bool

	namedParses int // counts the Parse messages for named statements
}

// needsBody reports whether record must see a message of this type.
func (r *observedState) needsBody(messageType byte) bool {
	return messageType == 'Q' || messageType == 'P' ||
		messageType == 'B' && (len(r.NamePositions) > 0 || r.Parameters.BindsLocalName)
}

func cutString(b []byte) (text, rest []byte) {
	text, rest, _ = bytes.Cut(b, []byte{0})
	return text, rest
}

// record examines a client's message. If m is only the beginning of the message, readMore supplies the other parts.
func (r *observedState) record(m wire.Message, readMore func() []byte) (replacesUnnamed bool) {
	switch first, rest := cutString(m.Body()); m.Type() {
	case 'Q':
		r.HasUnnamed = false
		if r.Parameters.Scan(m.Body(), readMore) != nil { // EXECUTE passes its arguments without a Bind.
			r.Parameters.IsIncomplete = true
		}
	case 'P':
		replacesUnnamed = len(first) == 0
		if replacesUnnamed {
			sql, _ := cutString(rest)
			r.Unnamed = append(r.Unnamed[:0], sql...)
			r.HasUnnamed = true
			r.IsUnnamedTooLong = readMore != nil
		} else {
			r.namedParses++
		}
		r.setNamePositions(string(first), r.Parameters.Scan(rest, readMore))
	case 'B':
		if r.Parameters.BindsLocalName && bytes.Contains(bytes.ToLower(rest), []byte("client_min_messages")) {
			r.Parameters.MayHideWarnings = true
		}
		statement, _ := cutString(rest)
		if numbers := r.NamePositions[string(statement)]; numbers != nil {
			r.recordBind(m, numbers)
		}
	}
	return replacesUnnamed
}

// setNamePositions records the result of a Parse. A Close removes nothing, because the server skips it after an error.
func (r *observedState) setNamePositions(statement string, numbers []int) {
	const maxStatements, maxStatementName = 1000, 63
	switch {
	case numbers == nil:
		delete(r.NamePositions, statement)
	case len(r.NamePositions) >= maxStatements || len(statement) > maxStatementName:
		r.Parameters.IsIncomplete = true
	case r.NamePositions == nil:
		r.NamePositions = map[string][]int{statement: numbers}
	default:
		r.NamePositions[statement] = numbers
	}
}

func (r *observedState) recordBind(m wire.Message, numbers []int) {
	var bind pgproto3.Bind
	if bind.Decode(m.Body()) != nil || slices.Max(numbers) > len(bind.Parameters) {
		r.Parameters.IsIncomplete = true
		return
	}
	for _, number := range numbers {
		r.Parameters.Add(string(bind.Parameters[number-1]))
	}
}
