package pgmanager

import (
	"encoding/json"
	"fmt"
	"path/filepath"
)

// Location holds the directories and the address with which a server was started. A restarted agent takes them from a
// record that only root can write. The postmaster's command line has the same values, but PostgreSQL's account can
// overwrite it, and would then choose directories for root to create.
type Location struct {
	DataDir         string `json:"data_dir"`
	SocketDir       string `json:"socket_dir"`
	ListenAddresses string `json:"listen_addresses"`
	Port            int    `json:"port"`
}

func locationFile(runDir string) string { return filepath.Join(runDir, "location.json") }

// recordLocation stores the location of the server that is about to start.
func (m *Manager) recordLocation() error {
	record, err := json.Marshal(Location{m.cfg.DataDir, m.cfg.SocketDir, m.cfg.ListenAddresses, m.cfg.Port})
	if err == nil {
		_, err = m.keepIfChanged(locationFile(m.cfg.RunDir), record, readable)
	}
	return err
}

// ReadLocation returns the location of the last server that StartCommand prepared. runDir is Config.RunDir. The error
// wraps fs.ErrNotExist if there has been no such server.
func ReadLocation(runDir string) (Location, error) {
	var at Location
	record, err := readOurs(locationFile(runDir))
	if err == nil {
		err = json.Unmarshal(record, &at)
	}
	if err != nil {
		return Location{}, fmt.Errorf("read the location of the running server: %w", err)
	}
	return at, nil
}
