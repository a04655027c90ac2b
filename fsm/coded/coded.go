// Package coded declares the messages that nodes store or exchange as a code with arguments: fsm.Reason, fsm.Condition
// and plan.Finding. The node that displays such a message words it.
//
// A code is declared with the function that words it. The parameters of that function determine those of Code.With, so
// a call with a missing argument does not compile. The parameters of a code all have different types, so neither does
// a call with swapped arguments. The file labels.go has the types that distinguish otherwise equal parameters.
//
// Arguments are stored by position. Never reorder or remove the parameters of a released code.
package coded

import (
	"maps"
	"reflect"
	"slices"
)

// Text is the stored text of an argument of the type T. It is empty if the sender has omitted the argument. It may
// come from another version or from a compromised node, so it need not be a valid T.
type Text[T any] string

// Code is a declared code of the type C that has arguments.
type Code[C ~string, F any] struct {
	code C
	// With returns the message with the given arguments.
	With F
}

// Code returns the code as it is stored.
func (c Code[C, F]) Code() C { return c.code }

// Any is a code of the type C with any number of arguments.
type Any[C ~string] interface{ Code() C }

// IsOneOf reports whether a stored code is one of the declared codes.
func IsOneOf[C ~string](stored C, codes ...Any[C]) bool {
	return slices.ContainsFunc(codes, func(c Any[C]) bool { return c.Code() == stored })
}

// texts holds the arguments of a stored message. Missing arguments are empty.
type texts [10]string

// Table holds the sentences for messages of the type M, whose codes have the type C.
type Table[C ~string, M any] struct {
	newMessage func(code C, args ...any) M
	sentences  map[C]func(texts) string
	ambiguous  []C
}

// NewTable returns an empty table. The function newMessage converts arguments to their stored form.
func NewTable[C ~string, M any](newMessage func(code C, args ...any) M) *Table[C, M] {
	return &Table[C, M]{newMessage: newMessage, sentences: map[C]func(texts) string{}}
}

// Describe returns the sentence of a stored message, or false if its code is unknown. It ignores surplus arguments.
func (t *Table[C, M]) Describe(code C, args []string) (string, bool) {
	sentence, isKnown := t.sentences[code]
	if !isKnown {
		return "", false
	}
	var padded texts
	copy(padded[:], args)
	return sentence(padded), true
}

// Has reports whether a code is declared.
func (t *Table[C, M]) Has(code C) bool { return t.sentences[code] != nil }

// List returns all codes, in alphabetical order.
func (t *Table[C, M]) List() []C { return slices.Sorted(maps.Keys(t.sentences)) }

// ListAmbiguous returns the codes that have two parameters of one type, which a caller could swap. Tests use it.
func (t *Table[C, M]) ListAmbiguous() []C { return t.ambiguous }

// Entry is the place of one code in a table.
type Entry[C ~string, M any] struct {
	table *Table[C, M]
	code  C
}

// Entry returns the place of a new code, for one of the Declare functions. It panics if the code is declared already.
// Declarations that share a code and its sentence on purpose must share the Entry.
func (t *Table[C, M]) Entry(code C) Entry[C, M] {
	if t.Has(code) {
		panic("the code " + string(code) + " is declared twice")
	}
	return Entry[C, M]{t, code}
}

func (e Entry[C, M]) newMessage(args ...any) M {
	for i, arg := range args {
		if l, isLabeled := arg.(interface{ unlabeled() any }); isLabeled {
			args[i] = l.unlabeled()
		}
	}
	return e.table.newMessage(e.code, args...)
}

func declare[C ~string, M, F any](e Entry[C, M], with F, sentence func(texts) string) Code[C, F] {
	e.table.sentences[e.code] = sentence
	signature := reflect.TypeFor[F]()
	types := map[reflect.Type]bool{}
	for parameter := range signature.Ins() {
		types[parameter] = true
	}
	if len(types) < signature.NumIn() {
		e.table.ambiguous = append(e.table.ambiguous, e.code)
	}
	return Code[C, F]{e.code, with}
}

// Declare0 declares a code without arguments.
func Declare0[C ~string, M any](e Entry[C, M], sentence string) C {
	e.table.sentences[e.code] = func(texts) string { return sentence }
	return e.code
}

