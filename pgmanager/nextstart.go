package pgmanager

import (
	"context"
	"math"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"matriarch/fsm"
)

// checkNextStart returns the condition that would keep the server from starting with its present files, or the zero
// Condition. PostgreSQL validates libraries and memory only at a start.
func (m *Manager) checkNextStart(ctx context.Context, c *pgx.Conn) fsm.Condition {
	if found := m.checkSharedBuffers(ctx, c); found.Code != "" {
		return found
	}
	var libraries string
	err := c.QueryRow(ctx, `SELECT coalesce(setting, '') FROM pg_file_settings
		WHERE lower(name) = 'shared_preload_libraries' AND current_setting('dynamic_library_path') = '$libdir' ORDER BY seqno DESC LIMIT 1`).Scan(&libraries)
	if err != nil { // none is set, or they are elsewhere
		return fsm.Condition{}
	}
	lacks := m.tools.Lacks(libraries)
	if len(lacks) == 0 {
		return fsm.Condition{}
	}
	return fsm.PreloadLibraryMissing.With(m.cfg.reportableValue("shared_preload_libraries", strings.Join(lacks, ", ")))
}

// memory is what this host has, swap included, in bytes.
func memory() uint64 {
	var host unix.Sysinfo_t
	if unix.Sysinfo(&host) != nil {
		return math.MaxUint64
	}
	return (uint64(host.Totalram) + uint64(host.Totalswap)) * uint64(host.Unit)
}

// checkSharedBuffers returns a condition if shared_buffers exceeds the host's memory, which Linux refuses by default.
func (m *Manager) checkSharedBuffers(ctx context.Context, c *pgx.Conn) fsm.Condition {
	var buffers, place string
	var bytes uint64
	err := c.QueryRow(ctx, `SELECT setting, CASE WHEN setting ~ '^[0-9]+$' THEN setting::int8 * current_setting('block_size')::int8 ELSE pg_size_bytes(setting) END, sourcefile || ' line ' || sourceline
		FROM pg_file_settings WHERE lower(name) = 'shared_buffers' ORDER BY seqno DESC LIMIT 1`).Scan(&buffers, &bytes, &place)
	if err != nil || bytes <= memory() {
		return fsm.Condition{}
	}
	return fsm.SharedBuffersTooLarge.With(m.cfg.reportableValue("shared_buffers", buffers), place)
}
