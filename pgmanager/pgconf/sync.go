package pgconf

import (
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
func AppName(node fsm.NodeID, e fsm.Epoch) string {
	id := strings.ReplaceAll(sanitize(string(node)), "_", "")
	return "m_" + id[:min(len(id), 8)] + "_" + e.Suffix()
}

// SlotName returns the name of the physical replication slot that a standby uses on the primary.
func SlotName(node fsm.NodeID) string {
	n := SlotPrefix + sanitize(string(node))
	return n[:min(len(n), MaxName)]
}

// RelayPrefix begins the names of the replication slots that a standby holds for cascading standbys.
const RelayPrefix = SlotPrefix + "via_"

// RelaySlotName returns the name of the slot that a cascading standby uses on its upstream standby. The name contains
// the epoch, so that a walreceiver from an older epoch gets no WAL.
func RelaySlotName(node fsm.NodeID, e fsm.Epoch) string {
	n := RelayPrefix + e.Suffix() + "_" + sanitize(string(node))
	return n[:min(len(n), MaxName)]
}

// sanitize maps a node id to the letters that slot names allow.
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
