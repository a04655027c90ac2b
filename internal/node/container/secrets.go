package container

import (
	"crypto/rand"
	"fmt"
	"path/filepath"

	"matriarch/internal/util/durable"
)

// CreateSecrets writes random values to those of the files migration-password, app-password and cluster-secret that are
// missing in dir. An existing cluster gets no migration-password, which could replace the password of one of its roles.
func CreateSecrets(dir string) error {
	names := []string{"app-password", "cluster-secret"}
	if !exists(filepath.Join(dir, "cluster-secret")) {
		names = append([]string{"migration-password"}, names...)
	}
	for _, name := range names {
		value := rand.Text()
		if name == "cluster-secret" {
			value += rand.Text()
		}
		if path := filepath.Join(dir, name); !exists(path) {
			if err := durable.WritePrivateFile(path, []byte(value+"\n")); err != nil {
				return fmt.Errorf("could not create a secret: %w", err)
			}
		}
	}
	return nil
}
