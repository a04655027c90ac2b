package fsm

import (
	"encoding/json"
	"slices"
	"strings"

	"matriarch/fsm/coded"
)

// Reason says why a decision was made or why work has failed. It is either plain text, or a code with arguments. A
// code is needed only for a reason that the history stores. No rule depends on the content of a reason. Other code
// may test for a code with Has, but reads no argument.
type Reason struct {
	Code ReasonCode `json:"code,omitempty"`
	Args []Reason   `json:"args,omitempty"`
	// Value is set instead of Code. It is a name, a number, or the message of an error.
	Value string `json:"value,omitempty"`
}

// ReasonCode identifies the kind of a Reason. The file reasoncodes.go declares each code with its sentence.
type ReasonCode string

// arg is the stored text of an argument of a reason or a condition.
type arg[T any] = coded.Text[T]

var reasons = coded.NewTable(newReason)

// reasonList is the code of the reasons that JoinReasons returns.
const reasonList ReasonCode = "list"

func reasonCode(code ReasonCode) coded.Entry[ReasonCode, Reason] { return reasons.Entry(code) }

// newReason formats the arguments of a reason. An argument that is not Describable becomes a plain value.
func newReason(code ReasonCode, args ...any) Reason {
	r := Reason{Code: code}
	for _, arg := range args {
		typed, ok := arg.(Describable)
		if !ok {
			typed = Quote(formatArgument(arg))
		}
		r.Args = append(r.Args, typed.AsReason())
	}
	return r
}

// Code implements coded.Any.
func (code ReasonCode) Code() ReasonCode { return code }

// With returns the reason of a code that has no arguments.
func (code ReasonCode) With() Reason { return Reason{Code: code} }

// JoinReasons returns a reason that shows the given reasons one after another.
func JoinReasons(parts ...Reason) Reason { return Reason{Code: reasonList, Args: parts} }

// String returns the reason's sentence, or "" for the zero Reason.
func (r Reason) String() string {
	if r.Code == "" {
		return r.Value
	} else if r.Code != reasonList && !reasons.Has(r.Code) {
		// The code is that of a condition, whose arguments are plain text. Nested reasons are not expanded: a message
		// may quote its argument, and the escaping would double the text at each level.
		c := Condition{Code: ConditionCode(r.Code)}
		for i := range min(len(c.Args), len(r.Args)) {
			c.Args[i] = r.Args[i].Value
		}
		return c.String()
	}
	var texts []string
	for _, arg := range r.Args {
		texts = append(texts, arg.String())
	}
	if sentence, isDeclared := reasons.Describe(r.Code, texts); isDeclared {
		return sentence
	}
	return strings.Join(texts, "; ")
}

// Describable is a typed value that a Reason can store with its structure.
type Describable interface{ AsReason() Reason }

// AsReason implements Describable.
func (r Reason) AsReason() Reason { return r }

// AsReason implements Describable.
func (c Condition) AsReason() Reason {
	return newReason(ReasonCode(c.Code), c.Args[0], c.Args[1], c.Args[2], c.Args[3])
}

// AsReason implements Describable.
func (a Author) AsReason() Reason {
	return ReasonAuthor.With(a.Kind, a.Name, coded.Host(a.Host), coded.Comment(a.Comment))
}

// Quote returns a Reason that is displayed as the given text, such as an error message. An empty text gives the zero
// Reason.
func Quote(message string) Reason { return Reason{Value: message} }

// IsZero reports whether the reason is empty.
func (r Reason) IsZero() bool { return r.Code == "" && r.Value == "" }

// Has reports whether the reason, or any reason within its arguments, has one of the codes.
func (r Reason) Has(codes ...coded.Any[ReasonCode]) bool {
	return coded.IsOneOf(r.Code, codes...) ||
		slices.ContainsFunc(r.Args, func(arg Reason) bool { return arg.Has(codes...) })
}

// Or returns r, or the fallback if r is empty.
func (r Reason) Or(fallback Reason) Reason {
	if r.IsZero() {
		return fallback
	}
	return r
}

// sanitize replaces control characters in the reason's strings, and truncates the strings until the reason's JSON fits
// into maxReason bytes. If truncation is not enough, it drops the arguments.
func (r *Reason) sanitize() {
	for limit := maxMessage; limit >= minReasonString; limit /= 2 {
		r.sanitizeStrings(textRule{maxBytes: limit})
		if data, _ := json.Marshal(r); len(data) <= maxReason { // Strings always encode.
			return
		}
	}
	r.Args = nil
}

func (r *Reason) sanitizeStrings(rule textRule) {
	r.Code = ReasonCode(rule.sanitize(string(r.Code)))
	r.Value = rule.sanitize(r.Value)
	r.Args = slices.Clone(r.Args)
	for i := range r.Args {
		r.Args[i].sanitizeStrings(rule)
	}
}
