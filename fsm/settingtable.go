package fsm

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/internal/util/message"
)

// Setting defines one setting: its key, its default, the accessors of its field, and its help text.
type Setting struct {
	Key     string
	Default string // Default is in the format that Get returns.
	settingValue
	Help string
}

// SettingTable lists the definitions of settings in display order. Each definition reads and writes a field of the
// struct that was passed to ClusterSettings or GroupSettings.
type SettingTable []Setting

// SettingValues maps the keys of settings to their values, as an operator writes them.
type SettingValues map[string]string

// Values returns the current value of every setting.
func (t SettingTable) Values() SettingValues {
	values := SettingValues{}
	for _, s := range t {
		values[s.Key] = s.Get()
	}
	return values
}

// Has reports whether the table defines a setting with this key.
func (t SettingTable) Has(key string) bool {
	return slices.ContainsFunc(t, func(s Setting) bool { return s.Key == key })
}

// Set parses and validates a value, and stores it in the setting's field. After an error the field is unchanged.
func (t SettingTable) Set(key, value string) error {
	var keys []string
	for _, s := range t {
		keys = append(keys, s.Key)
		if s.Key != key {
			continue
		}
		if err := s.set(value); err != nil {
			return fmt.Errorf("invalid value for %s: %w", key, err)
		}
		return nil
	}
	return fmt.Errorf("unknown setting %q: the settings are %s", key, strings.Join(keys, ", "))
}

// Assign parses an assignment of the form KEY=VALUE, validates the value, and stores it in the setting's field.
func (t SettingTable) Assign(assignment string) error {
	key, value, ok := strings.Cut(assignment, "=")
	if !ok {
		return message.Errorf("invalid setting %q:\nHINT: use KEY=VALUE, such as %s=%s",
			assignment, t[0].Key, t[0].Default)
	}
	return t.Set(strings.TrimSpace(key), strings.TrimSpace(value))
}

func (t SettingTable) setDefaults() {
	for _, s := range t {
		_ = s.set(s.Default) // TestDefaultsAreValid rules out an error.
	}
}

// requiredProtocol returns the lowest protocol version that knows all keys in values, or 0 if all keys exist since the
// first version.
func (t SettingTable) requiredProtocol(values SettingValues) (version int) {
	for _, s := range t {
		if _, isSet := values[s.Key]; isSet {
			version = max(version, s.since)
		}
	}
	return version
}

// settingValue converts between a setting's struct field and the text that operators read and write.
type settingValue struct {
	Get   func() string
	set   func(string) error
	since int
}

// addedIn returns v, marked with the protocol version that introduced the setting. Only per-group settings need this
// mark. A cluster-wide setting gets its version from the `since` tag on its struct field instead (see protocol.go).
func (v settingValue) addedIn(protocol int) settingValue {
	v.since = protocol
	return v
}

// newValue returns a settingValue that parses text into the field with parse, and formats the field with fmt.Sprint.
func newValue[T any](field *T, parse func(string) (T, error)) settingValue {
	return settingValue{
		Get: func() string { return formatArgument(*field) },
		set: func(text string) error {
			v, err := parse(text)
			if err == nil {
				*field = v
			}
			return err
		},
	}
}

// mustBe returns nil if isValid is true. Otherwise it returns an error for the invalid text, with the given description
// of the valid values.
func mustBe(isValid bool, text, description string) error {
	if isValid {
		return nil
	}
	return fmt.Errorf("%q must be %s", text, description)
}

func textValue[T ~string](field *T, isValid func(T) bool, description string) settingValue {
	return newValue(field, func(text string) (T, error) { return T(text), mustBe(isValid(T(text)), text, description) })
}

func choiceValue[T ~string](field *T, choices ...T) settingValue {
	list := choices[0]
	for _, c := range choices[1 : len(choices)-1] {
		list += ", " + c
	}
	list += " or " + choices[len(choices)-1]
	return textValue(field, func(v T) bool { return slices.Contains(choices, v) }, string(list))
}

func boolValue(field *bool) settingValue {
	return newValue(field, func(text string) (bool, error) {
		b, err := strconv.ParseBool(text)
		return b, mustBe(err == nil, text, "true or false")
	})
}

// switchValue returns a settingValue for a boolean field that is written as whenTrue or whenFalse.
func switchValue(field *bool, whenTrue, whenFalse string) settingValue {
	v := newValue(field, func(text string) (bool, error) {
		return text == whenTrue, mustBe(text == whenTrue || text == whenFalse, text, whenFalse+" or "+whenTrue)
	})
	v.Get = func() string { return map[bool]string{true: whenTrue, false: whenFalse}[*field] }
	return v
}