// Declare1 declares a code with one argument.
func Declare1[C ~string, M, T1 any](
	entry Entry[C, M], sentence func(Text[T1]) string,
) Code[C, func(T1) M] {
	with := func(a T1) M { return entry.newMessage(a) }
	return declare(entry, with, func(t texts) string { return sentence(Text[T1](t[0])) })
}

// Declare2 declares a code with two arguments.
func Declare2[C ~string, M, T1, T2 any](
	entry Entry[C, M], sentence func(Text[T1], Text[T2]) string,
) Code[C, func(T1, T2) M] {
	with := func(a T1, b T2) M { return entry.newMessage(a, b) }
	return declare(entry, with, func(t texts) string { return sentence(Text[T1](t[0]), Text[T2](t[1])) })
}

// Declare3 declares a code with three arguments.
func Declare3[C ~string, M, T1, T2, T3 any](
	entry Entry[C, M], sentence func(Text[T1], Text[T2], Text[T3]) string,
) Code[C, func(T1, T2, T3) M] {
	with := func(a T1, b T2, c T3) M { return entry.newMessage(a, b, c) }
	return declare(entry, with, func(t texts) string {
		return sentence(Text[T1](t[0]), Text[T2](t[1]), Text[T3](t[2]))
	})
}

// Declare4 declares a code with four arguments.
func Declare4[C ~string, M, T1, T2, T3, T4 any](
	entry Entry[C, M], sentence func(Text[T1], Text[T2], Text[T3], Text[T4]) string,
) Code[C, func(T1, T2, T3, T4) M] {
	with := func(a T1, b T2, c T3, d T4) M { return entry.newMessage(a, b, c, d) }
	return declare(entry, with, func(t texts) string {
		return sentence(Text[T1](t[0]), Text[T2](t[1]), Text[T3](t[2]), Text[T4](t[3]))
	})
}

// Declare5 declares a code with five arguments.
func Declare5[C ~string, M, T1, T2, T3, T4, T5 any](
	entry Entry[C, M], sentence func(Text[T1], Text[T2], Text[T3], Text[T4], Text[T5]) string,
) Code[C, func(T1, T2, T3, T4, T5) M] {
	with := func(a T1, b T2, c T3, d T4, e T5) M { return entry.newMessage(a, b, c, d, e) }
	return declare(entry, with, func(t texts) string {
		return sentence(Text[T1](t[0]), Text[T2](t[1]), Text[T3](t[2]), Text[T4](t[3]), Text[T5](t[4]))
	})
}

// Declare7 declares a code with seven arguments.
func Declare7[C ~string, M, T1, T2, T3, T4, T5, T6, T7 any](
	entry Entry[C, M], sentence func(Text[T1], Text[T2], Text[T3], Text[T4], Text[T5], Text[T6], Text[T7]) string,
) Code[C, func(T1, T2, T3, T4, T5, T6, T7) M] {
	with := func(a T1, b T2, c T3, d T4, e T5, f T6, g T7) M {
		return entry.newMessage(a, b, c, d, e, f, g)
	}
	return declare(entry, with, func(t texts) string {
		return sentence(Text[T1](t[0]), Text[T2](t[1]), Text[T3](t[2]), Text[T4](t[3]), Text[T5](t[4]),
			Text[T6](t[5]), Text[T7](t[6]))
	})
}

// Declare10 declares a code with ten arguments.
func Declare10[C ~string, M, T1, T2, T3, T4, T5, T6, T7, T8, T9, T10 any](
	entry Entry[C, M],
	sentence func(
		Text[T1], Text[T2], Text[T3], Text[T4], Text[T5], Text[T6], Text[T7], Text[T8], Text[T9], Text[T10],
	) string,
) Code[C, func(T1, T2, T3, T4, T5, T6, T7, T8, T9, T10) M] {
	with := func(a T1, b T2, c T3, d T4, e T5, f T6, g T7, h T8, i T9, j T10) M {
		return entry.newMessage(a, b, c, d, e, f, g, h, i, j)
	}
	return declare(entry, with, func(t texts) string {
		return sentence(Text[T1](t[0]), Text[T2](t[1]), Text[T3](t[2]), Text[T4](t[3]), Text[T5](t[4]),
			Text[T6](t[5]), Text[T7](t[6]), Text[T8](t[7]), Text[T9](t[8]), Text[T10](t[9]))
	})
}
