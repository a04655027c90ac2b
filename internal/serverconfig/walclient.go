package serverconfig

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// WALSocket returns the path of the socket through which PostgreSQL archives and fetches WAL. PostgreSQL's account can
// reach the directory, and the name is no longer than that of PostgreSQL's own socket.
func WALSocket(cfg host.Config) string {
	return filepath.Join(cfg.SocketDir, fmt.Sprintf(".s.WAL.%d", cfg.Port))
}

// WALClientCommand returns the command with which PostgreSQL connects to WALSocket.
func WALClientCommand(cfg host.Config) (string, error) {
	exe, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("could not find the path of the matriarch executable: %w", err)
	}
	return pgconf.QuoteCommandArg(exe) + " wal --socket " + pgconf.QuoteCommandArg(WALSocket(cfg)), nil
}
