#!/bin/bash
# Builds the root file system that container hosts use as the lower layer of their overlay, and prints its path.
#
#   tree.sh bookworm|trixie
#
# The result is cached in $MATRIARCH_ROLLOUT_CACHE (default /var/cache/matriarch-rollout) under a hash of this script,
# the suite, the package list and this machine's PostgreSQL version. Older trees of the same suite are removed.
set -euo pipefail
umask 022

suite=$1
case $suite in
bookworm) major=15 ;;
trixie) major=17 ;;
*) echo "tree: unsupported suite $suite" >&2; exit 2 ;;
esac
packages=systemd,systemd-sysv,dbus,openssh-server,python3,python3-apt,sudo,iproute2,ca-certificates,procps
packages+=,postgresql-$major
cache=${MATRIARCH_ROLLOUT_CACHE:-/var/cache/matriarch-rollout}
installed=$(dpkg-query -W "postgresql-$major" 2>/dev/null || true)
hash=$(cat "$0" <(echo "$suite $packages $installed") | sha256sum | cut -c1-12)
tree=$cache/$suite-$hash

mirror() {
  local found
  found=$(grep -hm1 -oP '^(URIs: |deb )\s*\Khttps?://\S+' \
    /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list 2>/dev/null | head -1) || true
  echo "${found:-http://deb.debian.org/debian}"
}

if [ ! -d "$tree" ]; then
  mkdir -p "$cache"
  find "$cache" -maxdepth 1 -name "$suite-*" ! -name "*.lock" -exec rm -rf --one-file-system {} +
  # The hosts load the test machine's Citus library, which may need the newest minor release of PostgreSQL.
  security="deb http://deb.debian.org/debian-security $suite-security main"
  # A private mount namespace hides the mounts that apt creates in the tree from the test machine.
  unshare -m --propagation private nice -n 10 mmdebstrap --quiet --mode=root --variant=minbase --include="$packages" \
    --aptopt='Acquire::Check-Valid-Until "false"' "$suite" "$tree.new" "$(mirror)" "$security" >&2
  rm -f "$tree.new"/etc/ssh/ssh_host_*
  : >"$tree.new/etc/machine-id" # each host generates its own
  mv "$tree.new" "$tree"
fi
echo "$tree"
