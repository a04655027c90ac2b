package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"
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

// installOldPackage wraps PostgreSQL 14 in a package with the maintainer scripts of Debian's version 15, which take the
// version from the package's name. Its installation creates and starts Debian's cluster 14/main.
const installOldPackage = `set -e
pg_dropcluster --stop 15 main
mkdir -p deb/DEBIAN deb/usr/lib/postgresql deb/usr/share/postgresql
ln -s ` + oldPostgres + ` deb/usr/lib/postgresql/14
for f in prerm postrm templates; do
	sed s/postgresql-15/postgresql-14/g /var/lib/dpkg/info/postgresql-15.$f >deb/DEBIAN/$f
done
printf '%s\n' '#!/bin/sh' '. /usr/share/debconf/confmodule' >deb/DEBIAN/postinst
chmod 755 deb/DEBIAN/p*
printf '%s\n' 'Package: postgresql-14' 'Version: 14' 'Architecture: all' 'Maintainer: nobody' 'Description: old' \
	>deb/DEBIAN/control
dpkg-deb --build deb old.deb
apt-get install -y ./old.deb ./matriarch_*.deb
pg_createcluster 14 main --start -o listen_addresses='*'
pg_conftool 14 main remove stats_temp_directory # PostgreSQL 15 has no such parameter.
echo "work_mem = 7MB" >/etc/postgresql/14/main/conf.d/memory.conf
systemctl disable postgresql
mkdir /etc/systemd/system/matriarch.service.d
printf '%s\n' [Service] ReadWritePaths=-/etc/postgresql/14/main >/etc/systemd/system/matriarch.service.d/etc.conf
systemctl daemon-reload`

// purgeOldVersion adopts Debian's cluster, and joins a standby whose data directory Debian also knows. It upgrades the
// cluster, removes the old version in the usual ways, reboots the hosts, and counts the rows.
func (s *session) purgeOldVersion(ctx context.Context) (string, error) {
	hosts := []*host{s.addHost("deb1", "bookworm", 0), s.addHost("deb2", "bookworm", 0)}
	primary, standby := hosts[0], hosts[1]
	err := inParallel(hosts, func(h *host) error {
		return errors.Join(h.provision(), sh("tar -c %s | tar -x -C %s/up; cp dist/*_%s.deb %[2]s/up/root", oldPostgres,
			h.dir(), runtime.GOARCH), h.boot(ctx), checkScript(ctx, installOldPackage, h))
	})
	if err != nil {
		return "", err
	}
	const psql = "runuser -u postgres -- psql -h /var/run/postgresql -Atc "
	const flags = " --data-dir /var/lib/postgresql/14/main --pg-bin /usr/lib/postgresql/14/bin --no-citus"
	out, err := primary.ssh(ctx, psql+"'CREATE TABLE kept AS SELECT generate_series(1, 1000)' && "+
		"matriarch bootstrap --adopt --yes --name deb1 --advertise "+primary.ip()+":7400"+flags)
	if err != nil {
		return "", err
	}
	await := func(script string, hosts ...*host) error {
		return s.waitFor(ctx, 2*time.Minute, script, func() error { return checkScript(ctx, script, hosts...) })
	}
	return "from 14 to 15", runUntilError(
		func() error { return checkScript(ctx, "systemctl enable --now matriarch", primary) },
		func() error { return await("matriarch restart --yes", primary) },
		func() error {
			return checkScript(ctx, "pg_ctlcluster 14 main stop && rm -r /var/lib/postgresql/14/main && "+
				"matriarch join "+primary.ip()+":7400 --name deb2 --token "+joinToken.FindString(out)+flags+
				" && systemctl enable --now matriarch", standby)
		},
		func() error { return s.waitForStandbys(ctx, primary, "quorum") },
		func() error { return checkScript(ctx, "matriarch upgrade postgres --to 15 --yes", primary) },
		func() error { return checkScript(ctx, "pg_dropcluster --stop 14 main", standby) },
		func() error {
			return checkScript(ctx, "DEBIAN_FRONTEND=noninteractive apt-get purge -y postgresql-14 && "+
				"rm -rf /etc/postgresql/14 "+oldPostgres+" && touch /run/old-boot && systemctl reboot", hosts...)
		},
		func() error {
			return await("test ! -e /run/old-boot && "+psql+"'SELECT count(*) FROM kept' | grep -x 1000", hosts...)
		},
		func() error { return s.waitForStandbys(ctx, primary, "quorum") },
		func() error { return checkScript(ctx, psql+"'SHOW work_mem' | grep -x 7MB", primary) })
}
