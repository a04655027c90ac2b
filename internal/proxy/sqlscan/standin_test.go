package sqlscan

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// One function that computes a parameter's name would keep every session of a test with the stand-in from moving.
func TestCitusStandInComputesNoName(t *testing.T) {
	files, _ := filepath.Glob("../../../test/citus-standin/*.sql")
	more, _ := filepath.Glob("../../../test/citus-standin/*/*.sql")
	bodies := 0
	for _, file := range append(files, more...) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, match := range regexp.MustCompile(`(?s)\bAS\s+\$\$(.*?)\$\$`).FindAllSubmatch(text, -1) {
			bodies++
			var found Parameters
			if positions := found.Scan(match[1], nil); found.IsIncomplete || positions != nil {
				t.Errorf("%s has a function that computes a name: %.300s", file, match[1])
			}
		}
	}
	require.NotZero(t, bodies)
}
