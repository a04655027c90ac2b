#!/bin/bash
# Runs in a container, and sets up its part of a Patroni cluster in Debian's layout. The host "proxy" runs etcd and
# HAProxy, and the other hosts run Patroni.
set -euo pipefail

if [ "$HOSTNAME" = proxy ]; then
  printf 'ETCD_%s_CLIENT_URLS=http://10.77.0.3:2379\n' LISTEN ADVERTISE >/etc/default/etcd
  cat >/etc/haproxy/haproxy.cfg <<'END'
listen primary
  bind :5432
  timeout connect 4s
  timeout client 30m
  timeout server 30m
  option httpchk GET /primary
  default-server check port 8008 inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
  server db1 10.77.0.1:5432
  server db2 10.77.0.2:5432
END
  exec systemctl restart etcd haproxy
fi
systemctl disable --quiet --now etcd haproxy

# The watchdog is a regular file in the container's private /dev, which records what Patroni's test driver writes.
test ! -e /dev/watchdog
echo 'f /dev/watchdog 0600 postgres postgres' >/etc/tmpfiles.d/watchdog.conf
systemd-tmpfiles --create watchdog.conf

# A callback keeps a floating address on the primary's host.
echo 'postgres ALL = NOPASSWD: /usr/bin/ip' >/etc/sudoers.d/postgres
install /dev/stdin /usr/local/bin/float <<'END'
#!/bin/sh
interface=$(ip -o route show 10.77.0.0/24 | cut -d' ' -f3)
sudo -n /usr/bin/ip address replace 10.77.0.100/32 dev "$interface" || exit
[ "$2" = primary ] || [ "$2" = master ] || sudo -n /usr/bin/ip address delete 10.77.0.100/32 dev "$interface"
END

# The member's name differs from the host's name, which the playbooks must tolerate. Debian's template has no login
# for pg_rewind, which Patroni needs if it promotes the standby after both hosts have rebooted.
sed -e "s/@HOSTNAME@/pg-$HOSTNAME/; s/@HOSTIP@/10.77.0.${HOSTNAME#db}/; s/@API_PORT@/8008/; s/@PORT@/5432/" \
  -e 's/@VERSION@/15/; s/@CLUSTER@/main/; s,@DATADIR_BASE@,/var/lib/postgresql,; s,@NETWORK@,10.77.0.0/24,' \
  -e 's/@DCS_CONFIG@/etcd3: {host: "10.77.0.3:2379"}/' \
  -e 's/^    loop_wait: .*/    loop_wait: 2\n    synchronous_mode: true/' \
  -e 's,^      pg_hba:,&\n      - host app rollout 10.77.0.0/24 md5,' \
  -e 's,^      pg_hba:,&\n      - host postgres rewinder 10.77.0.0/24 md5,' \
  -e 's/^  authentication:/&\n    rewind: {username: rewinder, password: rewind-pass}/' \
  -e 's,^postgresql:,&\n  callbacks: {on_start: /usr/local/bin/float\, on_role_change: /usr/local/bin/float},' \
  /etc/patroni/config.yml.in >/etc/patroni/config.yml
cat >>/etc/patroni/config.yml <<'END'
watchdog: {mode: automatic, driver: testing, device: /dev/watchdog}
tags: {clonefrom: true}
END

mkdir /etc/systemd/system/patroni.service.d
printf '[Service]\nKillMode=control-group\nRestart=always\n' >/etc/systemd/system/patroni.service.d/override.conf
systemctl daemon-reload
systemctl start patroni
