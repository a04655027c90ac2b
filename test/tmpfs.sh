#!/bin/bash
# Runs a command with a /tmp of its own in memory: tmpfs.sh COMMAND...
#
# Test servers then do not wait for each other's fsync calls. Their files and shared memory segments disappear when the
# command ends. Where that is not possible or not wanted, the command runs with the ordinary /tmp.
set -euo pipefail

readonly MIN_AVAILABLE_KB=$((10 * 1024 * 1024))
# Huge pages make WAL segments cheaper to create, but not every kernel has them.
readonly MOUNT='mount -t tmpfs -o nodev,nosuid none /tmp && mount -t tmpfs -o nodev,nosuid none /dev/shm &&
  { mount -o remount,huge=within_size /tmp 2>/dev/null; exec "$@"; }'

# needs_ordinary_tmp succeeds if the checkout, Go or a variable refers to a directory that the mounts would hide.
needs_ordinary_tmp() {
  local paths
  paths=$(pwd -P && go env GOROOT GOCACHE GOMODCACHE GOTMPDIR && env | grep -E '^(PATH|HOME|TMPDIR|MATRIARCH_\w+)=')
  grep -qE '(^|[=:])/(tmp|dev/shm)/' <<<"$paths"
}

available_kb=$(awk '$1 == "MemAvailable:" {print $2}' /proc/meminfo)
if [ -z "${MATRIARCH_KEEP:-}" ] && ((available_kb >= MIN_AVAILABLE_KB)) && ! needs_ordinary_tmp &&
  unshare --mount --ipc sh -c "$MOUNT" - true 2>/dev/null; then
  exec unshare --mount --ipc sh -c "$MOUNT" - "$@"
fi
echo "Using the ordinary /tmp, which may be slower; see docs/internals/testing.md." >&2
exec "$@"
