package config

import (
	"reflect"
	"strings"
)

// field describes one key of the configuration file. It is derived from a struct field, its tags and help.go.
type field struct {
	path    string // dotted, for instance postgresql.data_dir
	key     string // last part of path
	kind    reflect.Type
	index   int
	help    string
	derived string
	values  []string
	inline  bool // The field is a map that collects all keys without a field of their own.
}

// fieldsOf lists the keys of a struct type in their order of declaration.
func fieldsOf(t reflect.Type, prefix string) []field {
	var fields []field
	for sf := range t.Fields() {
		name, options, _ := strings.Cut(sf.Tag.Get("yaml"), ",")
		f := field{
			path: joinKeyPath(prefix, name), key: name, kind: sf.Type, index: sf.Index[0],
			values: strings.Fields(sf.Tag.Get("values")), inline: options == "inline",
		}
		if f.inline {
			f.path = joinKeyPath(prefix, "<custom>")
		}
		f.help, f.derived = helpTexts[f.path], derivedDefaults[f.path]
		fields = append(fields, f)
	}
	return fields
}

func joinKeyPath(prefix, key string) string {
	if prefix == "" {
		return key
	}
	return prefix + "." + key
}

// walkLeafKeys calls visit for every field of the struct v that is not itself a struct, recursively. The prefix is the
// dotted YAML path of v.
func walkLeafKeys(v reflect.Value, prefix string, visit func(f field, v reflect.Value)) {
	for _, f := range fieldsOf(v.Type(), prefix) {
		if f.kind.Kind() == reflect.Struct {
			walkLeafKeys(v.Field(f.index), f.path, visit)
			continue
		}
		visit(f, v.Field(f.index))
	}
}

// closestMatch returns the candidate that is most similar to a misspelled key, or "" if none is similar enough.
func closestMatch(key string, candidates []string) string {
	best, bestDistance := "", min(3, len(key)/2+1)
	for _, c := range candidates {
		if d := editDistance(strings.ToLower(key), c); d < bestDistance {
			best, bestDistance = c, d
		}
	}
	return best
}

// editDistance returns the number of insertions, deletions, substitutions and swaps of adjacent bytes that turn one
// string into the other.
func editDistance(a, b string) int {
	before := make([]int, len(b)+1)
	previous := make([]int, len(b)+1)
	current := make([]int, len(b)+1)
	for j := range previous {
		previous[j] = j
	}
	for i := 1; i <= len(a); i++ {
		current[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			current[j] = min(previous[j]+1, current[j-1]+1, previous[j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				current[j] = min(current[j], before[j-2]+1)
			}
		}
		before, previous, current = previous, current, before
	}
	return previous[len(b)]
}
