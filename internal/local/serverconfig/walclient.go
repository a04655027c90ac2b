package serverconfig

import (
	"fmt"
	"os"
	"path/filepath"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// WALSocket returns the path of the agent's Unix socket through which PostgreSQL archives and fetches WAL. The socket
// is in a directory that PostgreSQL's account can access. Its name is no longer than that of PostgreSQL's own socket,
// so that it also fits the length limit for socket paths.
func WALSocket(cfg host.Config) string {
	return filepath.Join(cfg.SocketDir, fmt.Sprintf(".s.WAL.%d", cfg.Port))
}

// WALClientCommand returns the command with which PostgreSQL connects to WALSocket.
func WALClientCommand(cfg host.Config) (string, error) {
	exe, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("could not find the path of the matriarch executable: %w", err)
	}
	return pgformat.QuoteCommandArg(exe) + " wal --socket " + pgformat.QuoteCommandArg(WALSocket(cfg)), nil
}
