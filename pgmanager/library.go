package pgmanager

import (
	"context"
	"fmt"
)

// HasLibrary reports whether a server has a shared library in a directory of its dynamic_library_path. The name has
// neither directory nor suffix. The library is not loaded.
func (m *Manager) HasLibrary(ctx context.Context, server Upstream, name string) (found bool, err error) {
	c, err := m.connect(ctx, server)
	if err != nil {
		return false, err
	}
	defer closeConn(c)
	const query = `SELECT EXISTS (
		SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path'), ':')) AS directory,
			pg_config() AS build,
			pg_stat_file(replace(directory, '$libdir', build.setting) || '/' || $1 || '.so', true) AS file
		WHERE build.name = 'PKGLIBDIR' AND NOT file.isdir)`
	if err := c.QueryRow(ctx, query, name).Scan(&found); err != nil {
		return false, fmt.Errorf("look for library %s on %s: %w", name, server.address(), err)
	}
	return found, nil
}
