package fsm

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// Reason says why a decision was made or why work has failed. It is either plain text, or a code with arguments. A
// code is needed only for a reason that the history stores. No rule depends on the content of a reason.
type Reason struct {
	Code ReasonCode `json:"code,omitempty"`
	Args []Reason   `json:"args,omitempty"`
	// Value is set instead of Code. It is a name, a number, or the message of an error.
	Value string `json:"value,omitempty"`
}

// ReasonCode identifies the kind of a Reason. The file reasoncodes.go declares each code with its sentence.
type ReasonCode string

// arguments holds the texts of a reason's arguments. Missing ones are empty, because any node can store a reason.
type arguments [10]string

var reasonSentences = map[ReasonCode]func(arguments) string{}

// ListReasonCodes returns all codes that have a sentence, in alphabetical order.
func ListReasonCodes() []ReasonCode { return slices.Sorted(maps.Keys(reasonSentences)) }

func declareReason(code ReasonCode, describe func(arguments) string) ReasonCode {
	reasonSentences[code] = describe
	return code
}

func declareFixedReason(code ReasonCode, sentence string) ReasonCode {
	return declareReason(code, func(arguments) string { return sentence })
}

// String returns the reason's sentence, or "" for the zero Reason.
func (r Reason) String() string {
	describe, isKnown := reasonSentences[r.Code]
	if r.Code == "" {
		return r.Value
	} else if !isKnown && r.Code != ReasonList {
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
	if r.Code == ReasonList {
		return strings.Join(texts, "; ")
	}
	var a arguments
	copy(a[:], texts)
	return describe(a)
}

// Describable is a typed value that a Reason can store with its structure.
type Describable interface{ AsReason() Reason }

// AsReason implements Describable.
func (r Reason) AsReason() Reason { return r }

// AsReason implements Describable.
func (c Condition) AsReason() Reason {
	return ReasonCode(c.Code).With(c.Args[0], c.Args[1], c.Args[2], c.Args[3])
}

// AsReason implements Describable.
func (a Author) AsReason() Reason { return ReasonAuthor.With(a.Kind, a.Name, a.Host, a.Comment) }

// Quote returns a Reason that is displayed as the given text, such as an error message. An empty text gives the zero
// Reason.
func Quote(message string) Reason { return Reason{Value: message} }

// With returns a reason with the given arguments. An argument that is not Describable becomes a plain value.
func (code ReasonCode) With(args ...any) Reason {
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

// IsZero reports whether the reason is empty.
func (r Reason) IsZero() bool { return r.Code == "" && r.Value == "" }

// Has reports whether the reason, or any reason within its arguments, has one of the codes.
func (r Reason) Has(codes ...ReasonCode) bool {
	return slices.Contains(codes, r.Code) ||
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
