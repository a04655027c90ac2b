package session

import (
	"bytes"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/sqlscan"
	"matriarch/internal/proxy/wire"
)

// observedState collects the state of a session that only its messages reveal.
type observedState struct {
	parameters                   sqlscan.Parameters
	namePositions                map[string][]int // by statement, the bind parameters that are names for set_config
	unnamed                      []byte           // the SQL of the unnamed statement
	hasUnnamed, isUnnamedTooLong bool
}

// needsBody reports whether record must see a message of this type.
func (r *observedState) needsBody(messageType byte) bool {
	return messageType == 'Q' || messageType == 'P' || messageType == 'B' && len(r.namePositions) > 0
}

func cutString(b []byte) (text, rest []byte) {
	text, rest, _ = bytes.Cut(b, []byte{0})
	return text, rest
}

// record examines a client's message. If m is only the beginning of the message, readMore supplies the other parts.
func (r *observedState) record(m wire.Message, readMore func() []byte) (replacesUnnamed bool) {
	switch first, rest := cutString(m.Body()); m.Type() {
	case 'Q':
		r.hasUnnamed = false
		if r.parameters.Scan(m.Body(), readMore) != nil { // EXECUTE passes its arguments without a Bind.
			r.parameters.IsIncomplete = true
		}
	case 'P':
		replacesUnnamed = len(first) == 0
		if replacesUnnamed {
			sql, _ := cutString(rest)
			r.unnamed = append(r.unnamed[:0], sql...)
			r.hasUnnamed = true
			r.isUnnamedTooLong = readMore != nil
		}
		r.setNamePositions(string(first), r.parameters.Scan(rest, readMore))
	case 'B':
		statement, _ := cutString(rest)
		if numbers := r.namePositions[string(statement)]; numbers != nil {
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
		delete(r.namePositions, statement)
	case len(r.namePositions) >= maxStatements || len(statement) > maxStatementName:
		r.parameters.IsIncomplete = true
	case r.namePositions == nil:
		r.namePositions = map[string][]int{statement: numbers}
	default:
		r.namePositions[statement] = numbers
	}
}

func (r *observedState) recordBind(m wire.Message, numbers []int) {
	var bind pgproto3.Bind
	if bind.Decode(m.Body()) != nil || slices.Max(numbers) > len(bind.Parameters) {
		r.parameters.IsIncomplete = true
		return
	}
	for _, number := range numbers {
		r.parameters.Add(string(bind.Parameters[number-1]))
	}
}
