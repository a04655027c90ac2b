package pgmanager

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWatchUnpack(t *testing.T) {
	m, dir, space := &Manager{}, t.TempDir(), t.TempDir()
	for _, in := range []string{dir, space} {
		if err := os.WriteFile(filepath.Join(in, "1259"), make([]byte, 8192), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	sizes := make(chan int64, 1000)
	defer m.WatchUnpack(t.Context(), dir, map[string]string{"16384": space}, func(size int64) { sizes <- size })()
	if size := <-sizes; size != 2*8192 {
		t.Errorf("%d bytes", size)
	}
}
