package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/pgformat"
)

func TestPgBackRestMustSupportNewVersion(t *testing.T) {
	for release, newestMajor := range map[string]int{
		"2.45": 15, "2.53": 16, "2.53.1": 17, "2.55.0": 18, "2.59.3": 19, "2.100.0dev": 19,
	} {
		for major := pgformat.OldestMajor + 1; major <= pgformat.NewestMajor; major++ {
			require.Contains(t, firstPgBackRest, major)
			err := CheckPgBackRestSupports(t.Context(), fixedOutput("pgBackRest "+release+"\n"), major)
			require.Equal(t, major <= newestMajor, err == nil, "pgBackRest %s, PostgreSQL %d: %v", release, major, err)
		}
	}
}
