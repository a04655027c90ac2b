package config

import (
	"strings"
	"testing"

	"matriarch/internal/config"
)

func TestShowWithoutCitusOmitsGroupSettings(t *testing.T) {
	text, err := formatNodeConfig(config.Default(), false)
	if err != nil {
		t.Fatal(err)
	}
	got := string(text)
	if strings.Contains(got, "group") || strings.Contains(got, "worker") || !strings.Contains(got, "max_lag_bytes") {
		t.Errorf("want all settings except those for groups and workers, got:\n%s", got)
	}
}
