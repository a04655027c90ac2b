package settings_test

import (
	"os"
	"path/filepath"
	"testing"

	"matriarch/pgmanager/settings"
	"matriarch/test/harness/pgtest"
)

func TestRootCreatesNoLogDirectory(t *testing.T) {
	pgtest.SkipUnlessRoot(t)
	n := pgtest.NewNode(t)
	n.Must(n.Host.MakeRunDirs())
	for _, tc := range []struct {
		value, path string
		created     bool
	}{
		{filepath.Join(n.Dir, "unit", "x.service.d"), "unit", false},
		{filepath.Join(n.Host.RunDir, "cluster-parameters.json"), "run/cluster-parameters.json", false},
		{"../../escaped", "escaped", false},
		{"pg_log/2026", "log/log/pg_log/2026", true},
	} {
		n.Host.Parameters = map[string]string{"logging_collector": "on", "log_directory": tc.value}
		disabled := len(settings.PrepareStart(n.LogCollector)) > 0
		_, err := os.Lstat(filepath.Join(n.Dir, tc.path))
		if (err == nil) != tc.created || disabled == tc.created {
			t.Errorf("log_directory=%s: %v; collector disabled: %v", tc.value, err, disabled)
		}
	}
}
