package fsm

import "strconv"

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

// String returns "group 1", or "the cluster".
func (l GroupLabel) String() string { return choose(string(l), "group "+string(l), "the cluster") }

// Title returns "Group 1", or "The cluster".
func (l GroupLabel) Title() string { return choose(string(l), "Group "+string(l), "The cluster") }

// Prefix returns "group 1: ", or nothing.
func (l GroupLabel) Prefix() string { return choose(string(l), l.String()+": ", "") }

// TitlePrefix returns "Group 1: ", or nothing.
func (l GroupLabel) TitlePrefix() string { return choose(string(l), l.Title()+": ", "") }

// Of returns " of group 1", or nothing.
func (l GroupLabel) Of() string { return prefix(" of group ", string(l)) }

// In returns " in group 1", or nothing.
func (l GroupLabel) In() string { return prefix(" in group ", string(l)) }

// Flag returns " --group 1", or nothing.
func (l GroupLabel) Flag() string { return prefix(" --group ", string(l)) }
