package yamlfile

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// Report is the result of comparing a YAML document with a struct. It identifies a value by its dotted path, such as
// postgresql.hba[2]. The empty path stands for the whole file.
type Report struct {
	Errors     []error  // one for each unknown key, duplicate key or wrong type
	WrongTypes []string // the paths of the values that have a wrong type

	file   string
	lines  map[string]int // by path
	merged map[merge]bool // the merges (<<) that were checked; aliases can form a cycle
}

// LineOf returns the line of the key with the given path. If the file does not have that key, LineOf returns the line
// of its nearest parent key, or 0.
func (r *Report) LineOf(path string) int {
	for path != "" {
		if line, ok := r.lines[path]; ok {
			return line
		}
		path = path[:max(0, strings.LastIndexAny(path, ".["))]
	}
	return 0
}

// HasRejected reports whether the value with the given path, or a value that contains it, has a wrong type. Further
// errors of that value would describe its default, and not the file.
func (r *Report) HasRejected(path string) bool {
	return slices.ContainsFunc(r.WrongTypes, func(p string) bool {
		return p == "" || p == path || strings.HasPrefix(path, p+".") || strings.HasPrefix(path, p+"[")
	})
}

func (r *Report) addError(n *yaml.Node, format string, args ...any) {
	r.Errors = append(r.Errors, fmt.Errorf("%s:%d: %w", r.file, n.Line, message.Errorf(format, args...)))
}

func (r *Report) addTypeError(n *yaml.Node, t reflect.Type, path string) {
	r.WrongTypes = append(r.WrongTypes, path)
	if hasKeys(t) && assignment.MatchString(n.Value) {
		r.addAssignmentError(n, path)
		return
	}
	r.addError(n, "%s: expected %s, found %s", cmp.Or(path, "the file"), describeType(t), describeNode(n))
}

// addAssignmentError quotes only the name, because n includes the following lines, which may have secrets.
func (r *Report) addAssignmentError(n *yaml.Node, path string) {
	r.addError(n, "%s: found %q:\nHINT: %s", cmp.Or(path, "the file"), assignment.FindString(n.Value), assignmentHint)
}

// field describes the value that a key accepts.
type field struct {
	key          string // empty for a map that collects all keys without a field of their own
	kind         reflect.Type
	hasLowerKeys bool
}

// listFields returns the fields of a struct or a map type.
func listFields(t reflect.Type) (fields []field) {
	if t.Kind() == reflect.Map {
		return []field{{kind: t.Elem()}}
	}
	for f := range t.Fields() {
		key, options, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		if options == "inline" {
			fields = append(fields, listFields(f.Type)...)
		} else if key != "-" {
			fields = append(fields, field{key: key, kind: f.Type, hasLowerKeys: f.Tag.Get("keys") == "lower"})
		}
	}
	return fields
}

// findField returns the field for a key, or else the field that collects all other keys.
func findField(fields []field, key string) (field, bool) {
	for _, wanted := range []string{key, ""} {
		if i := slices.IndexFunc(fields, func(f field) bool { return f.key == wanted }); i >= 0 {
			return fields[i], true
		}
	}
	return field{}, false
}

// leadingZeros matches an integer such as 010, which the decoder would read as an octal number.
var leadingZeros = regexp.MustCompile(`^([-+]?)0[0_]*([0-9][0-9_]*)$`)

// checkValue checks n and everything below it. It rewrites the values that the decoder would misread.
func (r *Report) checkValue(n *yaml.Node, f field, path string) {
	n = resolveAlias(n)
	if isNull(n) {
		return
	}
	if f.kind == durationType && strings.Contains(n.Value, "d") { // The decoder knows no days.
		if d, err := fsm.ParseDuration(n.Value); err == nil {
			n.Value = d.String()
		}
	}
	if f.kind.Kind() == reflect.Int && n.Style == 0 && leadingZeros.MatchString(n.Value) {
		n.Value, n.Tag = leadingZeros.ReplaceAllString(n.Value, "$1$2"), "!!int"
	}
	switch {
	case !hasType(n, f.kind):
		r.addTypeError(n, f.kind, path)
	case n.Kind == yaml.MappingNode:
		r.checkMapping(n, f, path)
	case n.Kind == yaml.SequenceNode:
		for i, item := range n.Content {
			at := fmt.Sprintf("%s[%d]", path, i)
			r.lines[at] = item.Line
			before := len(r.WrongTypes)
			r.checkValue(item, field{kind: f.kind.Elem()}, at)
			if len(r.WrongTypes) > before { // The later items must keep their indexes.
				n.Content[i] = &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str"}
			}
		}
	}
}

