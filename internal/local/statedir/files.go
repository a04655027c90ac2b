package statedir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

func readFile(path string) (b []byte, err error) {
	err = osuser.WithOwnRights(func() error {
		b, err = os.ReadFile(path)
		return err
	})
	if errors.Is(err, fs.ErrPermission) {
		return nil, message.Errorf("%w:\nHINT: run the command as the user that runs the node (root, or with sudo)",
			err)
	}
	return b, err
}

func readJSON(path string, into any) error {
	b, err := readFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, into); err != nil {
		return fmt.Errorf("file %s is damaged: %w", path, err)
	}
	return nil
}

func writeJSON(path string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(path, append(b, '\n'))
}

// writeFile replaces the file at path atomically and durably. The new file always has mode 0600.
func writeFile(path string, data []byte) error {
	return osuser.WithOwnRights(func() error { return durable.WritePrivateFile(path, data) })
}

// pemFile is the path and the content of a certificate or a key.
type pemFile struct {
	path string
	data []byte
}

// writePEMFiles writes the files in the given order, and skips those without content.
func writePEMFiles(files []pemFile) error {
	for _, f := range files {
		if len(f.data) == 0 {
			continue
		}
		if err := writeFile(f.path, f.data); err != nil {
			return err
		}
	}
	return nil
}

// wrap prefixes an error with the action that failed. It returns nil for a nil error.
func wrap(action string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	return nil
}

func ensurePrivateDir(dir string) error {
	return osuser.WithOwnRights(func() error {
		if err := osuser.MkdirAllTraversable(filepath.Dir(dir)); err != nil {
			return err
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		return errors.Join(os.Chmod(dir, 0o700), durable.SyncDir(filepath.Dir(dir)))
	})
}

// remove durably removes the files in the given order. A missing file is no error.
func remove(paths ...string) error {
	for _, path := range paths {
		err := osuser.WithOwnRights(func() error {
			if err := os.Remove(path); err != nil {
				return err
			}
			return durable.SyncDir(filepath.Dir(path))
		})
		if ignoreMissing(err) != nil {
			return err
		}
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func copyFile(from, to string) error {
	b, err := readFile(from)
	if err != nil {
		return err
	}
	return writeFile(to, b)
}
