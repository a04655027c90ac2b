package forecast

import (
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/pgmanager/pgformat"
)

// Sample is one measurement of a server.
type Sample struct {
	Transactions, Multixacts IDAge
	// Blocker is the oldest object that keeps VACUUM from freezing rows. It is zero unless such an object is older than
	// autovacuum_freeze_max_age.
	Blocker Blocker
	// OldSlots names the slots whose xmin or catalog_xmin is older than autovacuum_freeze_max_age.
	OldSlots []string

	SlotWALLimit int64 // max_slot_wal_keep_size in bytes; negative if there is no limit
	FreeBytes    int64 // the free space on the file system of pg_wal; negative if it is unknown
}

// IDAge describes the database with the oldest unfrozen transaction ID or multixact ID.
type IDAge struct {
	Database string
	Age      int64
	// FreezeMaxAge is the age at which PostgreSQL forces an autovacuum. A healthy server regularly exceeds it.
	FreezeMaxAge int64
}

// Blocker is an object that holds back the oldest transaction ID that VACUUM may freeze.
type Blocker struct {
	Kind string // "slot", "prepared" or "session"
	Name string // the slot's name, the prepared transaction's identifier, or the session's process ID
}

// stopAge is the age at which PostgreSQL 14 and later refuse to assign IDs: three million before the wraparound. The
// exact age can be lower by the three reserved transaction IDs.
const stopAge = 1<<31 - 1 - 3_000_000 - 3

// classify returns the condition code for an age, or false if the age is normal. The thresholds divide the range
// between the forced autovacuum and the limit, so that they suit any autovacuum_freeze_max_age. With PostgreSQL's
// default, they are 686 million and 1.5 billion. The argument exhausted is the code for an age at the limit.
func (a IDAge) classify(exhausted fsm.WraparoundCode) (fsm.WraparoundCode, bool) {
	used, reserve := a.Age-a.FreezeMaxAge, stopAge-a.FreezeMaxAge
	switch {
	case a.Age >= stopAge:
		return exhausted, true
	case used >= reserve*2/3:
		return fsm.IDsNearLimit, true
	case used >= reserve/4:
		return fsm.IDsOld, true
	}
	return fsm.WraparoundCode{}, false
}

// CheckWraparound returns a condition for each kind of ID that is too old.
func (s Sample) CheckWraparound() (found fsm.Conditions) {
	xids, multixacts := s.Transactions, s.Multixacts
	if code, isOld := xids.classify(fsm.IDsExhausted); isOld {
		found.Add(code.With(coded.Database(xids.Database), false, coded.Kind(s.Blocker.Kind), s.Blocker.Name))
	}
	if code, isOld := multixacts.classify(fsm.MultixactsExhausted); isOld {
		found.Add(code.With(coded.Database(multixacts.Database), true, "", ""))
	}
	return found
}

// isUrgent reports whether the server is near a wraparound, or has reached it.
func (s Sample) isUrgent() bool {
	return s.CheckWraparound().Has(fsm.IDsNearLimit, fsm.IDsExhausted, fsm.MultixactsExhausted)
}

// minRetainedWAL is the WAL, in bytes, below which no slot is reported. A slot that retains less is not what fills a
// disk.
const minRetainedWAL = 64 << 20

// CheckSlots returns a condition for each unused slot that endangers the server or is about to be lost. It skips the
// slots that Citus creates for shard moves, because Citus drops them itself.
func (s Sample) CheckSlots(slots []decide.ObservedSlot) (found fsm.Conditions) {
	for _, slot := range slots {
		isLarge := slot.Retained >= minRetainedWAL
		isMemberSlot := strings.HasPrefix(slot.Name, pgformat.SlotPrefix)
		switch {
		case slot.Active || slot.IsLost() || strings.HasPrefix(slot.Name, "citus_shard_"):
		case isLarge && s.FreeBytes >= 0 && slot.Retained >= s.FreeBytes/2:
			found.Add(fsm.SlotFillsDisk.With(slot.Name, isMemberSlot))
		case isLarge && s.SlotWALLimit >= 0 && slot.Retained >= s.SlotWALLimit/2:
			found.Add(fsm.SlotNearLimit.With(slot.Name, isMemberSlot))
		case slices.Contains(s.OldSlots, slot.Name):
			found.Add(fsm.SlotBlocksVacuum.With(slot.Name, isMemberSlot))
		}
	}
	return found
}
