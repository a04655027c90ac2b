package archive

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"

	"matriarch/internal/backup"
)

// ServePast answers a restored copy on a host where no agent runs yet, until l is closed. It takes no WAL in. A fault ends the recovery: PostgreSQL must not take
// it for the end of the WAL.
func ServePast(ctx context.Context, l net.Listener, get func(ctx context.Context, name, path string) error) {
	for {
		c, err := l.Accept()
		if err != nil {
			_ = l.Close() // so that the copy does not wait
			return
		}
		var r request
		if json.NewDecoder(io.LimitReader(c, maxRequest)).Decode(&r) == nil && r.Do == past {
			var out answer
			if err := get(ctx, r.Name, r.Path); errors.Is(err, backup.ErrMissing) {
				out = answer{Code: failed}
			} else if err != nil {
				out = answer{endsNow, err.Error()}
			}
			_ = json.NewEncoder(c).Encode(out) // without an answer the client ends the recovery
		}
		_ = c.Close()
	}
}
