package container

import (
	"crypto/rand"
	"fmt"
	"path/filepath"

	"matriarch/internal/util/durable"
)

// CreateSecrets writes random values to those of the files migration-password, app-password and cluster-secret that are
// missing in dir. A missing file is no error even in an existing cluster, because Compose has already stopped the nodes
// when it runs this function.
func CreateSecrets(dir string) error {
	for _, name := range []string{"migration-password", "app-password", "cluster-secret"} {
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