func intValue(field *int, lowest, highest int) settingValue {
	return newValue(field, func(text string) (int, error) {
		n, err := strconv.Atoi(text)
		isValid := err == nil && lowest <= n && n <= highest
		return n, mustBe(isValid, text, fmt.Sprintf("a number from %d to %d", lowest, highest))
	})
}

func newDurationValue(field *time.Duration, parse func(string) (time.Duration, error)) settingValue {
	v := newValue(field, parse)
	v.Get = func() string { return FormatDuration(*field) }
	return v
}

func durationValue(field *time.Duration, shortest, longest time.Duration) settingValue {
	return newDurationValue(field, func(text string) (time.Duration, error) {
		d, err := ParseDuration(text)
		switch {
		case err != nil:
			err = message.Errorf("%q is not a duration:\nHINT: use a number and a unit, such as 500ms, 5s, 1m or 7d",
				text)
		case d < shortest || d > longest:
			err = fmt.Errorf("%s must be between %s and %s",
				FormatDuration(d), FormatDuration(shortest), FormatDuration(longest))
		}
		return d, err
	})
}

func wholeSecondsValue(field *time.Duration, longest time.Duration) settingValue {
	return newDurationValue(field, func(text string) (time.Duration, error) {
		d, _ := ParseDuration(text)
		isValid := time.Second <= d && d <= longest && d%time.Second == 0
		return d, mustBe(isValid, text, "whole seconds from 1s to "+FormatDuration(longest))
	})
}

func sizeValue(field *int64) settingValue {
	v := newValue(field, ParseBytes)
	v.Get = func() string { return FormatBytes(*field) }
	return v
}

// rateValue returns a settingValue for a rate in bytes per second, in the range that pg_basebackup --max-rate accepts.
func rateValue(field *int64) settingValue {
	v := newValue(field, func(text string) (int64, error) {
		n, _ := ParseBytes(text)
		return n, mustBe(32<<10 <= n && n <= 1<<30, text, "32kB to 1GB")
	})
	v.Get = sizeValue(field).Get
	return v
}

const off = "off"

// orOff returns a settingValue that accepts the word "off" for the field's zero value, in addition to the values that v
// accepts.
func orOff[T comparable](field *T, v settingValue) settingValue {
	var zero T
	return settingValue{
		Get: func() string {
			if *field == zero {
				return off
			}
			return v.Get()
		},
		set: func(text string) error {
			if text == off {
				*field = zero
			} else if err := v.set(text); err != nil {
				return fmt.Errorf("%w, or off", err)
			}
			return nil
		},
	}
}

// restoreTestValue returns the parser and formatter of the setting restore_test_every. With "once", only a repository's
// first backup is tested. With an interval, the first backup is tested and the test is then repeated. With "off", no
// test is scheduled.
func restoreTestValue(b *Backups) settingValue {
	const once = "once"
	return settingValue{
		Get: func() string {
			if b.TestEvery != 0 {
				return FormatDuration(b.TestEvery)
			}
			return switchValue(&b.SkipFirstTest, off, once).Get()
		},
		set: func(text string) error {
			d, _ := ParseDuration(text)
			if text != off && text != once && (d < time.Hour || d > 366*day) {
				return mustBe(false, text, "once, off, or a duration from 1h to 366d")
			}
			b.TestEvery, b.SkipFirstTest = d, text == off
			return nil
		},
	}
}

var repositoryName = regexp.MustCompile(`^[\w-][\w.-]*$`)

func isBackupTool(text string) bool { return text == PgBackRest || path.IsAbs(text) }

func isBackupTime(text string) bool {
	_, err := time.Parse("15:04", text)
	return err == nil || text == Never
}

var byteUnits = []struct {
	name string
	size int64
}{{"TB", 1 << 40}, {"GB", 1 << 30}, {"MB", 1 << 20}, {"kB", 1 << 10}, {"B", 1}, {"", 1}}

// ParseBytes reads a size with PostgreSQL's units: 16MB, 100kB, or plain bytes.
func ParseBytes(v string) (int64, error) {
	for _, u := range byteUnits {
		digits, ok := strings.CutSuffix(v, u.name)
		if !ok {
			continue
		}
		n, err := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
		if err != nil || n < 0 || n > (1<<62)/u.size {
			break
		}
		return n * u.size, nil
	}
	return 0, message.Errorf("%q is not a size:\nHINT: use a number of bytes, or a unit as in 100kB, 16MB or 1GB", v)
}

// FormatBytes formats a size with the largest unit that divides it exactly, so that ParseBytes returns the same number.
func FormatBytes(n int64) string {
	for _, u := range byteUnits {
		if u.size > 1 && n >= u.size && n%u.size == 0 {
			return strconv.FormatInt(n/u.size, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}
