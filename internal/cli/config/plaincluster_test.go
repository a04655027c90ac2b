package config

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"matriarch/internal/config"
)

func TestShowWithoutCitusOmitsGroupSettings(t *testing.T) {
	text, err := yaml.Marshal(config.Default())
	if err != nil {
		t.Fatal(err)
	}
	got := string(citusDefaults.ReplaceAll(text, nil))
	if strings.Contains(got, "group") || strings.Contains(got, "worker") || !strings.Contains(got, "max_lag_bytes") {
		t.Errorf("want all settings except those for groups and workers, got:\n%s", got)
	}
}
