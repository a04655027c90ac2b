package pgformat

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseVersion(t *testing.T) {
	for _, tc := range []struct {
		in    string
		want  Version
		shown string
	}{
		{"postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", 150018, "15.18"},
		{"15\n", 150000, "15.0"},
		{"18beta1", 180000, "18.0"},
		{"pg_basebackup (PostgreSQL) 17rc1", 170000, "17.0"},
		{"postgres (PostgreSQL) 19devel", 190000, "19.0"},
	} {
		got, err := ParseVersion(tc.in)
		require.NoError(t, err, tc.in)
		require.Equal(t, tc.want, got, tc.in)
		require.Equal(t, tc.shown, got.String(), tc.in)
	}
	for _, in := range []string{"", "fifteen", "15.x", "9999.1", "postgres (EnterpriseDB) 15.1"} {
		v, err := ParseVersion(in)
		require.Error(t, err, "%q: %d", in, v)
	}
	require.False(t, Version(130009).Supported(), "supported versions are 14 to 19")
	require.True(t, Version(140000).Supported())
	require.True(t, Version(190001).Supported())
	require.False(t, Version(200000).Supported())
}
