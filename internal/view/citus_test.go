package view

import (
	"testing"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/internal/leader"
)

func TestMetadataVerdictNamesGroupsWithoutPrimary(t *testing.T) {
	rows := []citus.RowStatus{
		{Group: 0, Role: plan.RolePrimary, Answered: true},
		{Group: 0, Role: plan.RoleSecondary},
		{Group: 2, Role: plan.RolePrimary},
	}
	for want, report := range map[string]leader.MetadataReport{
		"not in sync": {Rows: []citus.Report{{Rows: rows}}},
		"in sync":     {Synced: true, Rows: []citus.Report{{Rows: rows[:2]}}},
		"unknown on group 2 (no primary), in sync elsewhere": {
			Synced: true, Rows: []citus.Report{{Rows: rows}, {Rows: rows}},
		},
	} {
		if got := newMetadata(&report).Verdict(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
