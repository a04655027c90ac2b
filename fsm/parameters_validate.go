package fsm

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

var (
	parameterName = regexp.MustCompile(`^[a-z_][a-z0-9_$]*(\.[a-z_][a-z0-9_$]*)*$`)
	leadingWord   = regexp.MustCompile(`^[\w$.-]{0,64}`)
)

// Validate checks the form of names, values and lines, and returns the first error. The state machine and the
// validation on each server both call it before anything else. The error quotes no value and no option of a line,
// because the replicated state keeps it.
func (p Parameters) Validate() error {
	for _, values := range []map[string]string{p.Values, p.Tried} {
		for _, name := range slices.Sorted(maps.Keys(values)) {
			if !parameterName.MatchString(name) || strings.ContainsAny(values[name], "\n\r\x00") {
				return fmt.Errorf("invalid parameter %q: a parameter has a name in lower case and a value of one line",
					leadingWord.FindString(name))
			}
		}
	}
	for i, line := range p.HBA {
		if err := validateAuthLine(line); err != nil {
			return fmt.Errorf("invalid line hba[%d]: %w", i, err)
		}
	}
	for i, line := range p.Ident {
		if err := validateAuthLine(line); err != nil {
			return fmt.Errorf("invalid line ident[%d]: %w", i, err)
		}
	}
	return nil
}

func validateAuthLine(text string) error {
	if err := CheckOneAuthLine(text); err != nil {
		return err
	}
	line := ParseAuthLine(text)
	if len(line) == 0 {
		return nil
	}
	for _, t := range line[0] { // A file in the first column could supply the word include.
		if t.File() != "" || strings.HasPrefix(strings.ToLower(t.Text), "include") {
			return errors.New("the first column may contain no include and no @file, which name files of one host")
		}
	}
	return nil
}

// AddsTo reports whether p has a value or a line that old does not have. Such a change needs the validation of every
// server that is up; a change that only removes does not.
func (p Parameters) AddsTo(old Parameters) bool {
	for name, value := range p.Values {
		if was, had := old.Values[name]; !had || was != value {
			return true
		}
	}
	return len(addedLines(old.HBA, p.HBA)) > 0 || len(addedLines(old.Ident, p.Ident)) > 0
}

// addedLines returns the lines of next that are not in old. It skips DefaultLine, which is not a rule itself.
func addedLines(old, next []string) []string {
	return slices.DeleteFunc(slices.Clone(next), func(l string) bool {
		return IsDefaultLine(l) || slices.Contains(old, l)
	})
}
