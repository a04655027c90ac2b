#!/bin/bash
# Usage: run.sh compose|kubernetes [COMMAND...]
#
# Builds the image, starts Podman or Kubernetes, and runs the tests or the given command. Everything runs in network,
# mount and PID namespaces that end with this script. The daemons' logs remain in containers-out.
set -euo pipefail
cd "$(dirname "$0")/../.."
readonly CONDA=$PWD/.cache/conda
export PATH=$CONDA/bin:$PATH:/usr/local/go/bin:/usr/sbin:/sbin
platform=$1

if [ -z "${SANDBOX_DIR:-}" ]; then
  [ "$(id -u)" = 0 ] || { echo "the container tests require root" >&2; exit 1; }
  PG_MAJOR=$(sed -n 's/^ARG BASE_IMAGE=.*-pg//p' deploy/container/Dockerfile)
  TREE=$(test/containers/tree.sh "$PG_MAJOR")
  SANDBOX_DIR=$(mktemp -d /var/tmp/matriarch-containers-XXXX)
  trap 'rm -rf --one-file-system "$SANDBOX_DIR"' EXIT
  GOROOT=$(go env GOROOT) GOMODCACHE=$(go env GOMODCACHE) GOCACHE=$(go env GOCACHE) # They depend on the real HOME.
  export PG_MAJOR TREE GOROOT GOMODCACHE GOCACHE SANDBOX_DIR SANDBOX_LOGS=$PWD/containers-out/$platform
  rm -rf "$SANDBOX_LOGS" && mkdir -p "$SANDBOX_LOGS" && chmod 755 "$SANDBOX_DIR"
  go mod download # The namespace has no network.
  CGO_ENABLED=0 go test -c -o "$SANDBOX_DIR/test" ./test/containers
  unshare --net --mount --pid --fork --mount-proc --kill-child test/containers/run.sh "$@"
  exit
fi

# Podman would replace a name server on a loopback address by a public one.
readonly NAME_SERVER=10.88.255.1

# start_daemon PROGRAM ARGUMENT... runs a program in the background, with its output in a log file.
start_daemon() { "$@" >"$SANDBOX_LOGS/$1.log" 2>&1 & }

# wait_for COMMAND... repeats a command until it succeeds, for at most two minutes.
wait_for() {
  local end=$((SECONDS + 120))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { echo "gave up waiting for: $*; see $SANDBOX_LOGS" >&2; exit 1; }
    sleep 0.2
  done
}

isolate_from_host() {
  unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
  export HOME=$SANDBOX_DIR/home
  ip link set lo up
  ip address add $NAME_SERVER dev lo
  echo "nameserver $NAME_SERVER" >"$SANDBOX_DIR/resolv.conf"
  mount --bind "$SANDBOX_DIR/resolv.conf" /etc/resolv.conf
  mount -t tmpfs tmpfs /run
  [ -e /etc/resolv.conf ] || install -D "$SANDBOX_DIR/resolv.conf" "$(realpath -m /etc/resolv.conf)"
  mount -t tmpfs tmpfs /dev/shm
  mount -t tmpfs tmpfs /var/lib
  mount -t tmpfs tmpfs /var/log
  mount --make-rshared /
}

configure_podman() {
  export CONTAINERS_CONF=$SANDBOX_DIR/containers.conf CONTAINERS_STORAGE_CONF=$SANDBOX_DIR/storage.conf
  export DOCKER_HOST=unix:///run/podman.sock PODMAN_IGNORE_CGROUPSV1_WARNING=1
  install -D "$CONDA/etc/containers/policy.json" "$HOME/.config/containers/policy.json"
  cat >"$CONTAINERS_CONF" <<EOF
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"] # Podman's defaults can exceed the host's limits.
log_driver = "k8s-file"
[engine]
conmon_path = ["$CONDA/bin/conmon"]
helper_binaries_dir = ["$CONDA/bin", "$CONDA/lib/podman"]
runtime = "$CONDA/bin/runc" # crun refuses a host that has both versions of cgroups.
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_config_dir = "$SANDBOX_DIR/networks"
EOF
  cat >"$CONTAINERS_STORAGE_CONF" <<EOF
[storage]
driver = "overlay"
graphroot = "$SANDBOX_DIR/podman"
runroot = "/run/containers/storage"
EOF
}

# add_citus ARCHIVE appends real Citus to a tar archive, if it is installed for the image's PostgreSQL below the
# directory MATRIARCH_CITUS_ROOT. Otherwise it appends the stand-in.
add_citus() {
  local root=${MATRIARCH_CITUS_ROOT:-/} extensions=usr/share/postgresql/$PG_MAJOR/extension
  if [ -z "${MATRIARCH_CITUS_ROOT:-}" ] && [ ! -f "/$extensions/citus.control" ]; then
    cp -r test/citus-standin "$SANDBOX_DIR"
    make -s -C "$SANDBOX_DIR/citus-standin" install DESTDIR="$SANDBOX_DIR/citus" SHLIB_LINK=-l:libpq.so.5 \
      PG_CONFIG="$TREE/dev/usr/lib/postgresql/$PG_MAJOR/bin/pg_config"
    root=$SANDBOX_DIR/citus$TREE/dev
  fi
  (cd "$root" && tar -rf "$1" usr/lib/postgresql/"$PG_MAJOR"/lib/citus* "$extensions"/citus*)
}

# build_image runs the real Dockerfile. Its base is the tree with Citus. The same base serves as the Go image, with this
# machine's toolchain and caches mounted.
build_image() {
  tar -cf "$SANDBOX_DIR/base.tar" -C "$TREE/root" .
  add_citus "$SANDBOX_DIR/base.tar"
  podman import --quiet --change "ENV GOMODCACHE=$GOMODCACHE" --change "ENV PATH=/usr/bin:/usr/sbin" \
    --change 'VOLUME /var/lib/postgresql/data' \
    --change 'CMD ["sleep", "infinity"]' "$SANDBOX_DIR/base.tar" localhost/base
  podman build --network host --format docker --layers=false --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 \
    --build-arg BASE_IMAGE=localhost/base --build-arg GO_IMAGE=localhost/base \
    -v "$GOROOT:/usr/local/go:ro" -v "$GOMODCACHE:$GOMODCACHE:ro" \
    -v "$GOCACHE:/root/.cache/go-build" -f deploy/container/Dockerfile -t localhost/matriarch:local .
}

start_podman() {
  printf '. {\n bind %s\n template ANY ANY {\n rcode NXDOMAIN\n }\n}\n' $NAME_SERVER >"$SANDBOX_DIR/Corefile"
  start_daemon coredns -conf "$SANDBOX_DIR/Corefile"
  start_daemon podman system service --time 0 "$DOCKER_HOST"
  wait_for docker-compose ls
}

isolate_from_host
configure_podman
build_image 2>&1 >"$SANDBOX_LOGS/build.log" | sed -E '/^(Getting|Copying|Writing|Storing) /d' >&2
echo "built the image in $SECONDS s"
if [ "$platform" = kubernetes ]; then
  # shellcheck source=test/containers/kubernetes.sh
  . test/containers/kubernetes.sh
else
  start_podman
fi
export SANDBOX_PLATFORM=$platform
if (($# > 1)); then "${@:2}"; else "$SANDBOX_DIR/test" -test.v -test.timeout 40m; fi
