package session

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/sqlscan"
	"matriarch/internal/proxy/wire"
)

// largeObjectFunctions has the OIDs of lo_open, loread and the like, which drivers call with a FunctionCall message.
var largeObjectFunctions = []uint32{715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172}

// backslashEncodings lists the client encodings in which the byte of a backslash can be part of another character.
var backslashEncodings = []string{"SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "GB18030", "JOHAB"}

// observedState collects the state of a session that only its messages reveal.
type observedState struct {
	effects                      sqlscan.Effects
	namePositions                map[string][]int // by statement, the bind parameters that are names for set_config
	unnamed                      []byte           // the SQL of the unnamed statement
	hasUnnamed, isUnnamedTooLong bool
	// mayMisreadBackslash means that the session has had settings under which sqlscan can misread the end of a string.
	// Only the server's goroutine uses this field.
	mayMisreadBackslash bool
}

// statementChanges says which records of an observedState are wrong if the server skips a Parse or a Close, as it does
// after an error.
type statementChanges struct{ replacesUnnamed, dropsNamePositions bool }

// needsBody reports whether record must see a message of this type.
func (r *observedState) needsBody(messageType byte) bool {
	return messageType == 'Q' || messageType == 'P' || messageType == 'F' ||
		len(r.namePositions) > 0 && (messageType == 'B' || messageType == 'C')
}

func cutString(b []byte) (text, rest []byte) {
	text, rest, _ = bytes.Cut(b, []byte{0})
	return text, rest
}

// record examines a client's message. If m is only the beginning of the message, readMore supplies the other parts.
func (r *observedState) record(m wire.Message, readMore func() []byte) (changes statementChanges) {
	switch first, rest := cutString(m.Body()); m.Type() {
	case 'Q':
		if r.hasUnnamed = false; r.effects.Scan(m.Body(), readMore) != nil {
			r.effects.AddRisk(sqlscan.ComputedName)
		}
	case 'P':
		if len(first) == 0 {
			sql, _ := cutString(rest)
			r.unnamed, r.hasUnnamed, r.isUnnamedTooLong = append(r.unnamed[:0], sql...), true, readMore != nil
			changes = statementChanges{replacesUnnamed: true, dropsNamePositions: r.dropNamePositions(first)}
		}
		r.addNamePositions(first, r.effects.Scan(rest, readMore))
	case 'B':
		statement, _ := cutString(rest)
		if numbers := r.namePositions[string(statement)]; numbers != nil {
			r.recordBind(m, numbers)
		}
	case 'C':
		name, isStatement := bytes.CutPrefix(first, []byte("S"))
		changes.dropsNamePositions = isStatement && r.dropNamePositions(name)
	case 'F':
		if len(m.Body()) >= 4 && !slices.Contains(largeObjectFunctions, binary.BigEndian.Uint32(m.Body())) {
			r.effects.AddRisk("calls a function through the fast-path interface")
		}
	}
	if len(r.namePositions) > 0 && r.effects.MayContain("execute") { // EXECUTE passes arguments without a Bind.
		r.effects.AddRisk(sqlscan.ComputedName)
	}
	return changes
}

func (r *observedState) addNamePositions(statement []byte, numbers []int) {
	const maxStatements, maxStatementName = 1000, 63
	if len(numbers) == 0 {
		return
	}
	numbers = slices.Compact(slices.Sorted(slices.Values(append(numbers, r.namePositions[string(statement)]...))))
	if len(r.namePositions) >= maxStatements || len(statement) > maxStatementName ||
		len(numbers) > sqlscan.MaxNamePositions || slices.Contains(sqlscan.QuotingFunctions, string(statement)) {
		r.effects.AddRisk(sqlscan.ComputedName)
		return
	}
	if r.namePositions == nil {
		r.namePositions = map[string][]int{}
	}
	r.namePositions[string(statement)] = numbers
}

func (r *observedState) dropNamePositions(statement []byte) (hadPositions bool) {
	_, hadPositions = r.namePositions[string(statement)]
	delete(r.namePositions, string(statement))
	return hadPositions
}

func (r *observedState) recordBind(m wire.Message, numbers []int) {
	var bind pgproto3.Bind
	if bind.Decode(m.Body()) != nil || slices.Max(numbers) > len(bind.Parameters) {
		r.effects.AddRisk(sqlscan.ComputedName)
		return
	}
	for _, number := range numbers {
		r.effects.AddParameter(string(bind.Parameters[number-1]))
	}
}

func (r *observedState) recordParameterStatus(p pgproto3.ParameterStatus) {
	if p.Name == "standard_conforming_strings" && p.Value == "off" ||
		p.Name == "client_encoding" && slices.Contains(backslashEncodings, p.Value) {
		r.mayMisreadBackslash = true
	}
}

// findRisk returns why an idle session may have state that cannot be read, or "".
func (r *observedState) findRisk(catalog *sqlscan.Catalog, skipped statementChanges) sqlscan.Risk {
	switch {
	case skipped.dropsNamePositions:
		return sqlscan.ComputedName
	case r.mayMisreadBackslash && r.effects.HasBackslashInString:
		return sqlscan.UnreadableSQL
	}
	return catalog.FindRisk(&r.effects)
}
