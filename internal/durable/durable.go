// Package durable makes changes to directories survive a power cut.
package durable

import (
	"fmt"
	"os"
)

// SyncDir syncs a directory, and with it the files that were created, renamed or removed there.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("sync directory %s: %w", path, err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("sync directory %s: %w", path, err)
	}
	return nil
}
