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

// SyncNames renders synchronous_standby_names: any k of names; empty when no standby has to confirm.
func SyncNames(k int, names []string) string { return syncNames("ANY", k, names) }

// FirstSyncNames renders the k of names that are connected and stand first.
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

// SyncNamesMatch reports whether value is what SyncNames or FirstSyncNames renders for k of names, in any order.
func SyncNamesMatch(value string, k int, names []string) bool {
	head, list, found := strings.Cut(value, " (")
	if !found {
		return value == SyncNames(k, names)
	}
	items := strings.Split(strings.TrimSuffix(list, ")"), ", ")
	return (head == fmt.Sprint("ANY ", k) || head == fmt.Sprint("FIRST ", k)) && len(items) == len(names) &&
		!slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(items, QuoteIdent(name)) })
}

// AppName is the application_name under which a member follows the primary of one epoch. It changes with the epoch, so
// that a receiver of an older one has no vote.
func AppName(node fsm.NodeID, e fsm.Epoch) string {
	id := strings.ReplaceAll(sanitize(string(node)), "_", "")
	return "m_" + id[:min(len(id), 8)] + "_" + e.Suffix()
}

// SlotName is the member's physical replication slot on whatever node is primary.
func SlotName(node fsm.NodeID) string {
	n := SlotPrefix + sanitize(string(node))
	return n[:min(len(n), MaxName)]
}

// RelayPrefix begins the names of the slots on a standby.
const RelayPrefix = SlotPrefix + "via_"

// RelaySlotName is the member's slot on the standby that it cascades from. It changes with the epoch, so that a
// walreceiver of an older one gets no WAL.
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
