package fsm

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"matriarch/fsm/coded"
)

func TestConditionsAreBounded(t *testing.T) {
	long := strings.Repeat("<", 1000) // JSON encodes each in six bytes.
	for name, condition := range map[string]func(i int) Condition{
		"many repetitions": func(i int) Condition { return LineDisabled.With("postgresql.conf", i) },
		"long repetitions": func(int) Condition {
			return LineRefused.With(coded.File(long), 1, coded.Parameter(long), long)
		},
		"long warnings": func(i int) Condition {
			return newCondition(ConditionCode(fmt.Sprint(i%60)), long, long, long, long)
		},
		"many codes": func(i int) Condition { return ConditionCode(fmt.Sprint(i, long)).With() },
	} {
		var sent Report
		for i := range 300 {
			sent.Conditions.Add(condition(i))
		}
		sent.Conditions.Add(FaultWALHangs.With(), ReadOnlyByFile.With("postgresql.conf", 1, ""))
		original := slices.Clone(sent.Conditions)

		s, _ := applyAll(t, NewState(), withSyncSet...)
		s, _ = applyAll(t, s, Tick{map[NodeID]Report{"b": sent}})
		stored := s.Nodes["b"].Report
		data, err := json.Marshal(stored)
		must(t, err)
		if len(stored.Conditions) > maxConditions || len(data) > maxConditionBytes+1<<10 {
			t.Errorf("%s: the state has %d conditions in %d bytes", name, len(stored.Conditions), len(data))
		}
		if name != "many codes" && (!stored.IsUnhealthy() || !stored.IsReadOnlyLocally()) {
			t.Errorf("%s have displaced a condition that elections depend on", name)
		}
		if !stored.EqualIgnoringProgress(sent.Sanitized()) || !stored.EqualIgnoringProgress(stored.Sanitized()) {
			t.Errorf("%s: the report would be replicated again", name)
		}
		if !slices.Equal(sent.Conditions, original) {
			t.Errorf("%s: the sender's conditions were changed", name)
		}
	}
}

func TestReportsDifferByConditions(t *testing.T) {
	report := func(cs ...Condition) Report { return Report{Conditions: cs} }
	if !report().EqualIgnoringProgress(Report{Conditions: Conditions{}}) {
		t.Error("an empty list differs from none")
	}
	if report().EqualIgnoringProgress(report(WeakFence.With())) ||
		report(SlotLost.With("a")).EqualIgnoringProgress(report(SlotLost.With("b"))) {
		t.Error("a changed condition would not be replicated")
	}
}
