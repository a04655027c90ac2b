package host

import (
	"context"
	"errors"
	"os"

	"github.com/jackc/pgx/v5"
)

// fetchChunkSize is how many bytes of a WAL file are fetched at once.
const fetchChunkSize = 4 << 20

// FetchWALFile copies a WAL file from another server.
func (h *Host) FetchWALFile(ctx context.Context, conn *pgx.Conn, name, to string) error {
	part := to + ".part"
	defer h.RemoveFile(part) //nolint:errcheck // After success the file has been renamed.
	for at := int64(0); ; at += fetchChunkSize {
		var b []byte
		if err := conn.QueryRow(ctx, "SELECT pg_read_binary_file('pg_wal/' || $1, $2, $3)", name, at,
			fetchChunkSize).Scan(&b); err != nil {
			return err
		}
		err := h.Account.Do(func() error { return writeAt(part, at, b) })
		if err != nil {
			return err
		}
		if len(b) < fetchChunkSize {
			return h.Account.Do(func() error { return RenameDurably(part, to) })
		}
	}
}

func writeAt(path string, at int64, b []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, at)
	return errors.Join(err, f.Sync(), f.Close())
}
