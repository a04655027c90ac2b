package pgformat

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
)

// MaxName is the longest slot or application name in bytes that PostgreSQL keeps whole.
const MaxName = 63

// SlotPrefix begins the name of every slot that Matriarch owns.
const SlotPrefix = "m_"

// SyncNames returns the value "ANY k (names)" for synchronous_standby_names. It returns "" if k is not positive or
// there are no names.
func SyncNames(k int, names []string) string { return syncNames("ANY", k, names) }

// FirstSyncNames returns the value "FIRST k (names)" for synchronous_standby_names. It returns "" if k is not positive
// or there are no names.
func FirstSyncNames(k int, names []string) string { return syncNames("FIRST", k, names) }

func syncNames(method string, k int, names []string) string {
	if k <= 0 || len(names) == 0 {
		return ""
	}
	quoted := make([]string, len(names))
	for i, n := range names {
		quoted[i] = QuoteIdent(n)
	}
	return fmt.Sprintf("%s %d (%s)", method, k, strings.Join(quoted, ", "))
}

// SyncNamesMatch reports whether a value of synchronous_standby_names is "ANY k" or "FIRST k" with exactly the given
// names, in any order. The empty value matches if no standby is required.
func SyncNamesMatch(value string, k int, names []string) bool {
	head, list, found := strings.Cut(value, " (")
	if !found {
		return value == SyncNames(k, names)
	}
	items := strings.Split(strings.TrimSuffix(list, ")"), ", ")
	return (head == fmt.Sprint("ANY ", k) || head == fmt.Sprint("FIRST ", k)) && len(items) == len(names) &&
		!slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(items, QuoteIdent(name)) })
}

// AppName returns the application_name with which a standby streams from the primary of an epoch. The name contains the
// epoch, so that a walreceiver from an older epoch cannot acknowledge synchronous commits.
func AppName(n fsm.Node, e fsm.Epoch) string { return formatMemberName(SlotPrefix, n, "_"+e.Suffix()) }

// SlotName returns the name of the physical replication slot that a standby uses on the primary.
func SlotName(n fsm.Node) string { return formatMemberName(SlotPrefix, n, "") }

// RetentionSlot is the name of the slot with which each server retains the WAL that another member still needs. No
// standby streams through it.
const RetentionSlot = SlotPrefix + "_retained"

// RelayPrefix begins the names of the replication slots that a standby holds for cascading standbys. Its second
// underscore distinguishes these slots from the slot of a member that is named "via".
const RelayPrefix = SlotPrefix + "_via_"

// FormatRelayPrefix returns the prefix of all results of RelaySlotName for an epoch.
func FormatRelayPrefix(e fsm.Epoch) string { return RelayPrefix + e.Suffix() + "_" }

// RelaySlotName returns the name of the slot that a cascading standby uses on its upstream standby. The name contains
// the epoch, so that a walreceiver from an older epoch gets no WAL.
func RelaySlotName(n fsm.Node, e fsm.Epoch) string {
	return formatMemberName(FormatRelayPrefix(e), n, "")
}

// formatMemberName puts a node's name and the start of its random ID between a prefix and a suffix. The ID identifies
// the node, and the name only helps the reader. Only the name is therefore shortened to stay within MaxName.
func formatMemberName(prefix string, n fsm.Node, suffix string) string {
	id := strings.ReplaceAll(sanitize(string(n.ID)), "_", "")
	suffix = id[:min(len(id), 8)] + suffix
	name := strings.TrimLeft(sanitize(cmp.Or(n.OriginalName, n.Name)), "_")
	if name == "" {
		return prefix + suffix
	}
	return prefix + name[:min(len(name), MaxName-len(prefix)-len(suffix)-1)] + "_" + suffix
}

// sanitize maps a node's name or ID to the letters that slot names allow.
func sanitize(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'A' && r <= 'Z':
			return r + 'a' - 'A'
		case (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9'):
			return r
		}
		return '_'
	}, s)
}
