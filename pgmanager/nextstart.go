package pgmanager

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"
)

// nextStart says why the server would not start again with the files as they are now. PostgreSQL judges libraries and memory only then.
func (m *Manager) nextStart(ctx context.Context, c *pgx.Conn) string {
	if why := m.tooMuch(ctx, c); why != "" {
		return why
	}
	var libraries string
	err := c.QueryRow(ctx, `SELECT coalesce(setting, '') FROM pg_file_settings
		WHERE lower(name) = 'shared_preload_libraries' AND current_setting('dynamic_library_path') = '$libdir' ORDER BY seqno DESC LIMIT 1`).Scan(&libraries)
	if err != nil { // none is set, or they are elsewhere
		return ""
	}
	lacks := m.tools.Lacks(libraries)
	if len(lacks) == 0 {
		return ""
	}
	return fmt.Sprintf("PostgreSQL would not start again: shared_preload_libraries names %s, which this "+
		"host does not have: install it, or correct the setting",
		m.cfg.reportableValue("shared_preload_libraries", strings.Join(lacks, ", ")))
}

// memory is what this host has, swap included, in bytes.
func memory() uint64 {
	var host unix.Sysinfo_t
	if unix.Sysinfo(&host) != nil {
		return math.MaxUint64
	}
	return (uint64(host.Totalram) + uint64(host.Totalswap)) * uint64(host.Unit)
}

// tooMuch: Linux gives no more than there is, unless it is told to.
func (m *Manager) tooMuch(ctx context.Context, c *pgx.Conn) string {
	var buffers, place string
	var bytes uint64
	err := c.QueryRow(ctx, `SELECT setting, CASE WHEN setting ~ '^[0-9]+$' THEN setting::int8 * current_setting('block_size')::int8 ELSE pg_size_bytes(setting) END, sourcefile || ' line ' || sourceline
		FROM pg_file_settings WHERE lower(name) = 'shared_buffers' ORDER BY seqno DESC LIMIT 1`).Scan(&buffers, &bytes, &place)
	if err != nil || bytes <= memory() {
		return ""
	}
	return fmt.Sprintf("PostgreSQL would not start again: shared_buffers = %s, by %s, is more memory than "+
		"this host has: correct it there, or by ALTER SYSTEM",
		m.cfg.reportableValue("shared_buffers", buffers), place)
}
