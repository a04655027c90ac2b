package statedir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
)

// CheckDirectories returns an error if an account other than root can change the state directory, the Raft directory or
// the directory of the sentinel's socket. These directories hold the node's keys and its durable state.
func CheckDirectories(cfg config.Config) error {
	var errs []error
	for key, dir := range map[string]string{
		"state_dir": cfg.StateDir, "raft_dir": cfg.RaftDir, "sentinel.socket": filepath.Dir(cfg.Sentinel.Socket),
	} {
		if err := osuser.CheckOnlyRootCanChange(dir); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	return errors.Join(errs...)
}

// LoadConfig reads the configuration file after checking its permissions. Code that acts on the configuration must use
// LoadConfig rather than config.Load. When running as root, LoadConfig refuses a file that another account can change,
// because the file names the programs that root runs and the paths that root works on. The error for a missing file
// wraps fs.ErrNotExist.
func LoadConfig(file string) (config.Config, error) {
	refusal := checkConfigFile(file, osuser.CheckOnlyRootCanChange)
	if refusal == nil {
		return config.Load(file)
	}
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return config.Config{}, fmt.Errorf("could not read configuration: %w", err)
	}
	return config.Config{}, refusal
}

// CheckNewConfigFile returns an error if an account other than root could change the configuration file that this
// process is about to create. The check applies only when running as root, because root would later refuse to load such
// a file.
func CheckNewConfigFile(file string) error {
	return checkConfigFile(file, osuser.CheckOnlyRootCanChangeOnceCreated)
}

func checkConfigFile(file string, check func(path string) error) error {
	if os.Geteuid() != 0 {
		return nil
	}
	var err error
	if !filepath.IsAbs(file) {
		var dir string
		dir, err = os.Getwd()
		file = dir + "/" + file // filepath.Abs would remove "link/..", which the kernel follows.
	}
	if err == nil {
		err = check(file)
	}
	if err != nil {
		return fmt.Errorf("configuration file: %w", err)
	}
	return nil
}
