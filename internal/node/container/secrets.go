package container

import (
	"crypto/rand"
	"fmt"
	"path/filepath"

	"matriarch/internal/util/durable"
)

// CreateSecrets writes random values to the files cluster-secret and app-password in dir. It leaves existing files
// unchanged.
func CreateSecrets(dir string) error {
	secrets := map[string]string{"cluster-secret": rand.Text() + rand.Text(), "app-password": rand.Text()}
	for name, value := range secrets {
		if path := filepath.Join(dir, name); !exists(path) {
			if err := durable.WritePrivateFile(path, []byte(value+"\n")); err != nil {
				return fmt.Errorf("could not create a secret: %w", err)
			}
		}
	}
	return nil
}
