// Package durable makes changes to files and directories survive a power failure.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// SyncDir calls fsync on a directory, so that the creation, renaming and removal of its entries survive a power
// failure.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("could not sync directory %s: %w", path, err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("could not sync directory %s: %w", path, err)
	}
	return nil
}

// WritePrivateFile replaces a file atomically and durably. The new file has mode 0600, whereas renameio.WriteFile would
// keep the mode of the old file.
func WritePrivateFile(path string, data []byte) error {
	dir := filepath.Dir(path)
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(dir), renameio.WithStaticPermissions(0o600))
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if err = errors.Join(err, f.Cleanup()); err != nil {
		return err
	}
	return SyncDir(dir)
}
