#!/bin/bash
# Boots one container host, which runs systemd on an overlay of a root file system, and waits until it shuts down.
#
#   host.sh NAME TREE DIR CGROUP
#
# The network namespace NAME must exist. TREE is the root file system, and DIR holds the overlay. All processes run in
# CGROUP, so that a simulated power cut can kill them. Mounts belong to the sandbox and disappear with it.
set -euo pipefail
name=$1 tree=$2 dir=$3 cgroup=$4

mkdir -p "$cgroup" "$dir"/{up,work,root}
echo $$ >"$cgroup/cgroup.procs"
mountpoint -q "$dir/root" || mount -t overlay overlay -o "lowerdir=$tree,upperdir=$dir/up,workdir=$dir/work" "$dir/root"
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
while :; do
  rc=0
  systemd-nspawn -q -D "$dir/root" --boot --register=no --keep-unit --machine="$name" \
    --network-namespace-path="/run/netns/$name" \
    --link-journal=no --resolv-conf=off --timezone=off --console=pipe --system-call-filter=@keyring \
    --capability=CAP_SYS_PTRACE,CAP_SYS_RESOURCE,CAP_IPC_LOCK,CAP_NET_ADMIN,CAP_NET_RAW || rc=$?
  [ "$rc" = 133 ] || exit "$rc" # 133: the container requested a reboot
done
