package session

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// setConfigOID identifies set_config in a FunctionCall.
const setConfigOID = 2078

// observedState collects the state of a session that only the client's messages reveal.
type observedState struct {
	names                        parameterNames
	namePositions                map[string][]int // by statement, the bind parameters that are names for set_config
	unnamed                      []byte           // the SQL of the unnamed statement
	hasUnnamed, isUnnamedTooLong bool
}

// needsBody reports whether record must see a message of this type.
func (r *observedState) needsBody(messageType byte) bool {
	return messageType == 'Q' || messageType == 'P' || messageType == 'F' ||
		len(r.namePositions) > 0 && (messageType == 'B' || messageType == 'C')
}

func cutString(b []byte) (text, rest []byte) {
	text, rest, _ = bytes.Cut(b, []byte{0})
	return text, rest
}

// record examines a message, or the beginning of a long one. It reports whether the unnamed statement was replaced.
func (r *observedState) record(m wire.Message, isWhole bool) (replacesUnnamed bool) {
	switch first, rest := cutString(m.Body()); m.Type() {
	case 'Q':
		r.names.scanUnbound(first)
		r.hasUnnamed = false
	case 'P':
		sql, _ := cutString(rest)
		if replacesUnnamed = len(first) == 0; replacesUnnamed {
			r.unnamed, r.hasUnnamed, r.isUnnamedTooLong = append(r.unnamed[:0], sql...), true, !isWhole
			delete(r.namePositions, "")
		}
		r.addNamePositions(first, r.names.scan(sql))
	case 'B':
		statement, _ := cutString(rest)
		if numbers := r.namePositions[string(statement)]; numbers != nil {
			r.recordBind(m, numbers)
		}
	case 'C':
		if name, isStatement := bytes.CutPrefix(first, []byte("S")); isStatement {
			delete(r.namePositions, string(name))
		}
	case 'F':
		if len(m.Body()) >= 4 && binary.BigEndian.Uint32(m.Body()) == setConfigOID {
			r.names.isIncomplete = true
		}
	}
	return replacesUnnamed
}

func (r *observedState) addNamePositions(statement []byte, numbers []int) {
	const maxPerStatement = 100
	if len(numbers) == 0 {
		return
	}
	numbers = slices.Compact(slices.Sorted(slices.Values(append(numbers, r.namePositions[string(statement)]...))))
	if len(r.namePositions) >= maxNames || len(statement) > maxNameLength || len(numbers) > maxPerStatement {
		r.names.isIncomplete = true
		return
	}
	if r.namePositions == nil {
		r.namePositions = map[string][]int{}
	}
	r.namePositions[string(statement)] = slices.Clone(numbers)
}

func (r *observedState) recordBind(m wire.Message, numbers []int) {
	var bind pgproto3.Bind
	if bind.Decode(m.Body()) != nil || slices.Max(numbers) > len(bind.Parameters) {
		r.names.isIncomplete = true
		return
	}
	for _, number := range numbers {
		r.names.add(string(bind.Parameters[number-1]))
	}
}
