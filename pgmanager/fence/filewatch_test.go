package fence

import (
	"os"
	"path/filepath"
	"testing"

	"matriarch/internal/util/osuser"
)

// TestFileWatch checks that each way of removing a file from its path is reported. A missed event hangs the test.
func TestFileWatch(t *testing.T) {
	var as osuser.Account
	for name, remove := range map[string]func(path string) error{
		"deleted": os.Remove,
		"renamed": func(path string) error { return os.Rename(path, path+".old") },
	} {
		t.Run(name, func(t *testing.T) {
			w, err := newFileWatch()
			must(t, err)
			defer w.close()
			path := filepath.Join(t.TempDir(), "standby.signal")
			if w.arm(as, path) {
				t.Error("a missing file is watched")
			}
			must(t, os.WriteFile(path, nil, 0o600))
			must(t, os.Link(path, path+".link")) // The inode outlives the path.
			if !w.arm(as, path) {
				t.Fatal("the file is not watched")
			}
			must(t, remove(path))
			<-w.changes()
		})
	}
}
