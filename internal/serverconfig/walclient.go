package serverconfig

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// WALSocket is where PostgreSQL hands its log in: its account has to get there, and the name is no longer than that of PostgreSQL's own socket.
func WALSocket(cfg host.Config) string {
	return filepath.Join(cfg.SocketDir, fmt.Sprintf(".s.WAL.%d", cfg.Port))
}

// WALClientCommand is what PostgreSQL calls for that.
func WALClientCommand(cfg host.Config) (string, error) {
	exe, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find our own program: %w", err)
	}
	return pgconf.QuoteWord(exe) + " wal --socket " + pgconf.QuoteWord(WALSocket(cfg)), nil
}
