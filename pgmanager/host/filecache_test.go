package host

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
)

func TestFileCacheMissesNoChange(t *testing.T) {
	t.Parallel()
	account, err := osuser.Current()
	require.NoError(t, err)
	type file struct {
		path  string
		cache fileCache[string]
		reads int
	}
	create := func(content string) *file {
		f := &file{path: filepath.Join(t.TempDir(), "file")}
		require.NoError(t, os.WriteFile(f.path, []byte(content), 0o600))
		return f
	}
	get := func(f *file) string {
		return f.cache.get(account, func() (string, bool) {
			f.reads++
			content, _ := os.ReadFile(f.path)
			return string(content), string(content) != "fault"
		}, f.path)
	}
	written, removed, faulty := create("one"), create("one"), create("fault")
	time.Sleep(minFileAge)
	for range 2 {
		require.Equal(t, "one", get(written))
		require.Equal(t, "one", get(removed))
		require.Equal(t, "fault", get(faulty))
	}
	require.Equal(t, 1, written.reads)
	require.Equal(t, 2, faulty.reads)

	for _, content := range []string{"two", "six"} { // These writes may get the same timestamp.
		require.NoError(t, os.WriteFile(written.path, []byte(content), 0o600))
		require.Equal(t, content, get(written))
	}
	require.NoError(t, os.Remove(removed.path))
	require.Empty(t, get(removed))
}
