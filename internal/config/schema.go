package config

import (
	"reflect"
	"strings"
	"time"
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

var durationType = reflect.TypeFor[time.Duration]()
