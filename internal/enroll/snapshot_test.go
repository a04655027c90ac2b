package enroll

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSnapshotsOfReleasesAreRead(t *testing.T) {
	files, _ := filepath.Glob("../../test/formats/testdata/*/cluster.snapshot")
	if len(files) == 0 {
		t.Fatal("found no snapshot")
	}
	for _, file := range files {
		_, _, err := ReadSnapshot(file)
		require.NoError(t, err)
	}
}
