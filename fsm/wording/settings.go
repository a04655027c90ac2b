package wording

import (
	"cmp"
	"strings"

	"matriarch/fsm"
)

// settingHints holds suffixes for the help texts of some settings. Each suffix names a related command.
var settingHints = map[string]string{
	"rewind_failure": " and wait for 'matriarch reinit'",
	"backup_at": "; if off, only the first backup is automatic, and 'matriarch backup create' takes " +
		"further ones",
	"restore_point_every": "; if off, only 'matriarch backup point' creates restore points",
	"restore_test_every":  "; if off, only 'matriarch backup test' runs a restore test",
}

// SettingHelp returns the help text of a setting.
func SettingHelp(s fsm.Setting) string { return s.Help + settingHints[s.Key] }

// ScopeName names the servers to which a scope of PostgreSQL parameters applies, such as "the cluster", "group 1" or a
// node's name.
func ScopeName(s *fsm.State, scope fsm.Scope) string {
	kind, name, _ := strings.Cut(string(scope), "/")
	switch {
	case scope == fsm.ClusterScope:
		return "the cluster"
	case scope == fsm.WorkersScope:
		return "all workers"
	case kind == "group":
		return "group " + name
	case kind == "trial":
		return "a trial on " + s.Name(fsm.NodeID(name))
	}
	return cmp.Or(s.Name(fsm.NodeID(name)), name)
}
