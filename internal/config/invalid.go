package config

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// InvalidError lists the invalid settings of a configuration. It also provides the valid settings, so that the checks
// which need the host can report their errors in the same attempt.
type InvalidError struct {
	errs   []error
	keys   []string // the paths of the invalid values; the empty path stands for the whole file
	config Config
}

func (e *InvalidError) Error() string { return errors.Join(e.errs...).Error() }

func (e *InvalidError) Unwrap() []error { return e.errs }

func (e *InvalidError) add(key string, err error) {
	e.errs, e.keys = append(e.errs, err), append(e.keys, key)
}

func (e *InvalidError) orNil() error {
	if len(e.errs) == 0 {
		return nil
	}
	return e
}

// Concerns reports whether one of the keys, or the section that contains it, is invalid. The receiver may be nil.
func (e *InvalidError) Concerns(keys ...string) bool {
	return e != nil && slices.ContainsFunc(e.keys, func(invalid string) bool {
		return slices.ContainsFunc(keys, func(key string) bool {
			return invalid == "" || key == invalid || strings.HasPrefix(key, invalid+".")
		})
	})
}

// ResetInvalidKeys returns the configuration with each invalid key set to its value in fallback, and with derived
// values filled in. Invalid entries of a map are removed. Invalid items of a list stay, so that the others keep their
// indexes.
func (e *InvalidError) ResetInvalidKeys(fallback Config) Config {
	c, values := e.config, map[string]reflect.Value{}
	walkLeafKeys(reflect.ValueOf(fallback), "", func(f field, v reflect.Value) { values[f.path] = v })
	walkLeafKeys(reflect.ValueOf(&c).Elem(), "", func(f field, v reflect.Value) {
		entries, isMap := reflect.TypeAssert[map[string]string](v)
		switch {
		case e.Concerns(f.path):
			v.Set(values[f.path])
		case isMap:
			entries = maps.Clone(entries)
			maps.DeleteFunc(entries, func(name, _ string) bool { return slices.Contains(e.keys, f.path+"."+name) })
			v.Set(reflect.ValueOf(entries))
		}
	})
	return c.Complete()
}
