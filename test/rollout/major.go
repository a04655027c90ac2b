package main

import (
	"context"
	"errors"
	"fmt"
)

// oldPostgres is where `make deps` installs PostgreSQL 14.
const oldPostgres = "/opt/matriarch-test/old-postgresql"

// upgradeMajor creates a separate cluster with PostgreSQL 14, and erases its standby. It then upgrades the cluster to
// 15, and restarts the agents without the old programs.
func (s *session) upgradeMajor(ctx context.Context) (string, error) {
	hosts := []*host{s.addHost("old-1", "bookworm", 0), s.addHost("old-2", "bookworm", 0)}
	err := inParallel(hosts, func(h *host) error {
		return errors.Join(h.provision(), sh("tar -c %s | tar -x -C %s/up", oldPostgres, h.dir()), h.boot(ctx))
	})
	inv, invErr := s.inventory("major", hosts)
	if err := errors.Join(err, invErr); err != nil {
		return "", err
	}
	play := func(playbook, variables string) func() error {
		return func() error {
			_, err := s.runPlaybookOK(ctx, inv, playbook, "-e", "matriarch_citus_source=none "+variables)
			return err
		}
	}
	run := func(h *host, script string) func() error {
		return func() error { _, err := h.ssh(ctx, script); return err }
	}
	const hasVersion = "grep -qx %d /var/lib/matriarch/pgdata/PG_VERSION"
	for _, step := range []func() error{
		play("site", "matriarch_postgresql_bin_dir="+oldPostgres+"/bin"),
		run(hosts[0], "matriarch psql -- -c 'CREATE TABLE kept AS SELECT 42'"),
		run(hosts[1], "systemctl stop matriarch && rm -r /var/lib/matriarch/pgdata && systemctl start matriarch"),
		play("upgrade-postgres-major", "matriarch_upgrade_flags=--dry-run"),
		run(hosts[1], fmt.Sprintf(hasVersion, 14)),
		play("upgrade-postgres-major", ""),
		run(hosts[1], fmt.Sprintf(hasVersion, 15)),
		run(hosts[0], "rm -r "+oldPostgres+" && systemctl restart matriarch"),
		play("site", ""),
		run(hosts[0], "matriarch psql -- -Atc 'TABLE kept' | grep -qx 42"),
	} {
		if err := errors.Join(step(), s.waitHealthy(ctx, hosts[0])); err != nil {
			return "", err
		}
	}
	return "from 14 to 15", nil
}
