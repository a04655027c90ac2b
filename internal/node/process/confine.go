package process

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/pgformat"
)

// Confine drops the root privileges that the running node does not need. If that is impossible, the node runs anyway,
// because the confinement is only a second line of defense.
func Confine(cfg config.Config, file string, log *slog.Logger) error {
	if err := os.MkdirAll(cfg.RaftDir, 0o700); err != nil { // Landlock rules need existing directories.
		return fmt.Errorf("could not create raft_dir: %w", err)
	}
	hasLandlock, err := osuser.Confine(rootAccessibleDirs(cfg, file))
	switch {
	case err != nil: // This happens with cgo, as under the race detector, and in restricted containers.
		log.Warn("could not drop root's file access privileges: Matriarch continues without this restriction",
			"error", err)
	case !hasLandlock && os.Geteuid() == 0:
		log.Info("this kernel does not support Landlock: Matriarch's file access is not restricted to the " +
			"node's directories")
	}
	return nil
}

// rootAccessibleDirs returns the directories that the agent can still access as root after it has dropped its other
// privileges. A configured path is omitted if an account other than root can change it, because that account could use
// a symbolic link to redirect root's access to any directory. The agent does not need root's access to such paths.
func rootAccessibleDirs(cfg config.Config, configFile string) osuser.AllowedDirs {
	if abs, err := filepath.Abs(configFile); err == nil {
		configFile = abs
	}
	pg, logBase := cfg.PostgreSQL, filepath.Dir(cfg.PostgreSQL.LogFile)
	p := osuser.AllowedDirs{
		Own:    []string{cfg.StateDir, cfg.RaftDir},
		Create: []string{pg.SocketDir, logBase, pgformat.DefaultLogDirectory(logBase)},
	}
	for _, dataDir := range []string{pg.DataDir, resolveTrusted(pg.DataDir)} {
		if osuser.CheckOnlyRootCanChange(filepath.Dir(dataDir)) == nil {
			p.Entries = append(p.Entries, existingParent(dataDir))
		}
	}
	a, c := cfg.API, cfg.Certificates
	for _, file := range []string{
		configFile, a.CertFile, a.KeyFile, a.ClientCAFile, a.TokenFile, a.PasswordFile,
		c.CertFile, c.KeyFile, c.CAFile, c.CRLFile,
	} {
		if file == "" {
			continue
		}
		if uid, err := osuser.ControllingUID(file); err == nil && uid == 0 {
			p.Read = append(p.Read, filepath.Dir(file), filepath.Dir(resolveTrusted(file)))
		} else if osuser.CheckOnlyRootCanChange(filepath.Dir(file)) == nil {
			// A file that root owns may replace the present file later.
			p.Read = append(p.Read, filepath.Dir(file))
		}
	}
	return p
}

// resolveTrusted returns the path with its symbolic links resolved, if only root can change those links. Otherwise it
// returns the path unchanged.
func resolveTrusted(path string) string {
	if real, sure, err := osuser.ResolveRootOwnedLinks(path); err == nil && sure {
		return real
	}
	return path
}

// existingParent returns the nearest ancestor of a path that exists.
func existingParent(path string) string {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(dir); dir == "/" || !errors.Is(err, fs.ErrNotExist) {
			return dir
		}
	}
}
