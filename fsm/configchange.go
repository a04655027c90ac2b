package fsm

import "fmt"

func init() { register(keepText, ConfigChange{}) }

// ConfigChange is the command that changes settings, parameters and replication slots together. If one part is refused,
// no part takes effect.
type ConfigChange struct {
	Group      *GroupSet       `json:"group_set,omitempty"`
	Settings   *SettingsPut    `json:"settings,omitempty"`
	Parameters []ParametersPut `json:"parameters,omitempty"`
	SlotDrops  []SlotDrop      `json:"slot_drops,omitempty"`
	SlotPuts   []SlotPut       `json:"slot_puts,omitempty"`

	Declaration *DeclarationPut `json:"declaration,omitempty"`
}

// Kind implements Command.
func (ConfigChange) Kind() string { return "config_change" }

// maxParts limits the parts of a ConfigChange, because the checks of each part are expensive.
const maxParts = 512

// CheckSize returns an error if the change has too many parts, or several parts for one scope of parameters. Call it
// before any check of the parts.
func (c ConfigChange) CheckSize() error {
	if n := len(Parts(c)); n > maxParts {
		return fmt.Errorf("the change has %d parts, and the limit is %d: split it into several changes", n, maxParts)
	}
	seen := map[Scope]bool{}
	for _, put := range c.Parameters {
		if seen[put.Scope] {
			return fmt.Errorf("the change sets the parameters of scope %.64q more than once", put.Scope)
		}
		seen[put.Scope] = true
	}
	return nil
}

func (c ConfigChange) apply(e transition) Result {
	if err := c.CheckSize(); err != nil {
		return refuse("%s", err)
	}
	for _, part := range Parts(c) {
		part, res := checkOrSanitizeText(part)
		if res.OK {
			res = part.apply(e)
		}
		if !res.OK {
			return res
		}
	}
	return done
}

// Parts returns the commands of a ConfigChange, in the order in which they are applied. Any other command is its own
// only part. Code that checks a command before it enters the Raft log must check each part.
func Parts(c Command) (parts []Command) {
	change, isChange := c.(ConfigChange)
	if !isChange {
		return []Command{c}
	}
	if change.Group != nil {
		parts = append(parts, *change.Group)
	}
	if change.Settings != nil {
		parts = append(parts, *change.Settings)
	}
	for _, put := range change.Parameters {
		parts = append(parts, put)
	}
	for _, drop := range change.SlotDrops {
		parts = append(parts, drop)
	}
	for _, put := range change.SlotPuts {
		parts = append(parts, put)
	}
	if change.Declaration != nil {
		parts = append(parts, *change.Declaration)
	}
	return parts
}
