#!/bin/sh
# Runs before the files are removed. It refuses to remove the package from a running node, which would lose its
# executable and leave PostgreSQL unmanaged at the next start. It stops a gateway.
set -e

case "$1" in
  remove | 0) ;;
  *) exit 0 ;; # upgrade
esac

if [ -d /run/systemd/system ] && systemctl is-active --quiet matriarch; then
  echo "matriarch: cannot remove the package while this node is running. Nothing was changed." >&2
  echo "First run 'matriarch leave' or 'systemctl disable --now matriarch'." >&2
  exit 1
fi
if [ -d /run/systemd/system ]; then
  systemctl disable --now matriarch-gateway || :
fi
