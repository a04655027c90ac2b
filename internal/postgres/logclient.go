package postgres

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// LogSocket is where PostgreSQL hands its log in: its account has to get there, and the name is no longer than that of PostgreSQL's own socket.
func LogSocket(cfg host.Config) string {
	return filepath.Join(cfg.SocketDir, fmt.Sprintf(".s.WAL.%d", cfg.Port))
}

// LogClient is what PostgreSQL calls for that.
func LogClient(cfg host.Config) (string, error) {
	exe, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find our own program: %w", err)
	}
	return pgconf.QuoteWord(exe) + " wal --socket " + pgconf.QuoteWord(LogSocket(cfg)), nil
}
