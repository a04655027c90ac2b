package declaration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/ops"
)

func TestParseRefusals(t *testing.T) {
	for text, want := range map[string]string{
		"variables: {}":             "variables",
		"appuser: postgres":         "appuser",
		"settings: {ttl: soon}":     "ttl",
		"settings: {strict: maybe}": "strict",
		"settings: {tll: 30s}":      "unknown setting",
		"settings: {citus: false}":  "cannot contain citus",
		"databases: [template0]":    "reserved",
		"hba: [host all]":           "host all",
		"restore: {to: latest}":     "need restore.from",
		"backup: {enabled: true}":   "backup.name",

		"databases: [b]\n---\nsettings: {strict: true}": "more than one YAML document",
		"parameters: {work_mem: 1MB, Work_Mem: 2MB}":    "duplicate key",
		"workerParameters: {jit: on, JIT: off}":         "duplicate key",
		"settings: {ttl: 9s, TTL: 30s}":                 "duplicate key",

		"{backup: {enabled: true, name: a}, restore: {from: a}}":      "new name",
		"{backup: {enabled: true, name: a}, settings: {backup: off}}": "cannot contain backup",
	} {
		_, err := Parse(text, "app", twoRoles)
		require.True(t, ops.IsError[FailedError](err), text)
		require.ErrorContains(t, err, want, text)
	}
}

func mustParse(t *testing.T, text string) Declaration {
	t.Helper()
	d, err := Parse(text, "app", twoRoles)
	require.NoError(t, err)
	return d
}

func TestSettingsAcceptYAMLBooleans(t *testing.T) {
	d := mustParse(t, "settings: {strict: on, failsafe: Yes, early_failover: False, postgresql_tls: on, backup: off}")
	require.Equal(t, map[string]string{
		"strict": "true", "failsafe": "true", "early_failover": "false", "postgresql_tls": "on", "backup": "off",
	}, d.Settings)
}

func TestChangeResetsOnlyWhatWasDeclared(t *testing.T) {
	s := fsm.NewState().WithParameters(fsm.ClusterScope, fsm.Parameters{
		Values: map[string]string{"jit": "off", "work_mem": "1MB"}, HBA: []string{"manual"},
	})
	s.Cluster.Settings = fsm.DefaultSettings()
	s.Cluster.Settings.DegradeAfter = 9 * time.Second
	for _, step := range []struct{ text, want string }{
		{
			"{settings: {ttl: 30s, strict: true}, parameters: {Work_Mem: 2MB}, databases: [b]}",
			"30s 9s [app b] map[strict:true] map[jit:off work_mem:2MB] [manual]",
		},
		{"hba: [local all all reject]", "20s 9s [app b] map[strict:auto] map[jit:off] [local all all reject]"},
		{"", "20s 9s [app b] map[] map[jit:off] []"},
	} {
		d := mustParse(t, step.text)
		_, groupValues, _ := d.PlanSettings(s.Cluster.Settings, s.Cluster.Declaration.Settings)
		change, err := d.planChange(s, fsm.Author{})
		if change.Settings != nil {
			s.Cluster.Settings = change.Settings.Settings
		}
		for _, put := range change.Parameters {
			s = s.WithParameters(put.Scope, put.Parameters)
		}
		if record := change.Declaration.Record; record.Digest != "" ||
			len(ops.Subtract(s.Cluster.Declaration.Settings, record.Settings)) > 0 {
			t.Errorf("%s: an interruption would leave the record %+v", step.text, record)
		}
		s.Cluster.Declaration = d.newRecord(s)
		set, p := s.Cluster.Settings, s.Cluster.Parameters.Scopes[fsm.ClusterScope]
		got := fmt.Sprint(set.TTL, set.DegradeAfter, set.Databases, groupValues, p.Values, p.HBA)
		require.NoError(t, err, step.text)
		require.Equal(t, step.want, got, step.text)
	}
}

func TestIsApplied(t *testing.T) {
	s, d := fsm.NewState(), mustParse(t, "settings: {strict: true}")
	s.Cluster.Declaration = d.newRecord(s)
	if d.IsApplied(s) {
		t.Error("an incomplete declaration counts as applied")
	}
	s.Cluster.Declaration.IsComplete = true
	if !mustParse(t, "{settings: {strict: true}, initSQL: SELECT, restore: {from: a}} # comment").IsApplied(s) {
		t.Error("the keys for a new cluster count as a change")
	}
	s.Groups[1] = fsm.Group{ID: 1}
	if d.IsApplied(s) {
		t.Error("a new group would not get the declared settings")
	}
}
