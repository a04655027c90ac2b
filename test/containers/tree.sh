#!/bin/bash
# Usage: tree.sh MAJOR
# Builds a root file system with PostgreSQL MAJOR and pgBackRest from this machine's package sources, and prints its
# path. The result is cached under a hash of this script.
set -euo pipefail
umask 022

suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
cache=/var/cache/matriarch-containers
tree=$cache/$suite-$1-$(sha256sum <"$0" | cut -c1-12)
if [ ! -d "$tree" ]; then
  rm -rf --one-file-system "$cache" && mkdir -p "$cache"
  mapfile -t sources < <(grep -lsE '^(deb |URIs:)' /etc/apt/sources.list /etc/apt/sources.list.d/{debian,ubuntu,pgdg}.*)
  # The user postgres gets the IDs that it has in Citus' official image.
  # shellcheck disable=SC2016
  unshare -m mmdebstrap --quiet --mode=root --variant=apt --include="postgresql-$1,pgbackrest,procps" \
    --aptopt='Acquire::Check-Valid-Until "false"' \
    --essential-hook='echo postgres:x:999:999::/var/lib/postgresql:/bin/bash >>"$1/etc/passwd"' \
    --essential-hook='echo postgres:x:999: >>"$1/etc/group"' \
    --customize-hook='rm -rf "$1"/var/lib/postgresql/* "$1"/etc/postgresql/*' \
    "$suite" "$tree.new" "${sources[@]}" >&2
  mv "$tree.new" "$tree"
fi
echo "$tree"
