#!/bin/bash
# Usage: tree.sh MAJOR
# Builds an imitation of the image's default base from Debian's packages, and prints the path of a directory with it.
# The root file system is in "root", and the files for building an extension are in "dev". The result is cached under a
# hash of this script.
set -euo pipefail
umask 022

readonly SUITE=trixie # This release of Debian has the same major version of PostgreSQL as the default base.
cache=/var/cache/matriarch-containers
tree=$cache/$1-$(sha256sum <"$0" | cut -c1-12)
if [ ! -d "$tree" ]; then
  rm -rf --one-file-system "$cache" && mkdir -p "$tree.new/dev"
  # The user postgres gets the IDs that it has in Citus' official image. The package sources are removed, because the
  # image is built without a network.
  # shellcheck disable=SC2016
  unshare -m mmdebstrap --quiet --mode=root --variant=apt --include="postgresql-$1,pgbackrest,ca-certificates,procps" \
    --aptopt='Acquire::Check-Valid-Until "false"' \
    --essential-hook='echo postgres:x:999:999::/var/lib/postgresql:/bin/bash >>"$1/etc/passwd"' \
    --essential-hook='echo postgres:x:999: >>"$1/etc/group"' \
    --customize-hook="cd $tree.new && APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG \
      apt-get download -qq postgresql-server-dev-$1 postgresql-client-$1 libpq-dev" \
    --customize-hook='rm -rf "$1"/var/lib/postgresql/* "$1"/etc/postgresql/* "$1"/etc/apt/sources.list' \
    $SUITE "$tree.new/root" http://deb.debian.org/debian >&2
  for package in "$tree.new"/*.deb; do dpkg -x "$package" "$tree.new/dev"; done
  # The real pg_config needs a newer C library than this machine may have.
  pg_config=usr/lib/postgresql/$1/bin/pg_config
  chroot "$tree.new/root" "/$pg_config" | sed "s| = /usr| = $tree/dev/usr|" >"$tree.new/pg_config.txt"
  printf '#!/bin/sh\nsed -n "s/^${1#--} = //Ip" %s\n' "$tree/pg_config.txt" >"$tree.new/dev/$pg_config"
  echo "shared_preload_libraries='citus'" >>"$tree.new/root/usr/share/postgresql/$1/postgresql.conf.sample"
  mv "$tree.new" "$tree"
fi
echo "$tree"
