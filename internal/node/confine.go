package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"matriarch/internal/account"
	"matriarch/internal/config"
)

// confine gives up what the running node does not need of root's rights. Where that is not possible it goes on all the same: this is the
// second wall.
func confine(cfg config.Config, file string, log *slog.Logger) error {
	if err := os.MkdirAll(cfg.RaftDir, 0o700); err != nil { // rules are for folders that are there
		return fmt.Errorf("make raft_dir: %w", err)
	}
	p := account.Places{
		Own:     []string{cfg.StateDir, cfg.RaftDir, filepath.Dir(cfg.Sentinel.Socket)},
		Entries: []string{above(cfg.PostgreSQL.DataDir), above(behind(cfg.PostgreSQL.DataDir)), above(cfg.PostgreSQL.SocketDir), above(filepath.Dir(cfg.PostgreSQL.LogFile))},
	}
	a, c := cfg.API, cfg.Certificates
	for _, file := range []string{
		file, a.CertFile, a.KeyFile, a.ClientCAFile, a.TokenFile, a.PasswordFile, c.CertFile, c.KeyFile, c.CAFile,
	} {
		if file == "" {
			continue
		}
		p.Read = append(p.Read, filepath.Dir(file))
		if real, err := filepath.EvalSymlinks(file); err == nil {
			p.Read = append(p.Read, filepath.Dir(real))
		}
	}
	walled, err := account.Confine(p)
	switch {
	case err != nil: // a build with cgo, as for the race detector, or a container that allows little
		log.Warn("root's rights on files are kept", "error", err)
	case !walled && os.Geteuid() == 0:
		log.Info("this kernel has no Landlock: work on the node's own files is not restricted to their directories")
	}
	return nil
}

// behind is where the data directory lies when it is a link that only root could have made. Where others could have, root has no business.
func behind(dataDir string) string {
	if real, sure, err := account.Behind(dataDir); err == nil && sure {
		return real
	}
	return dataDir
}

// above is the folder that something is made in, or the first above it that is there.
func above(path string) string {
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(dir); dir == "/" || !errors.Is(err, fs.ErrNotExist) {
			return dir
		}
	}
}
