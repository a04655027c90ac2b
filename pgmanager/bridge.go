package pgmanager

import (
	"context"
	"fmt"
	"math"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
)

// bridgeTimelines gives a primary the segment of each timeline that began and ended within it. A walsender reads the end of the timeline before from that
// file, but with archive_mode a promotion renames it to .partial: a standby that has missed two promotions would wait for ever. The last timeline's segment
// begins with the same bytes. A hard link would not do, as PostgreSQL recycles both names.
func (m *Manager) bridgeTimelines(ctx context.Context) error {
	var size uint64
	err := m.withConn(ctx, "read wal_segment_size", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, "SELECT pg_size_bytes(current_setting('wal_segment_size'))").Scan(&size)
	})
	if err != nil {
		return err
	}
	h, err := m.history(m.newestSegment(math.MaxUint64, size))
	if err != nil {
		return err
	}
	for i, e := range h.Entries {
		start := e.End - e.End%fsm.LSN(size)
		if i == 0 || h.Entries[i-1].End <= start {
			continue
		}
		file := func(tl fsm.Timeline) string {
			return filepath.Join(m.cfg.DataDir, walDir, pgconf.SegmentName(tl, start, size))
		}
		from, to := file(h.At(start+fsm.LSN(size))), file(e.Timeline)
		if m.exists(to) || !m.exists(from) {
			continue
		}
		b, err := m.os.ReadFile(from, mostSegment)
		if err == nil {
			clear(b[min(int(e.End-start), len(b)):])
			err = m.replace(to, b, 0o600)
		}
		if err != nil {
			return fmt.Errorf("provide the WAL of timeline %d for standbys: %w", e.Timeline, err)
		}
	}
	return nil
}
