package host

import (
	"encoding/binary"
	"strings"
)

// slotDatabaseOffset is the position of the database's OID in a slot's state file. A physical slot has the OID 0.
const slotDatabaseOffset = 80

// ReadSlotNames returns the names of all replication slots in the data directory, and the names of the logical slots.
// The server may be stopped. Unreadable files are skipped, because PostgreSQL reports them when it starts.
func (h *Host) ReadSlotNames() (all, logical []string) {
	entries, _ := h.Account.ReadDir(h.DataPath("pg_replslot"))
	for _, e := range entries {
		state, err := h.ReadSmallFile(h.DataPath("pg_replslot", e.Name(), "state"))
		if err != nil || len(state) < slotDatabaseOffset+4 || strings.HasSuffix(e.Name(), ".tmp") {
			continue
		}
		all = append(all, e.Name())
		if binary.NativeEndian.Uint32(state[slotDatabaseOffset:]) != 0 {
			logical = append(logical, e.Name())
		}
	}
	return all, logical
}
