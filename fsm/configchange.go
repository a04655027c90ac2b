package fsm

func init() { register(keepText, ConfigChange{}) } // Each part is checked by its own text policy.

// ConfigChange is the command that changes settings, parameters and replication slots together. If one part is refused,
// no part takes effect.
type ConfigChange struct {
	Group      *GroupSet       `json:"group,omitempty"`
	Settings   *SettingsPut    `json:"settings,omitempty"`
	Parameters []ParametersPut `json:"parameters,omitempty"`
	SlotDrops  []SlotDrop      `json:"slot_drops,omitempty"`
	SlotPuts   []SlotPut       `json:"slot_puts,omitempty"`
}

// Kind implements Command.
func (ConfigChange) Kind() string { return "config_change" }

func (c ConfigChange) apply(e transition) Result {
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
	return parts
}
