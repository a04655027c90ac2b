package config

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
)

func TestShowWithoutCitusOmitsGroupSettings(t *testing.T) {
	text, err := formatNodeConfig(config.Default(), false)
	require.NoError(t, err)
	got := string(text)
	require.NotContains(t, got, "group", "want all settings except those for groups and workers, got")
	require.NotContains(t, got, "worker")
	require.Contains(t, got, "max_lag_bytes")
}
