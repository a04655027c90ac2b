#!/bin/bash
# Adds Debian's Patroni, etcd and HAProxy to a copy of the bookworm tree of tree.sh, and prints the path of the copy.
# The copy is cached beside the original.
set -euo pipefail
umask 022

base=$("$(dirname "$0")/tree.sh" bookworm)
cache=$(dirname "$base")
tree=$cache/patroni-$(cat "$0" <(echo "$base") | sha256sum | cut -c1-12)

if [ ! -d "$tree" ]; then
  find "$cache" -maxdepth 1 -name "patroni-*" -exec rm -rf --one-file-system {} +
  cp -a "$base" "$tree.new"
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$tree.new/usr/sbin/policy-rc.d" # Packages start no service.
  DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 unshare --pid --fork --mount-proc --root "$tree.new" sh -ec '
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends patroni python3-etcd etcd-server haproxy >/dev/null
    pg_dropcluster 15 main
    rm /usr/sbin/policy-rc.d' >&2
  mv "$tree.new" "$tree"
fi
echo "$tree"
