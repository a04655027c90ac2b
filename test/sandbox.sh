#!/bin/bash
# Runs a command in namespaces of its own, with /tmp in memory: sandbox.sh COMMAND...
#
# All its processes, their shared memory and their files in /tmp disappear when the command ends, even if it is killed.
# Test servers also do not wait for each other's fsync calls. Where that is not possible or not wanted, the command runs
# without namespaces.
set -euo pipefail

readonly MIN_AVAILABLE_KB=$((10 * 1024 * 1024))
readonly UNSHARE=(unshare --ipc --pid --mount-proc --fork --kill-child)
# Huge pages make WAL segments cheaper to create, but not every kernel has them. The shell stays as process 1, because it
# has to reap the orphans of daemons.
readonly RUN='mount -t tmpfs -o nodev,nosuid none /tmp && mount -t tmpfs -o nodev,nosuid none /dev/shm &&
  { mount -o remount,huge=within_size /tmp 2>/dev/null; "$@"; exit $?; }'

# needs_ordinary_tmp succeeds if the checkout, Go or a variable refers to a directory that the mounts would hide.
needs_ordinary_tmp() {
  local paths
  paths=$(pwd -P && go env GOROOT GOCACHE GOMODCACHE GOTMPDIR && env | grep -E '^(PATH|HOME|TMPDIR|MATRIARCH_\w+)=')
  grep -qE '(^|[=:])/(tmp|dev/shm)/' <<<"$paths"
}

available_kb=$(awk '$1 == "MemAvailable:" {print $2}' /proc/meminfo)
if [ -n "${MATRIARCH_KEEP:-}" ] || ((available_kb < MIN_AVAILABLE_KB)) || needs_ordinary_tmp ||
  ! "${UNSHARE[@]}" bash -c "$RUN" - true 2>/dev/null; then
  echo "Using the ordinary /tmp, which may be slower; see docs/internals/testing.md." >&2
  exec "$@"
fi
# unshare blocks SIGINT and SIGTERM. Those signals end this script instead, whose exit kills unshare and the namespaces.
setpriv --pdeathsig KILL "${UNSHARE[@]}" env --default-signal=INT,QUIT bash -c "$RUN" - "$@" &
wait $!
