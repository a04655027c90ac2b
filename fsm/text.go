package fsm

import (
	"cmp"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Every string of every command is checked or sanitized here before the command is applied. No text can therefore add a
// line or a terminal escape sequence to the history, or make the state grow without bound.

// These limits are in bytes. Sanitized text is measured in its JSON encoding, in which one byte can take up to six.
const (
	maxName           = 1 << 10         // The limit applies to each string of a command with refuseBadText.
	maxMessage        = 4 << 10         // The limit applies to each string of a command with sanitizeText.
	maxConditionBytes = 48 << 10        // The limit applies to all conditions of a report in JSON.
	maxNode           = 64 << 10        // The limit applies to a Node in JSON.
	maxReason         = maxMessage + 64 // The limit applies to a Reason in JSON, and has room for one message.
	minReasonString   = 32              // The strings of a Reason are never cut shorter, so that codes stay intact.
	maxRequestID      = 128
	maxStoredRefusal  = 512 // The limit applies to a refusal in State.Requests.
)

// maxConditions is the number of conditions that a report may have.
const maxConditions = 256

// checkOrSanitizeText checks a command for strings that are too long or contain control characters. Depending on the
// kind of command, it refuses the command or repairs the strings. It may change the command in place, so the caller
// must pass a freshly decoded command.
func checkOrSanitizeText(c Command) (Command, Result) {
	v := reflect.New(reflect.TypeOf(c)).Elem()
	v.Set(reflect.ValueOf(c))
	switch registry[c.Kind()].text {
	case keepText:
		return c, done
	case refuseBadText:
		res := done
		walkStrings(v, "", nameRule, func(field, text string, rule textRule) string {
			if res.OK {
				res = rule.check(strings.ToLower(field), text)
			}
			return text
		})
		return c, res
	}
	sanitizeStrings(v)
	return v.Interface().(Command), done
}

// Sanitized returns the report as the replicated state would store it: with control characters replaced, and with long
// strings and lists truncated.
func (r Report) Sanitized() Report {
	r.Conditions = slices.Clone(r.Conditions) // The caller keeps the original.
	sanitizeStrings(reflect.ValueOf(&r).Elem())
	for _, t := range []*time.Time{&r.At, &r.UnhealthyAt, &r.Archived.To, &r.Stored.LastCommit} {
		if _, err := t.MarshalJSON(); err != nil { // Go decodes zones, such as +24:00, that it cannot encode.
			*t = time.Time{}
		}
	}
	return r
}

func sanitizeStrings(v reflect.Value) {
	walkStrings(v, "", messageRule, sanitizeString)
}

func sanitizeString(_, text string, rule textRule) string { return rule.sanitize(text) }

// textRule limits the length and the control characters of a string.
type textRule struct {
	maxBytes int
	controls string // These control characters are allowed.
}

var (
	nameRule         = textRule{maxBytes: maxName}
	messageRule      = textRule{maxBytes: maxMessage}
	storedResultRule = textRule{maxBytes: maxStoredRefusal}
	parameterRule    = textRule{maxBytes: maxParameters, controls: "\t"}
)

// forbids reports whether the rule forbids the character r, because r can end a line, control a terminal or reorder
// text. The ranges are hard-coded, because all nodes must agree on them even if their binaries have different Unicode
// tables.
func (rule textRule) forbids(r rune) bool {
	control := r < 0x20 || 0x7f <= r && r <= 0x9f || 0x2028 <= r && r <= 0x202e || 0x2066 <= r && r <= 0x2069
	return control && !strings.ContainsRune(rule.controls, r)
}

// check returns a refusal, which names the field, if the text is too long or has a forbidden character.
func (rule textRule) check(field, text string) Result {
	if len(text) <= rule.maxBytes && !strings.ContainsFunc(text, rule.forbids) {
		return done
	}
	short, long := fmt.Sprintf("%s %.40q...", field, text), fmt.Sprintf("%s %.200q", field, text)
	if rule == parameterRule { // Viewers can read the refusal, and a value or a line may contain a password.
		short = "the text for " + field
		long = short
	}
	if len(text) > rule.maxBytes {
		return refuse("%s is too long: it has %d bytes, and the limit is %d kB", short, len(text), rule.maxBytes>>10)
	}
	return refuse("%s has a control character:\nHINT: use one line of printable text", long)
}

// sanitize replaces forbidden characters and truncates a text that is too long. It removes the middle of the text,
// because an error message begins with its subject and ends with its hint.
func (rule textRule) sanitize(text string) string {
	text = strings.ReplaceAll(strings.Trim(text, "\n"), "\n", "; ")
	text = strings.Map(func(r rune) rune {
		if rule.forbids(r) {
			return ' '
		}
		return r
	}, text)
	if countFitting(slices.All([]byte(text)), rule.maxBytes) == len(text) {
		return text
	}
	const gap = " ... "
	half := (rule.maxBytes - len(gap)) / 2
	head, tail := countFitting(slices.All([]byte(text)), half), countFitting(slices.Backward([]byte(text)), half)
	return strings.ToValidUTF8(text[:head]+gap+text[len(text)-tail:], "")
}

// countFitting returns how many bytes from the start of the sequence fit into limit bytes once they are escaped for
// JSON.
func countFitting(text iter.Seq2[int, byte], limit int) (count int) {
	for _, c := range text {
		switch c {
		case '<', '>', '&':
			limit -= len(`\u003c`)
		case '"', '\\', '\n', '\t':
			limit -= len(`\n`)
		default:
			limit--
		}
		if limit < 0 {
			break
		}
		count++
	}
	return count
}

// stringVisitor returns the replacement for a string that walkStrings has found. The argument field is the name of the
// innermost struct field that contains the string.
type stringVisitor func(field, text string, rule textRule) string

// walkStrings replaces each string in v, including map keys, with the result of visit. The value v must be settable.
func walkStrings(v reflect.Value, field string, rule textRule, visit stringVisitor) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(visit(field, v.String(), rule))
	case reflect.Pointer:
		if !v.IsNil() {
			walkStrings(v.Elem(), field, rule, visit)
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			walkStrings(v.Index(i), field, rule, visit)
		}
	case reflect.Map:
		walkMap(v, field, rule, visit)
	case reflect.Struct:
		for i := range v.NumField() {
			switch f := v.Type().Field(i); {
			case !f.IsExported():
			case f.Type == reflect.TypeFor[Parameters]():
				walkStrings(v.Field(i), f.Name, parameterRule, visit)
			case f.Type == reflect.TypeFor[Author](): // Its four strings together are no longer than one message.
				walkStrings(v.Field(i), f.Name, nameRule, visit)
			case f.Type == reflect.TypeFor[Reason]():
				v.Field(i).Addr().Interface().(*Reason).sanitize()
			case f.Type == reflect.TypeFor[Conditions]():
				walkStrings(v.Field(i), f.Name, rule, visit)
				v.Field(i).Set(reflect.ValueOf(v.Field(i).Interface().(Conditions).truncate()))
			default:
				walkStrings(v.Field(i), f.Name, rule, visit)
			}
		}
	}
}

// walkMap replaces the strings in the keys and values of the map v with the results of visit. It visits the keys in
// sorted order, because all nodes must get the same result.
func walkMap(v reflect.Value, field string, rule textRule, visit stringVisitor) {
	if v.Len() == 0 {
		return
	}
	keys := v.MapKeys()
	slices.SortFunc(keys, func(a, b reflect.Value) int {
		if a.CanInt() {
			return cmp.Compare(a.Int(), b.Int())
		}
		return cmp.Compare(a.String(), b.String())
	})
	replaced := reflect.MakeMapWithSize(v.Type(), len(keys))
	key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
	for _, original := range keys {
		key.Set(original)
		value.Set(v.MapIndex(original))
		if rule == parameterRule {
			field = "parameter " + leadingWord.FindString(original.String())
		}
		walkStrings(key, field, rule, visit)
		walkStrings(value, field, rule, visit)
		replaced.SetMapIndex(key, value)
	}
	v.Set(replaced)
}
