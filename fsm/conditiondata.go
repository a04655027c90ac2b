package fsm

import "slices"

// This file has the typed facts that conditions carry. No other package depends on the position of an argument.

// slotConditions lists the conditions that concern one replication slot.
var slotConditions = []AnyCode{
	SlotNameTaken, SlotResetBlocked, SlotDatabaseMissing, SlotMissing, SlotLost, SlotCreationWaits, SlotWithoutFailover,
	SlotUnreserved, UnmanagedSlotLost, MoveSlotUnused, UnmanagedSlotIdle, SlotCopiesMissing, SlotFillsDisk,
	SlotNearLimit, SlotBlocksVacuum,
}

// subjectOf returns the name of the object that the condition concerns, or "" unless it has one of the codes.
func (c Condition) subjectOf(codes ...AnyCode) string {
	if !c.Is(codes...) {
		return ""
	}
	return c.Args[0]
}

// Slot returns the replication slot that the condition concerns, or "".
func (c Condition) Slot() string { return c.subjectOf(slotConditions...) }

// SlowStandby returns the standby's name of the condition StandbySlow, and "" for other conditions.
func (c Condition) SlowStandby() string { return c.subjectOf(StandbySlow) }

// Database returns the database of the conditions ReadOnlyByDatabase and DatabaseFails, and "" for other conditions.
func (c Condition) Database() string { return c.subjectOf(ReadOnlyByDatabase, DatabaseFails) }

// RejectingLine returns the line of pg_hba.conf that causes the condition ClientsLockedOut. It returns "" if the cause
// is a missing line, and for other conditions.
func (c Condition) RejectingLine() string { return c.subjectOf(ClientsLockedOut) }

// OverriddenParameter returns the parameter of the condition SettingOverridden, and "" for other conditions.
func (c Condition) OverriddenParameter() string {
	return choose(c.subjectOf(SettingOverridden), c.Args[2], "")
}

// FailureMessage returns the error of the conditions ActionFailed and ServerExited, and "" for other conditions.
func (c Condition) FailureMessage() string { return c.subjectOf(ActionFailed, ServerExited) }

// IsSameHostFault reports whether two conditions CollationMismatch or HostNeedMissing describe the same fault of a
// host. The databases that it affects do not count, because that list can be truncated.
func (c Condition) IsSameHostFault(other Condition) bool {
	return c.Code == other.Code && slices.Equal(c.Args[1:], other.Args[1:])
}

// AboutSlot returns the conditions that concern a replication slot.
func (cs Conditions) AboutSlot(name string) Conditions {
	return slices.DeleteFunc(slices.Clone(cs), func(c Condition) bool { return c.Slot() != name })
}

// WithDataDirCheck returns a copy of the list with a newer result of checking the data directory's owner and mode. The
// result is the zero Condition if the check has passed.
func (cs Conditions) WithDataDirCheck(result Condition) Conditions {
	cs = slices.DeleteFunc(slices.Clone(cs), func(c Condition) bool { return c.Is(DataDirPermissions) })
	cs.Add(result)
	return cs
}

// HasFailingJob reports whether the list has the condition JobFails for a job.
func (cs Conditions) HasFailingJob(job Job) bool {
	return slices.ContainsFunc(cs, func(c Condition) bool { return Job(c.subjectOf(JobFails)) == job })
}

// PendingChange is the change of a parameter that takes effect only after a restart.
type PendingChange struct {
	Parameter string
	HasValues bool   // A report omits values that may be secret.
	Current   string // the value in the running server
	Pending   string // empty for the default
}

// VersionParameter is the parameter that counts as awaiting a restart while another minor release is installed.
const VersionParameter = "server_version"

// PendingChanges returns the changes that the conditions RestartPending describe.
func (cs Conditions) PendingChanges() (changes []PendingChange) {
	for _, c := range cs {
		if c.Is(RestartPending) {
			changes = append(changes, PendingChange{c.Args[0], c.Args[3] != "", c.Args[1], c.Args[2]})
		}
	}
	return changes
}
