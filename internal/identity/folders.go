package identity

import (
	"errors"
	"fmt"
	"path/filepath"

	"matriarch/internal/account"
	"matriarch/internal/config"
)

// CheckFolders refuses folders that others than root could change: they hold the node's keys, and facts that it relies on.
func CheckFolders(cfg config.Config) error {
	var errs []error
	for key, dir := range map[string]string{"state_dir": cfg.StateDir, "raft_dir": cfg.RaftDir, "sentinel.socket": filepath.Dir(cfg.Sentinel.Socket)} {
		if err := account.CheckOnlyRootCanChange(dir); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	return errors.Join(errs...)
}
