package config

import (
	"maps"
	"slices"
)

// disks checks the places of WAL and tablespaces.
func (ps *problems) disks(c Config) {
	check := func(key, dir string) {
		if !goodPath(dir) {
			ps.add(key, "%q must be an absolute path in its shortest form, for instance /srv/disk2/postgresql", dir)
		}
		for _, other := range []string{c.PostgreSQL.DataDir, c.RaftDir, c.SecretsDir()} {
			if inside(dir, other) {
				ps.add(key, "%s is inside %s: choose a directory of its own", dir, other)
			}
		}
	}
	if c.PostgreSQL.WALDir != "" {
		check("postgresql.wal_dir", c.PostgreSQL.WALDir)
	}
	for _, from := range slices.Sorted(maps.Keys(c.PostgreSQL.TablespaceMap)) {
		if !goodPath(from) {
			ps.add("postgresql.tablespace_map", "%q must be a tablespace's location, an absolute path in its shortest form", from)
		}
		check("postgresql.tablespace_map", c.PostgreSQL.TablespaceMap[from])
	}
}
