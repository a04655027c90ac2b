package fsm

import (
	"fmt"
	"strconv"
	"strings"
)

// GroupLabel is a group's number as it appears in messages. It is empty in a cluster without Citus, where messages say
// "the cluster" instead of "group 0". Stored messages carry the label, so that they can be displayed without access to
// the cluster state.
type GroupLabel string

// ShowsGroups reports whether messages name groups. They do if the cluster uses Citus, or has several groups.
func (s *State) ShowsGroups() bool { return s.Cluster.Settings.Citus || len(s.Groups) > 1 }

// Label returns the label of a group for use in messages.
func (s *State) Label(g GroupID) GroupLabel { return g.Label(s.ShowsGroups()) }

// Label returns the group's number, or the empty label if showsGroups is false.
func (g GroupID) Label(showsGroups bool) GroupLabel {
	if !showsGroups {
		return ""
	}
	return GroupLabel(strconv.Itoa(int(g)))
}

// Expand replaces these placeholders in a message template:
//
//	placeholder   label "1"       empty label
//	{group}       "group 1"       "the cluster"
//	{Group}       "Group 1"       "The cluster"
//	{group: }     "group 1: "     ""
//	{Group: }     "Group 1: "     ""
//	{ of group}   " of group 1"   ""
//	{ in group}   " in group 1"   ""
//	{ --group}    " --group 1"    ""
//
// Call it before any other text is inserted into the template.
func (l GroupLabel) Expand(template string) string {
	if !strings.Contains(template, "{") {
		return template
	}
	n := string(l)
	if n == "" {
		return strings.NewReplacer("{group}", "the cluster", "{Group}", "The cluster", "{group: }", "", "{Group: }", "",
			"{ of group}", "", "{ in group}", "", "{ --group}", "").Replace(template)
	}
	return strings.NewReplacer("{group}", "group "+n, "{Group}", "Group "+n, "{group: }", "group "+n+": ",
		"{Group: }", "Group "+n+": ", "{ of group}", " of group "+n, "{ in group}", " in group "+n,
		"{ --group}", " --group "+n).Replace(template)
}

// Sprintf formats a message about a group. It replaces placeholders such as {group} with "group 1" or "the cluster"
// (see Expand), and then calls fmt.Sprintf.
func (l GroupLabel) Sprintf(format string, args ...any) string {
	return fmt.Sprintf(l.Expand(format), args...)
}

// Errorf returns an error about a group. It replaces placeholders such as {group} with "group 1" or "the cluster" (see
// Expand), and then calls fmt.Errorf.
func (l GroupLabel) Errorf(format string, args ...any) error {
	return fmt.Errorf(l.Expand(format), args...)
}

// refuseIn returns the Result of a refused command, with a formatted reason. Placeholders such as {group} in the format
// are replaced with the name of the group g (see GroupLabel.Expand).
func (s *State) refuseIn(g GroupID, format string, args ...any) Result {
	return refuse("%s", s.Label(g).Sprintf(format, args...))
}
