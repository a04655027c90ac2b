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
	"slices"
	"time"

	"go.yaml.in/yaml/v3"

	"matriarch/fsm"
	"matriarch/internal/config/yamlfile"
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
	c := Default()
	report, err := yamlfile.Decode(path, data, &c)
	if report == nil {
		return Config{}, err
	}
	c = c.Complete()
	invalid := &InvalidError{errs: report.Errors, keys: report.WrongTypes, config: c}
	for _, p := range c.collectErrors() {
		if report.HasRejected(p.path) {
			continue
		}
		at := path
		if line := report.LineOf(p.path); line > 0 {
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
	for _, f := range fieldsOf(v.Type(), "") {
		for pair := range slices.Chunk(n.Content, 2) {
			if pair[0].Value == f.key {
				shortenDurations(pair[1], v.Field(f.index))
			}
		}
	}
}