// checkMapping checks the keys and values of n. It removes repeated keys, because the decoder would skip the whole
// mapping.
func (r *Report) checkMapping(n *yaml.Node, f field, path string) {
	fields, firstLines := listFields(f.kind), map[string]int{}
	var kept []*yaml.Node
	for pair := range slices.Chunk(n.Content, 2) {
		key, value := resolveAlias(pair[0]), pair[1]
		if f.hasLowerKeys {
			key.Value = strings.ToLower(key.Value)
		}
		at := strings.TrimPrefix(path+"."+key.Value, ".")
		if first, isRepeated := firstLines[key.Value]; isRepeated {
			r.addError(key, "%s: duplicate key, first defined on line %d:\nHINT: remove one of the two", at, first)
			continue
		}
		firstLines[key.Value], r.lines[at] = key.Line, key.Line
		child, isKnown := findField(fields, key.Value)
		switch {
		case key.ShortTag() == "!!merge":
			r.checkMerge(value, f, path)
		case assignment.MatchString(key.Value):
			r.addAssignmentError(key, path)
			continue
		case !isKnown:
			r.addError(key, "unknown key %s%s", at, unknownKeyHint(key.Value, fields))
		default:
			r.checkValue(value, child, at)
		}
		kept = append(kept, pair...)
	}
	n.Content = kept
}

// checkMerge checks the value of the key <<, which is one mapping or a list of them.
func (r *Report) checkMerge(value *yaml.Node, f field, path string) {
	mappings := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		mappings = value.Content
	}
	for _, n := range mappings {
		if m := (merge{resolveAlias(n), path}); !r.merged[m] {
			r.merged[m] = true
			r.checkValue(n, f, path)
		}
	}
}

// merge identifies a mapping that is merged into the mapping with the given path.
type merge struct {
	source *yaml.Node
	path   string
}

func hasKeys(t reflect.Type) bool { return t.Kind() == reflect.Struct || t.Kind() == reflect.Map }

// hasType reports whether a YAML node can be decoded into the type t. It does not check the elements of a mapping or a
// list.
func hasType(n *yaml.Node, t reflect.Type) bool {
	switch {
	case hasKeys(t):
		return n.Kind == yaml.MappingNode
	case t.Kind() == reflect.Slice:
		return n.Kind == yaml.SequenceNode
	}
	// Decode alone would truncate 1.5 to 1, and read a time without a unit as nanoseconds.
	wrongTag := t.Kind() == reflect.Int && n.ShortTag() != "!!int" || t == durationType && n.ShortTag() != "!!str"
	return n.Kind == yaml.ScalarNode && !wrongTag && n.Decode(reflect.New(t).Interface()) == nil
}

func unknownKeyHint(key string, fields []field) string {
	var keys []string
	for _, f := range fields {
		keys = append(keys, f.key)
	}
	if near := ClosestMatch(key, keys); near != "" {
		return fmt.Sprintf(": did you mean %s?", near)
	}
	return ": valid keys are " + strings.Join(keys, ", ")
}

// resolveAlias returns the node that a YAML alias refers to. It returns any other node unchanged.
func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func isNull(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() == "!!null" }

func describeNode(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "keys and values"
	case yaml.SequenceNode:
		return "a list"
	default:
		return fmt.Sprintf("%q", n.Value)
	}
}

var durationType = reflect.TypeFor[time.Duration]()

func describeType(t reflect.Type) string {
	if t == durationType {
		return "a duration with a unit, for example 500ms or 10s"
	}
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int:
		return "an integer"
	case reflect.Struct:
		return "keys and values"
	case reflect.Map:
		return "a map of strings"
	case reflect.Slice:
		return "a list of strings"
	default:
		return "a string"
	}
}
