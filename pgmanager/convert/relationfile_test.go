package convert

import (
	"encoding/binary"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMeasureUsedSize(t *testing.T) {
	page := func(lsn uint64, lower, upper uint16) string {
		content := make([]byte, pageSize)
		binary.NativeEndian.PutUint64(content, lsn)
		binary.NativeEndian.PutUint16(content[12:], lower)
		binary.NativeEndian.PutUint16(content[14:], upper)
		return string(content)
	}
	for name, tc := range map[string]struct {
		content   string
		wantPages int64
	}{
		"only zeros":                {pages(".."), 0},
		"zeros in the middle":       {pages("a.b.."), 3},
		"initialized page":          {pages("a") + page(0, pageHeaderSize, pageSize) + pages("."), 1},
		"logged empty page":         {page(1, pageHeaderSize, pageSize), 1},
		"rows of wal_level=minimal": {page(0, pageHeaderSize+4, pageSize-32), 1},
		"empty index page":          {page(0, pageHeaderSize, pageSize-16), 1},
	} {
		dir := t.TempDir()
		writeTree(t, dir, tree{"1": tc.content})
		size, err := measureUsedSize(filepath.Join(dir, "1"))
		require.NoError(t, err)
		require.Equal(t, tc.wantPages*pageSize, size, name)
	}
}
