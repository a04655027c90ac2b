package fsm

import (
	"encoding/json"
	"reflect"
	"slices"

	"matriarch/fsm/coded"
)

// Condition is a fact that a node reports about itself, usually a problem that an operator should correct. The code
// that detects the fact creates the condition, which reaches the node's Report unchanged. The file conditioncodes.go
// declares each condition with its sentence.
//
// Decisions depend only on Code, and on the typed accessors in conditiondata.go. Args are otherwise for display. Users
// with the viewer role can read them, so they must not contain secrets. Args must not change while the fact lasts,
// because every change is written to the Raft log.
type Condition struct {
	Code ConditionCode `json:"code"`
	Args [4]string     `json:"args,omitzero"`
}

// ConditionCode identifies the kind of a Condition. A condition without arguments is declared with this type.
type ConditionCode string

// AnyCode is the code of a condition with any number of arguments. Compare it with Condition.Is.
type AnyCode = coded.Any[ConditionCode]

var (
	conditions        = coded.NewTable(newCondition)
	conditionProblems = map[ConditionCode]string{}
)

// ListConditionCodes returns all codes, in alphabetical order.
func ListConditionCodes() []ConditionCode { return conditions.List() }

// conditionCode begins the declaration of a code. The problem is the view.ProblemCode under which 'matriarch status'
// lists the condition. It is empty for a condition that is not listed.
func conditionCode(code ConditionCode, problem string) coded.Entry[ConditionCode, Condition] {
	conditionProblems[code] = problem
	return conditions.Entry(code)
}

// Code implements AnyCode.
func (code ConditionCode) Code() ConditionCode { return code }

// With returns the condition of a code that has no arguments.
func (code ConditionCode) With() Condition { return Condition{Code: code} }

// newCondition formats the arguments of a condition. A zero value, such as false or nil, becomes an empty argument.
func newCondition(code ConditionCode, args ...any) Condition {
	c := Condition{Code: code}
	for i, arg := range args {
		if arg != nil && !reflect.ValueOf(arg).IsZero() {
			c.Args[i] = formatArgument(arg)
		}
	}
	return c
}

// Is reports whether the condition has one of the codes.
func (c Condition) Is(codes ...AnyCode) bool { return coded.IsOneOf(c.Code, codes...) }

// String returns the condition's sentence, or "" for the zero Condition.
func (c Condition) String() string {
	if sentence, isKnown := conditions.Describe(c.Code, c.Args[:]); isKnown {
		return sentence
	}
	return choose(string(c.Code), "the node reports the condition "+string(c.Code)+", which is unknown to this version",
		"")
}

// Problem returns the view.ProblemCode under which 'matriarch status' lists the condition, or "".
func (c Condition) Problem() string {
	if problem, isKnown := conditionProblems[c.Code]; isKnown {
		return problem
	}
	return "bad-setting" // The report comes from a newer or a compromised node.
}

// Conditions is a list of the facts, usually problems, that a node reports about itself. The node must always list them
// in the same order. A different order would count as a changed report, and cause a write to the Raft log.
type Conditions []Condition

// Add appends conditions to the list. It skips the zero Condition, which means that there is nothing to report.
func (cs *Conditions) Add(more ...Condition) {
	for _, c := range more {
		if c.Code != "" {
			*cs = append(*cs, c)
		}
	}
}

// Find returns the first condition that has one of the codes, or the zero Condition.
func (cs Conditions) Find(codes ...AnyCode) Condition {
	for _, c := range cs {
		if c.Is(codes...) {
			return c
		}
	}
	return Condition{}
}

// Has reports whether any condition in the list has one of the codes.
func (cs Conditions) Has(codes ...AnyCode) bool { return cs.Find(codes...).Code != "" }

// truncate shortens the list to at most maxConditions entries and maxConditionBytes bytes. It first keeps one condition
// for each distinct code, and divides the bytes equally among them. Conditions that repeat a code get only the space
// that remains. Many warnings of one kind therefore cannot displace a condition that affects an election.
func (cs Conditions) truncate() Conditions {
	if cs.countWithinLimits() == len(cs) {
		return cs
	}
	var firsts, repeats Conditions
	for _, c := range cs {
		if len(firsts) < maxConditions && !firsts.Has(c.Code) {
			firsts = append(firsts, c)
		} else {
			repeats = append(repeats, c)
		}
	}
	const overhead = 100 // bytes for the code and the JSON syntax
	for i, c := range firsts {
		firsts[i] = c.truncateArgs(maxConditionBytes/len(firsts) - overhead)
	}
	ranked := append(firsts, repeats...)
	return slices.Clip(ranked[:ranked.countWithinLimits()])
}

// countWithinLimits returns the length of the longest prefix of the list that fits into maxConditions and
// maxConditionBytes.
func (cs Conditions) countWithinLimits() int {
	size := 0
	for i, c := range cs {
		data, _ := json.Marshal(c) // Strings always encode.
		size += len(data)
		if size > maxConditionBytes || i == maxConditions {
			return i
		}
	}
	return len(cs)
}

// truncateArgs returns the condition with its arguments truncated to at most maxBytes in total.
func (c Condition) truncateArgs(maxBytes int) Condition {
	for i, arg := range c.Args {
		c.Args[i] = textRule{maxBytes: maxBytes / len(c.Args)}.sanitize(arg)
	}
	return c
}
