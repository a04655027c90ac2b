package authz

import (
	"fmt"
	"maps"
	"slices"

	"matriarch/fsm"
)

// ListChanges describes, for the audit trail, each setting, parameter and access rule that a command changes in s. It
// shows only what a viewer may see. Each description begins with the words that an alert needs, and ends with the text
// that the sender has chosen, so that truncation cannot hide them.
//
// Call it only for a permitted command. Otherwise the result would confirm a guess of a hidden value.
func ListChanges(s *fsm.State, c fsm.Command) (changes []string) {
	for _, part := range fsm.Parts(c) {
		switch part := part.(type) {
		case fsm.SettingsPut:
			changes = append(changes, listSettingChanges(s.Cluster, part)...)
		case fsm.GroupSet:
			for _, setting := range fsm.GroupSettings(&fsm.Group{}) {
				if value, isSet := part.Values[setting.Key]; isSet {
					changes = append(changes,
						fmt.Sprintf("setting set in %s: %s=%s", s.Label(part.Group), setting.Key, value))
				}
			}
		case fsm.ParametersPut:
			changes = append(changes, listParameterChanges(s.Cluster.Parameters, part)...)
		case fsm.TakeoverMove:
			for _, scope := range slices.Sorted(maps.Keys(part.Plan.Parameters)) {
				put := fsm.ParametersPut{Scope: scope, Parameters: part.Plan.Parameters[scope]}
				changes = append(changes, listParameterChanges(fsm.ClusterParameters{}, put)...)
			}
		}
	}
	return changes
}

// listSettingChanges lists all settings if this node cannot know which ones the command replaces.
func listSettingChanges(cluster fsm.Cluster, c fsm.SettingsPut) (changes []string) {
	isBaseKnown := c.Base != nil && *c.Base <= cluster.SettingsRevision
	previous := fsm.ClusterSettings(&cluster.Settings).Values()
	for _, setting := range fsm.ClusterSettings(&c.Settings) {
		if value := setting.Get(); !isBaseKnown || value != previous[setting.Key] {
			changes = append(changes, fmt.Sprintf("setting set in the cluster: %s=%s", setting.Key, value))
		}
	}
	return changes
}

// listParameterChanges lists the scope's whole new content if this node has not seen the revision that was edited.
// A comparison with an older revision would miss a rule that was removed since, and is now added again.
func listParameterChanges(current fsm.ClusterParameters, c fsm.ParametersPut) (changes []string) {
	if c.Parameters.Validate() != nil { // The command is refused, and a malformed name may contain a secret.
		return nil
	}
	previous, next := current.Scopes[c.Scope], c.Parameters
	if c.Base > current.Revision {
		previous = fsm.Parameters{}
		changes = append(changes, fmt.Sprintf("all parameters and rules replaced in %s", c.Scope))
	}
	visible := redactValues(next.Values)
	for _, name := range slices.Sorted(maps.Keys(next.Values)) {
		if value, wasSet := previous.Values[name]; !wasSet || value != next.Values[name] {
			changes = append(changes, fmt.Sprintf("parameter set in %s: %s=%s", c.Scope, name, visible[name]))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(previous.Values)) {
		if _, isSet := next.Values[name]; !isSet {
			changes = append(changes, fmt.Sprintf("parameter removed in %s: %s", c.Scope, name))
		}
	}
	for _, l := range compareLines(previous.HBA, next.HBA) {
		changes = append(changes,
			fmt.Sprintf("pg_hba.conf %s %s in %s: %s", l.verb, findAuthMethod(l.text), c.Scope, RedactHBALine(l.text)))
	}
	for _, l := range compareLines(previous.Ident, next.Ident) {
		changes = append(changes, fmt.Sprintf("pg_ident.conf %s in %s: %s", l.verb, c.Scope, fsm.ParseAuthLine(l.text)))
	}
	return changes
}

// findAuthMethod returns the method that PostgreSQL reads from a line of pg_hba.conf, or "line" if there is none. The
// redacted line is no substitute: it keeps quotes, and ends early at a name that resembles an option or a method.
func findAuthMethod(text string) string {
	line := fsm.ParseAuthLine(text)
	if method := line.Word(line.MethodColumn()); slices.Contains(fsm.AuthMethods, method) {
		return method
	}
	return "line"
}

type lineChange struct{ verb, text string }

// compareLines returns the lines that were removed, added or moved. The order matters, because the first matching line
// of pg_hba.conf applies.
func compareLines(previous, next []string) (changes []lineChange) {
	removed, keptInOldOrder := subtractLines(previous, next)
	added, keptInNewOrder := subtractLines(next, previous)
	for _, text := range removed {
		changes = append(changes, lineChange{"removed", text})
	}
	for _, text := range added {
		changes = append(changes, lineChange{"added", text})
	}
	lastOldIndex := -1
	oldIndexes := map[string][]int{}
	for i, text := range keptInOldOrder {
		oldIndexes[text] = append(oldIndexes[text], i)
	}
	for i, text := range keptInNewOrder {
		oldIndex := oldIndexes[text][0]
		oldIndexes[text] = oldIndexes[text][1:]
		if oldIndex != i || oldIndex < lastOldIndex { // Other lines than before precede this one.
			changes = append(changes, lineChange{"moved", text})
		}
		lastOldIndex = max(lastOldIndex, oldIndex)
	}
	return changes
}

// subtractLines splits lines into those that are missing from others, and the rest. Each duplicate counts.
func subtractLines(lines, others []string) (missing, shared []string) {
	count := map[string]int{}
	for _, text := range others {
		count[text]++
	}
	for _, text := range lines {
		if count[text] > 0 {
			count[text]--
			shared = append(shared, text)
		} else {
			missing = append(missing, text)
		}
	}
	return missing, shared
}
