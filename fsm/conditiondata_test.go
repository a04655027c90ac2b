package fsm

import (
	"errors"
	"slices"
	"testing"

	"matriarch/fsm/coded"
)

// TestConditionDataDependsOnCode uses one name for different kinds of objects.
func TestConditionDataDependsOnCode(t *testing.T) {
	const name = string(JobSlots)
	slot, database := SlotLost.With(name), ReadOnlyByDatabase.With(name)
	cs := Conditions{
		slot, database, RestartPending.With(coded.Parameter(name), "", "", false),
		RestartPending.With("port", "1", "2", true),
	}
	if got := cs.AboutSlot(name); !slices.Equal(got, Conditions{slot}) {
		t.Errorf("about the slot: %v", got)
	}
	if database.Database() != name || slot.Database() != "" {
		t.Error("ReadOnlyDatabase ignores the code")
	}
	want := []PendingChange{{Parameter: name}, {"port", true, "1", "2"}}
	if got := cs.PendingChanges(); !slices.Equal(got, want) {
		t.Errorf("pending changes: %+v", got)
	}
	if cs.HasFailingJob(JobSlots) || !append(cs, JobFails.With(Job(name), errors.New("why"))).HasFailingJob(JobSlots) {
		t.Error("HasFailingJob ignores the code")
	}
}
