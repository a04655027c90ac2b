package settings

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

const (
	walLevelSetting   = "wal_level"
	socketDirsSetting = "unix_socket_directories"
	syncCommitSetting = "synchronous_commit"
)

// planNextStart returns the settings for the command line of the next start. It leaves out the values with which
// PostgreSQL would not start on this host, and returns a condition for each.
func (f *Files) planNextStart() (s pgformat.Settings, omitted fsm.Conditions) {
	s = f.Effective(Desired{})
	if fsm.IsReplicaWALLevel(s.Parameters[walLevelSetting]) {
		if _, logical := f.Host.ReadSlotNames(); len(logical) > 0 {
			delete(s.Parameters, walLevelSetting)
			omitted.Add(fsm.WALLevelRaised.With(logical[0]))
		}
	}
	dirs, _ := pgformat.ParseSocketDirs(s.Parameters[socketDirsSetting]) // An invalid value has no effect.
	usable := []string{s.SocketDir}
	for i, dir := range dirs {
		if slices.ContainsFunc(usable, func(other string) bool { return isSameDir(f.Host, dir, other) }) {
			continue
		}
		if err := f.Host.Postmaster.PrepareSocketDir(dir); err != nil {
			omitted.Add(fsm.SocketDirUnusable.With(i+1, err))
		} else {
			usable = append(usable, dir)
		}
	}
	s.Parameters[socketDirsSetting] = strings.Join(usable[1:], ",")
	return s, omitted
}

// isSameDir reports whether two paths lead to one directory, as /run and /var/run usually do.
func isSameDir(h *host.Host, a, b string) bool {
	first, firstErr := h.Account.Stat(a)
	second, secondErr := h.Account.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// compareCommandLine corrects the list of parameters that wait for a restart, by comparing the running server's command
// line with the settings of the next start. PostgreSQL does not know which values planNextStart leaves out, and never
// reports synchronous_commit as pending.
func (f *Files) compareCommandLine(next pgformat.Settings, pending []string) []string {
	options, err := f.Host.ReadSmallFile(f.Host.DataPath("postmaster.opts"))
	if err != nil {
		return pending
	}
	values := next.Managed()
	for _, name := range []string{syncCommitSetting, socketDirsSetting, walLevelSetting} {
		switch prefix := `"` + name + "="; {
		case bytes.Contains(options, []byte(prefix+values[name]+`"`)):
			pending = slices.DeleteFunc(pending, func(other string) bool { return other == name })
		case bytes.Contains(options, []byte(prefix)) && !slices.Contains(pending, name):
			pending = append(pending, name)
		}
	}
	return pending
}

// checkAgainstHost returns why a parameter's value conflicts with the server's replication slots or the host's
// directories, or "" if there is no conflict.
func checkAgainstHost(h *host.Host, name, value string) string {
	switch name {
	case walLevelSetting:
		if _, logical := h.ReadSlotNames(); len(logical) > 0 && fsm.IsReplicaWALLevel(value) {
			return fmt.Sprintf("logical replication slot %s needs wal_level = logical: drop the slot first", logical[0])
		}
	case SlotLimit:
		slots, _ := h.ReadSlotNames()
		if n, err := strconv.Atoi(value); err == nil && n < len(slots) {
			return fmt.Sprintf("the server already has %d replication slots", len(slots))
		}
	case socketDirsSetting:
		dirs, _ := pgformat.ParseSocketDirs(value) // The caller reports an invalid value.
		for _, dir := range dirs {
			if err := h.Postmaster.PrepareSocketDir(dir); err != nil {
				return fmt.Sprintf("OS user %s cannot create a socket in %s: %v", h.Account.Name, dir, err)
			}
		}
	}
	return ""
}
