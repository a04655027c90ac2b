package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// DropRelaySlots ends the streams of cascading standbys that follow another epoch than keep, and drops their slots, so that they cannot connect again.
// Without such slots it does not ask the server.
func (m *Manager) DropRelaySlots(ctx context.Context, keep fsm.Epoch) error {
	const what = "drop the slots of cascading standbys"
	entries, err := m.os.ReadDir(filepath.Join(m.cfg.DataDir, "pg_replslot"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", what, err)
	}
	var names []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), pgconf.RelayPrefix) && !strings.HasPrefix(e.Name(), pgconf.RelaySlotName("", keep)) {
			names = append(names, e.Name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return m.withConn(ctx, what, func(c *pgx.Conn) error {
		const inUse = "55006" // the standby has connected again meanwhile
		for {
			left, err := c.Exec(ctx, `SELECT CASE WHEN active THEN pg_terminate_backend(active_pid)::text ELSE pg_drop_replication_slot(slot_name)::text END
				FROM pg_replication_slots WHERE slot_name = ANY($1)`, names)
			if pg, ok := errors.AsType[*pgconn.PgError](err); (!ok || pg.Code != inUse) && (err != nil || left.RowsAffected() == 0) {
				return err
			}
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(reloadPoll):
			}
		}
	})
}
