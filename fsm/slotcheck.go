package fsm

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"matriarch/internal/util/message"
)

var slotName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// pluginName matches the name of an output plugin, but not a path. PostgreSQL would load a library from any path in the
// name.
var pluginName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_-]{0,62}$`)

// maxDatabaseName is PostgreSQL's NAMEDATALEN - 1, in bytes.
const maxDatabaseName = 63

// reservedSlots maps the reserved prefixes of slot names to their owners.
var reservedSlots = map[string]string{
	"m_": "the slots of standbys", "citus_": "Citus", "pg_conflict_detection": "PostgreSQL",
}

// Check returns an error unless an operator may add the slot. It joins the errors of all invalid fields.
func (s Slot) Check() error {
	return errors.Join(s.checkName(), s.checkType(), s.checkPlugin(), s.checkDatabase())
}

func (s Slot) checkName() error {
	if !slotName.MatchString(s.Name) {
		return message.Errorf("invalid slot name %q:\nHINT: use 1 to 63 lower-case letters, digits and underscores",
			s.Name)
	}
	for prefix, whose := range reservedSlots {
		if strings.HasPrefix(s.Name, prefix) {
			return fmt.Errorf("invalid slot name %s: names that start with %s are reserved for %s",
				s.Name, prefix, whose)
		}
	}
	return nil
}

// checkType checks the slot's type, and the fields that the type requires or forbids.
func (s Slot) checkType() error {
	switch {
	case s.Type != Physical && s.Type != Logical:
		return fmt.Errorf("slot %s: type %q must be physical or logical", s.Name, s.Type)
	case s.Type == Physical && (s.Database != "" || s.Plugin != ""):
		return fmt.Errorf("slot %s: a physical slot cannot have a database or a plugin", s.Name)
	case s.Type == Logical && (s.Database == "" || s.Plugin == ""):
		return fmt.Errorf("slot %s: a logical slot needs a database and a plugin, for instance pgoutput", s.Name)
	}
	return nil
}

func (s Slot) checkPlugin() error {
	if s.Type != Physical && s.Plugin != "" && !pluginName.MatchString(s.Plugin) {
		return message.Errorf("slot %s: plugin %q is not a plain name:"+
			"\nHINT: use up to 63 letters, digits, underscores and hyphens, without a directory or a suffix",
			s.Name, s.Plugin)
	}
	return nil
}

func (s Slot) checkDatabase() error {
	if s.Type != Physical && len(s.Database) > maxDatabaseName {
		return fmt.Errorf("slot %s: database name %q has more than %d bytes", s.Name, s.Database, maxDatabaseName)
	}
	return nil
}
