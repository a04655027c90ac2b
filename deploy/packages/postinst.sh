#!/bin/sh
# Runs after the files are installed. It starts and stops nothing, because this host may run a primary, or
# a gateway with open sessions.
set -e

upgrade=
case "$1" in
  configure) [ -z "$2" ] || upgrade=yes ;; # dpkg passes the previous version.
  abort-*) exit 0 ;;
  1) ;;
  *) upgrade=yes ;; # rpm passes the number of installed versions.
esac

if command -v systemd-sysusers >/dev/null; then
  systemd-sysusers matriarch.conf ||
    echo "matriarch: could not create the users postgres and matriarch-proxy" >&2
elif ! getent passwd matriarch-proxy >/dev/null; then # The PostgreSQL package will create its own user.
  useradd --system --user-group --no-create-home --home-dir / --shell /usr/sbin/nologin matriarch-proxy ||
    echo "matriarch: could not create the user matriarch-proxy" >&2
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

if [ -n "$upgrade" ]; then
  echo "matriarch: a running node keeps using the old version until you run 'systemctl restart matriarch'."
  echo "PostgreSQL stays up during that restart."
  if [ -d /run/systemd/system ] && systemctl is-active --quiet matriarch-gateway; then
    echo "The gateway keeps the old version until 'systemctl restart matriarch-gateway', which ends its sessions."
  fi
else
  echo "matriarch: to set up a node, run 'matriarch doctor', then 'matriarch bootstrap' or 'matriarch join',"
  echo "then 'systemctl enable --now matriarch'."
  echo "On an application's host, write GATEWAY_ARGS=\"--ca CA HOST...\" to /etc/default/matriarch-gateway instead,"
  echo "then run 'systemctl enable --now matriarch-gateway'. On a node, 'matriarch dsn --gateway' prints the arguments."
fi
