#!/bin/sh
# Runs after the files are removed. The state directory and the data directories are kept, even on purge, because they
# may hold the only copy of a write.
set -e

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi
case "$1" in
  remove | purge | 0)
    if [ -d /var/lib/matriarch ]; then
      echo "matriarch: /var/lib/matriarch was not removed: it contains PostgreSQL's data and this node's keys" >&2
    fi
    ;;
esac
