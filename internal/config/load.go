package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
)

// Load reads the configuration file, fills in defaults and derived values, and validates the result. The error has one
// line for each invalid setting, with the file's name and, where known, the line number. It is an *InvalidError
// unless the file is unreadable or is not YAML.
func Load(path string) (Config, error) {
	data, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Config{}, message.Errorf("could not read the configuration file: %w;"+
			"\nHINT: create it with 'matriarch bootstrap' or 'matriarch join', or specify another file with --config",
			err)
	case errors.Is(err, fs.ErrPermission):
		return Config{}, message.Errorf("could not read the configuration file: %w;"+
			"\nHINT: run this command as the file's owner", err)
	case err != nil:
		return Config{}, fmt.Errorf("could not read the configuration file: %w", err)
	}
	c, ck, err := parse(data, path)
	if ck == nil {
		return Config{}, err
	}
	c = c.Complete()
	invalid := &InvalidError{errs: ck.errs, keys: ck.wrongTypes, config: c}
	for _, p := range c.collectErrors() {
		if ck.hasRejected(p.path) {
			continue
		}
		at := path
		if line := ck.lines.lineOf(p.path); line > 0 {
			at = fmt.Sprintf("%s:%d", path, line)
		}
		invalid.add(p.path, fmt.Errorf("%s: %w", at, p))
	}
	return c, invalid.orNil()
}

// IsUnconfigured reports whether the configuration file is missing or has no settings, like the file that the Linux
// packages install. The commands bootstrap and join may overwrite such a file.
func IsUnconfigured(path string) (bool, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("could not read the configuration file: %w", err)
	}
	var doc yaml.Node
	return errors.Is(yaml.NewDecoder(bytes.NewReader(data)).Decode(&doc), io.EOF), nil
}

// Save validates the configuration and writes it atomically and durably with mode 0600, so that a crash leaves the old
// file or the new one. The directory must exist.
func (c Config) Save(path string) error {
	if err := c.Validate(); err != nil {
		return fmt.Errorf("could not save configuration file %s: %w", path, err)
	}
	var b bytes.Buffer
	b.WriteString("# Matriarch configuration file for this node. " +
		"See docs/reference/configuration.md for all settings.\n")
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := errors.Join(enc.Encode(c), enc.Close()); err != nil {
		return fmt.Errorf("could not save configuration file %s: %w", path, err)
	}
	if err := durable.WritePrivateFile(path, b.Bytes()); err != nil {
		return message.Errorf("could not save the configuration file: %w;"+
			"\nHINT: check that %s exists, is writable and has free space", err, filepath.Dir(path))
	}
	return nil
}

// MarshalYAML implements yaml.Marshaler. It writes durations as an operator does, such as 365d.
func (c Config) MarshalYAML() (any, error) {
	type withoutMarshaler Config
	var doc yaml.Node
	if err := doc.Encode(withoutMarshaler(c)); err != nil {
		return nil, err
	}
	shortenDurations(&doc, reflect.ValueOf(c))
	return &doc, nil
}

// shortenDurations rewrites the durations in n, the YAML encoding of v, from forms such as 8760h0m0s to 365d.
func shortenDurations(n *yaml.Node, v reflect.Value) {
	if v.Type() == durationType {
		n.Value = fsm.FormatDuration(time.Duration(v.Int()))
	}
	if v.Kind() != reflect.Struct {
		return
	}
	fields := fieldsOf(v.Type(), "")
	for i := 0; i+1 < len(n.Content); i += 2 {
		if f, ok := findField(fields, n.Content[i].Value); ok {
			shortenDurations(n.Content[i+1], v.Field(f.index))
		}
	}
}

// parse reads YAML over the defaults. If only keys or types are wrong, it returns the other settings and the checker
// together with the error. After any other error the checker is nil.
func parse(data []byte, name string) (Config, *schemaChecker, error) {
	c, ck := Default(), &schemaChecker{file: name, lines: lineNumbers{}}
	dec := yaml.NewDecoder(bytes.NewReader(data))
	var doc yaml.Node
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) {
		return c, ck, nil
	} else if err != nil {
		return c, nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return c, nil, message.Errorf("%s contains more than one YAML document:"+
			"\nHINT: remove the '---' line and everything after it", name)
	}
	ck.checkMapping(doc.Content[0], reflect.TypeFor[Config](), "")
	if len(ck.errs) > 0 {
		_ = doc.Decode(&c) // The decoder skips the keys and values that ck has reported.
		return c, ck, errors.Join(ck.errs...)
	}
	if ck.convertedDays {
		var err error
		data, err = yaml.Marshal(&doc)
		if err != nil {
			return c, nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	// The schemaChecker gives better messages. The strict decoder guarantees that no key is silently ignored if the
	// schemaChecker misses it.
	strict := yaml.NewDecoder(bytes.NewReader(data))
	strict.KnownFields(true)
	if err := strict.Decode(&c); err != nil {
		return c, nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, ck, nil
}
