package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// lineNumbers maps the dotted path of each YAML key to its line in the configuration file.
type lineNumbers map[string]int

// lineOf returns the line of the key with the given path. If the file does not have that key, lineOf returns the line
// of its nearest parent key, or 0.
func (l lineNumbers) lineOf(path string) int {
	for path != "" {
		if line, ok := l[path]; ok {
			return line
		}
		path = path[:max(0, strings.LastIndexAny(path, ".["))]
	}
	return 0
}

// schemaChecker validates a parsed YAML document against the struct Config. It collects an error with file, line and
// key for each unknown key, duplicate key or wrong type.
type schemaChecker struct {
	file  string
	lines lineNumbers
	errs  []error
	// wrongTypes lists the paths of the values that have a wrong type. The empty path stands for the whole file.
	wrongTypes []string

	convertedDays bool // A duration with days, which the YAML decoder cannot read, was rewritten in the document.
}

func (ck *schemaChecker) addError(n *yaml.Node, format string, args ...any) {
	ck.errs = append(ck.errs, fmt.Errorf("%s:%d: %w", ck.file, n.Line, message.Errorf(format, args...)))
}

func (ck *schemaChecker) addTypeError(n *yaml.Node, path, expected string) {
	ck.addError(n, "%s: expected %s, found %s", cmp.Or(path, "the file"), expected, describeNode(n))
	ck.wrongTypes = append(ck.wrongTypes, path)
}

// hasRejected reports whether the value with the given path, or a value that contains it, has a wrong type. Further
// errors of that value would describe its default, and not the file.
func (ck *schemaChecker) hasRejected(path string) bool {
	return slices.ContainsFunc(ck.wrongTypes, func(p string) bool {
		return p == "" || p == path || strings.HasPrefix(path, p+".") || strings.HasPrefix(path, p+"[")
	})
}

// dropDuplicateKeys reports the repeated keys of a mapping. It removes them, because the decoder would skip the whole
// mapping.
func (ck *schemaChecker) dropDuplicateKeys(n *yaml.Node, path string) {
	var kept []*yaml.Node
	seen := map[string]int{}
	for pair := range slices.Chunk(n.Content, 2) {
		key := pair[0]
		if first, twice := seen[key.Value]; twice {
			ck.addError(key, "%s: duplicate key, first defined on line %d:\nHINT: remove one of the two",
				joinKeyPath(path, key.Value), first)
			continue
		}
		seen[key.Value], kept = key.Line, append(kept, pair...)
	}
	n.Content = kept
}

func (ck *schemaChecker) checkMapping(n *yaml.Node, t reflect.Type, path string) {
	n = resolveAlias(n)
	if isNull(n) {
		return
	}
	if n.Kind != yaml.MappingNode {
		ck.addTypeError(n, path, "keys and values")
		return
	}
	ck.dropDuplicateKeys(n, path)
	fields := fieldsOf(t, path)
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		at := joinKeyPath(path, key.Value)
		ck.lines[at] = key.Line
		f, ok := findField(fields, key.Value)
		switch {
		case !ok:
			ck.addError(key, "unknown key %s%s", at, unknownKeyHint(key.Value, fields))
		case f.inline:
			ck.checkValue(value, f.kind.Elem(), at)
		case f.kind.Kind() == reflect.Struct:
			ck.checkMapping(value, f.kind, at)
		default:
			ck.checkValue(value, f.kind, at)
		}
	}
}

func (ck *schemaChecker) checkValue(n *yaml.Node, t reflect.Type, path string) {
	n = resolveAlias(n)
	if isNull(n) {
		return
	}
	if t == durationType && strings.Contains(n.Value, "d") {
		if d, err := fsm.ParseDuration(n.Value); err == nil {
			n.Value, ck.convertedDays = d.String(), true
		}
	}
	switch {
	case !hasType(n, t):
		ck.addTypeError(n, path, describeType(t))
	case t.Kind() == reflect.Map:
		ck.dropDuplicateKeys(n, path)
		for i := 0; i+1 < len(n.Content); i += 2 {
			at := path + "." + n.Content[i].Value
			ck.lines[at] = n.Content[i].Line
			ck.checkValue(n.Content[i+1], t.Elem(), at)
		}
	case t.Kind() == reflect.Slice:
		for i, item := range n.Content {
			at := fmt.Sprintf("%s[%d]", path, i)
			ck.lines[at] = item.Line
			ck.checkValue(item, t.Elem(), at)
			if ck.hasRejected(at) { // The later items must keep their indexes.
				n.Content[i] = &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str"}
			}
		}
	}
}

// hasType reports whether a YAML node can be decoded into the type t. It does not check the elements of a map or a
// list.
func hasType(n *yaml.Node, t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Map:
		return n.Kind == yaml.MappingNode
	case reflect.Slice:
		return n.Kind == yaml.SequenceNode
	}
	// Decode alone would truncate 1.5 to 1, and read a time without a unit as nanoseconds.
	wrongTag := t.Kind() == reflect.Int && n.ShortTag() != "!!int" || t == durationType && n.ShortTag() != "!!str"
	return n.Kind == yaml.ScalarNode && !wrongTag && n.Decode(reflect.New(t).Interface()) == nil
}

// findField returns the field for a YAML key. For an unknown key it returns the inline map that collects such keys, if
// the struct has one.
func findField(fields []field, key string) (inline field, ok bool) {
	for _, f := range fields {
		if f.inline {
			inline = f
		} else if f.key == key {
			return f, true
		}
	}
	return inline, inline.inline
}

func unknownKeyHint(key string, fields []field) string {
	var keys []string
	for _, f := range fields {
		keys = append(keys, f.key)
	}
	if near := closestMatch(key, keys); near != "" {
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
	case reflect.Map:
		return "a map of strings"
	case reflect.Slice:
		return "a list of strings"
	default:
		return "a string"
	}
}
