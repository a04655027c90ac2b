#!/bin/bash
# Installs the missing programs that the demo, the tests or the manual need, and prints their names first.
#
#   deps.sh demo    PostgreSQL, and a copy of it with the Citus stand-in unless Citus is installed
#   deps.sh test    also what `make test` needs (the default)
#   deps.sh full    also PgBouncer, drivers, PostGIS, Barman, zsh and fish, for `make test-full` and `make field`
#   deps.sh docs    only MkDocs, for `make docs`
#   deps.sh model   only Spin and a C compiler, for `make model`
#
# Packages are installed on Debian and Ubuntu, as root or through sudo. On other systems the script lists the missing
# programs and fails. Set MATRIARCH_PG_BIN to the bin directory of a PostgreSQL installation to use that installation.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly GO_MIN_MAJOR=1 GO_MIN_MINOR=27 PG_MIN=14 PG_MAX=18 PG_UNTESTED=19
readonly PURPOSE=${1:-test}
export PATH="$PATH:/usr/local/go/bin:/usr/sbin:/sbin"

say() { echo "deps: $*"; }
die() { echo "deps: $*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

# can_be_root succeeds if the user is root or may use sudo. On a terminal, sudo may ask for the user's password.
can_be_root() {
  [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null || { [ -t 0 ] && has sudo && sudo -v; }
}

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

is_debian_or_ubuntu() { grep -qsE '^ID(_LIKE)?=.*\b(debian|ubuntu)\b' /etc/os-release; }

check_go() {
  local hint="install Go $GO_MIN_MAJOR.$GO_MIN_MINOR or later from https://go.dev/dl/ into /usr/local/go" version
  has go || die "Go is not installed: $hint"
  # GOTOOLCHAIN=local reports the installed toolchain, and not one that go.mod would make Go download.
  version=$(cd / && GOTOOLCHAIN=local go env GOVERSION)
  [[ $version =~ ^go([0-9]+)\.([0-9]+) ]] || die "could not parse the version '$version' of $(command -v go)"
  ((BASH_REMATCH[1] * 1000 + BASH_REMATCH[2] >= GO_MIN_MAJOR * 1000 + GO_MIN_MINOR)) ||
    die "$(command -v go) is too old ($version): $hint"
  say "Go ${version#go} in $(dirname "$(command -v go)")"
}

# pg_major DIRECTORY prints the major version of the PostgreSQL server in the directory, if Matriarch supports it.
pg_major() {
  local version
  [ -x "$1/postgres" ] && [ -x "$1/initdb" ] || return 1
  version=$("$1/postgres" --version | grep -oE '[0-9]+' | head -1) || return 1
  ((version >= PG_MIN && version <= PG_UNTESTED)) && echo "$version"
}

# find_postgres sets PG_BIN to the directory of the newest supported server, or to nothing. It searches the same
# directories as Matriarch.
find_postgres() {
  local dir version newest=0
  PG_BIN=${MATRIARCH_PG_BIN:-}
  if [ -n "$PG_BIN" ]; then
    pg_major "$PG_BIN" >/dev/null || die "MATRIARCH_PG_BIN=$PG_BIN has no PostgreSQL $PG_MIN to $PG_MAX"
    return
  fi
  for dir in /usr/lib/postgresql/*/bin /usr/pgsql-*/bin "$(dirname "$(command -v postgres || echo /none/none)")"; do
    if version=$(pg_major "$dir") && ((version > newest && version <= PG_MAX)); then
      newest=$version PG_BIN=$dir
    fi
  done
}

citus_control_file() { echo "$("$PG_BIN/pg_config" --sharedir)/extension/citus.control"; }

has_real_citus() {
  [ -x "$PG_BIN/pg_config" ] && [ -f "$(citus_control_file)" ] && ! grep -qiE 'stand-?in' "$(citus_control_file)"
}

# can_build_extensions succeeds if PGXS and the server's headers are installed. Debian has them in separate packages.
can_build_extensions() {
  local pg_config=$PG_BIN/pg_config
  [ -x "$pg_config" ] && [ -f "$("$pg_config" --pgxs)" ] && [ -f "$("$pg_config" --includedir-server)/postgres.h" ]
}

# need DESCRIPTION PACKAGE... adds to the lists MISSING, for the user, and PACKAGES, for apt.
need() { MISSING+=("$1") PACKAGES+=("${@:2}"); }

find_missing() {
  MISSING=() PACKAGES=()
  find_postgres
  if [ -z "$PG_BIN" ]; then
    need "PostgreSQL $PG_MIN to $PG_MAX, with its development files" @postgresql
  elif ! has_real_citus && ! can_build_extensions; then
    need "PostgreSQL's development files, for the Citus stand-in" "postgresql-server-dev-$(pg_major "$PG_BIN")"
  fi
  has make || need "make" make
  if [ "$PURPOSE" != demo ] || ! has_real_citus; then
    has gcc && [ -f /usr/include/stdio.h ] || need "a C compiler" gcc libc6-dev
  fi
  [ -s /etc/ssl/certs/ca-certificates.crt ] || [ -s /etc/pki/tls/certs/ca-bundle.crt ] ||
    need "CA certificates, to download Go modules" ca-certificates
  [ "$PURPOSE" != demo ] || return 0

  has pgbackrest || need "pgBackRest, for the backup tests" pgbackrest
  has patroni || need "Patroni, for the takeover tests" patroni python3-etcd
  has etcd || need "etcd, for the takeover tests" etcd-server
  has haproxy || need "HAProxy, for the takeover tests" haproxy
  has pgrep || need "ps and pgrep" procps
  has ip || need "ip, for the fault tests" iproute2
  has nft || need "nft, for the fault tests" nftables
  has iptables || need "iptables, for the fault tests" iptables
  has mkfs.ext4 || need "mkfs.ext4, for the fault tests" e2fsprogs
  has unshare && has nsenter || need "unshare and nsenter, for the fault tests" util-linux
  has mount || need "mount, for the fault tests" mount
  /usr/bin/python3 -c 'import psycopg2' 2>/dev/null || need "psycopg 2, for the fault tests" python3-psycopg2
  [ "$PURPOSE" = full ] || return 0

  has javac || need "a JDK, for the driver tests" default-jdk-headless
  [ -f /usr/share/java/postgresql.jar ] || need "the JDBC driver, for the driver tests" libpostgresql-jdbc-java
  /usr/bin/python3 -c 'import psycopg' 2>/dev/null || need "psycopg 3, for the driver tests" python3-psycopg
  /usr/bin/python3 -c 'import psycopg_pool' 2>/dev/null ||
    need "psycopg's pool, for the driver tests" python3-psycopg-pool
  /usr/bin/python3 -c 'import django' 2>/dev/null || need "Django, for the driver tests" python3-django
  [ -f /usr/share/java/HikariCP.jar ] || need "HikariCP, for the driver tests" libhikaricp-java libslf4j-java
  php --ri pdo_pgsql >/dev/null 2>&1 || need "PHP with PDO, for the driver tests" php-cli php-pgsql
  /usr/bin/python3 -c 'import asyncpg' 2>/dev/null || need "asyncpg, for the driver tests" python3-asyncpg
  has node && has npm || need "Node.js and npm, for the driver tests" nodejs npm
  [[ $PG_BIN != /usr/lib/postgresql/* ]] || [ -f "$PG_BIN/../lib/postgis-3.so" ] ||
    need "PostGIS, for the proxy tests" "postgresql-$(pg_major "$PG_BIN")-postgis-3"
  has barman && has barman-wal-archive || need "Barman, for the backup tests" barman barman-cli
  has jq && has rsync || need "jq and rsync, for the backup tests" jq rsync
  has zsh && has fish || need "zsh and fish, for the completion tests" zsh fish
}

# resolve_postgres_package replaces @postgresql in PACKAGES by the distribution's version. It needs apt's package lists.
resolve_postgres_package() {
  local i major
  for i in "${!PACKAGES[@]}"; do
    [ "${PACKAGES[$i]}" = @postgresql ] || continue
    major=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]\+\)$/\1/p' | head -1)
    [ -n "$major" ] || die "apt offers no PostgreSQL server: check /etc/apt/sources.list.d"
    PACKAGES[i]="postgresql-$major"
    PACKAGES+=("postgresql-server-dev-$major")
  done
}

# apt_install PACKAGE... installs packages, and prints apt's output only after an error. A temporary setting keeps
# Debian's PostgreSQL package from creating and starting a cluster of its own.
apt_install() {
  local dropin=/etc/postgresql-common/createcluster.d/matriarch-deps.conf output status=0
  say "installing with apt-get: $*"
  as_root mkdir -p "$(dirname "$dropin")"
  trap 'as_root rm -f "$dropin"; exit 1' INT TERM
  echo "create_main_cluster = false" | as_root tee "$dropin" >/dev/null
  output=$(as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" 2>&1) ||
    status=$?
  as_root rm -f "$dropin"
  trap - INT TERM
  ((status == 0)) || tail -20 <<<"$output" >&2
  return $status
}

install_missing() {
  say "these are missing and must be installed:$(printf '\n  - %s' "${MISSING[@]}")"
  is_debian_or_ubuntu || die "this system is not Debian or Ubuntu: install them manually, then run this again"
  can_be_root || die "installing requires root or sudo: install them manually, or run 'sudo $0 $PURPOSE'"
  as_root apt-get update -qq || die "apt-get update failed: check the network and /etc/apt/sources.list.d"
  resolve_postgres_package
  apt_install "${PACKAGES[@]}" || die "apt-get install failed"
  local package
  for package in "${PACKAGES[@]}"; do # The tests start their own instances of these services.
    if [[ $package =~ ^(patroni|etcd-server|haproxy)$ && -d /run/systemd/system ]]; then
      as_root systemctl disable --now --quiet "${package%-server}" || true
    fi
  done
}

# select_installation writes the value of MATRIARCH_PG_BIN for the demo and the tests to .cache/pg-bin. Without Citus,
# that is a private copy of PostgreSQL with the stand-in, so that no real server finds a false extension named citus.
# The copy is not in the checkout, which PostgreSQL's account may be unable to read. PostgreSQL finds its files relative
# to its programs.
select_installation() {
  local copy=/var/tmp/matriarch-standin-$UID pg_config=$PG_BIN/pg_config bin dir output
  mkdir -p .cache
  if has_real_citus; then
    say "Citus $(sed -n "s/^default_version *= *'\(.*\)'.*/\1/p" "$(citus_control_file)"), the real extension"
    echo "${MATRIARCH_PG_BIN:-}" >.cache/pg-bin
    return
  fi
  bin=$("$pg_config" --bindir)
  mkdir -m 755 "$copy" 2>/dev/null || true
  [ "$(LC_ALL=C stat -c %u:%F "$copy")" = "$UID:directory" ] || die "$copy belongs to another user: remove it"
  (umask 022 && cd / && "$pg_config" --bindir --pkglibdir --sharedir --includedir-server | cut -c2- |
    xargs cp --archive --update --remove-destination --parents -t "$copy")
  # The builds of conda-forge use only their compiled-in directories, which are followed by room for longer ones.
  if [[ $("$copy$bin/pg_config" --sharedir) != "$copy"/* ]]; then
    for dir in $("$pg_config" --pkglibdir --sharedir); do
      COPY=$copy DIR=$dir perl -0777 -pi -e '$room = "\0" x length $ENV{COPY};
        s/\Q$ENV{DIR}\E$room\0/$ENV{COPY}$ENV{DIR}\0/g' "$copy$bin"/{postgres,pg_config}
    done
  fi
  [[ $("$copy$bin/pg_config" --sharedir) = "$copy"/* ]] || die "a copy of $PG_BIN does not work: install Citus there"
  output=$(umask 022 && make -s -C test/citus-standin CC=gcc PG_CONFIG="$pg_config" DESTDIR="$copy" install 2>&1) ||
    die "could not build the Citus stand-in:"$'\n'"$output"
  echo "$copy$bin" >.cache/pg-bin
  say "Citus is not installed: using a stand-in, in a copy of PostgreSQL in $copy that 'make clean' removes"
}

# unpack DIRECTORY PACKAGE... extracts Debian packages without installing them, so that no service is started.
unpack() {
  local package
  is_debian_or_ubuntu || { echo "this system is not Debian or Ubuntu"; return 1; }
  chmod 755 "$1"
  if ! (cd "$1" && apt-get download -qq "${@:2}"); then
    can_be_root && as_root apt-get update -qq && (cd "$1" && apt-get download -qq "${@:2}") || return 1
  fi
  for package in "$1"/*.deb; do
    dpkg -x "$package" "$1" || return 1
  done
}

first_error() { sed '/^W:/d' <<<"$1" | head -n 1; }

fetch_promtool() {
  local dir output package=prometheus
  if has promtool || [ -x .cache/promtool ]; then
    return
  fi
  say "downloading promtool into .cache, to check the alert rules"
  if apt-cache show promtool >/dev/null 2>&1; then # It has a package of its own since Debian 13.
    package=promtool
  fi
  dir=$(mktemp -d)
  if output=$({ unpack "$dir" $package && "$dir/usr/bin/promtool" --version; } 2>&1); then
    mv "$dir/usr/bin/promtool" .cache
  else
    say "could not get promtool ($(first_error "$output")); only Go tests will check the alert rules"
  fi
  rm -rf "$dir"
}

fetch_pgbouncer() {
  local dir=$PWD/.cache/pgbouncer output libraries
  if has pgbouncer || [ -x "$dir/pgbouncer" ]; then
    return
  fi
  say "downloading PgBouncer into .cache, for the tests of connection pools"
  rm -rf "$dir" && mkdir "$dir"
  mapfile -t libraries < <(apt-cache depends pgbouncer 2>/dev/null | grep -oP 'Depends: \K(libevent-\d|libc-ares)\S*$')
  if ! output=$(unpack "$dir" pgbouncer "${libraries[@]}" 2>&1); then
    say "could not get PgBouncer ($(first_error "$output")); its tests will be skipped"
    return
  fi
  cat >"$dir/pgbouncer" <<'END'
#!/bin/sh
root=$(dirname "$0")
LD_LIBRARY_PATH="$root/usr/lib/$(uname -m)-linux-gnu" exec "$root/usr/sbin/pgbouncer" "$@"
END
  chmod 755 "$dir/pgbouncer"
}

# These drivers come from npm, because Debian's packages cannot be installed beside other builds of Node.js.
fetch_node_drivers() {
  local packages=(pg@8.23.1 postgres@4.4.0 drizzle-orm@0.45.4) dir=.cache/node-postgres
  [ ! -d "$dir/node_modules/drizzle-orm" ] || return 0
  say "downloading ${packages[*]} into .cache, for the driver tests"
  timeout 120 npm install --silent --ignore-scripts --prefix "$dir" "${packages[@]}" ||
    say "could not get the drivers for Node.js; the test of pools through the gateway will be skipped"
}

# The test that builds these clients has no network.
fetch_go_drivers() {
  go mod download -C test/e2e/testdata/pools ||
    say "could not get pgxpool and lib/pq; the test of pools through the gateway will be skipped"
}

# fetch_mkdocs unpacks MkDocs with a Python and libraries of its own, so that it does not depend on what is installed.
# The release of the distribution fixes the versions. Only the C library must be that of the system.
fetch_mkdocs() {
  local dir=$PWD/.cache/mkdocs output packages
  ! grep -qs mkdocs/themes "$dir/mkdocs" || return 0 # An older download has no theme.
  is_debian_or_ubuntu || die "MkDocs comes from the packages of Debian or Ubuntu, and this system is neither"
  say "downloading MkDocs into .cache, to build the manual"
  if can_be_root; then
    as_root apt-get update -qq || die "apt-get update failed: check the network and /etc/apt/sources.list.d"
  fi
  mapfile -t packages < <(apt-get install --simulate --no-install-recommends -o Dir::State::status=/dev/null \
    mkdocs mkdocs-material python3-pymdownx | awk '$1 == "Inst" && $2 != "libc6" && $2 !~ /perl/ {print $2}')
  ((${#packages[@]} > 0)) || die "apt offers no MkDocs: run 'sudo apt-get update'"
  rm -rf "$dir" && mkdir -p "$dir"
  output=$(unpack "$dir" "${packages[@]}" 2>&1) || die "could not get MkDocs: $(first_error "$output")"
  rm "$dir"/*.deb
  cat >"$dir/mkdocs" <<'END'
#!/bin/sh
root=$(cd "$(dirname "$0")" && pwd) arch=$(uname -m)-linux-gnu
export LD_LIBRARY_PATH="$root/usr/lib/$arch:$root/lib/$arch"
export PYTHONHOME="$root/usr" PYTHONPATH="$root/usr/lib/python3/dist-packages:$root/usr/share/mkdocs/themes"
exec "$root/usr/bin/python3" -s -m mkdocs "$@"
END
  chmod 755 "$dir/mkdocs"
}

# Chromium is optional, because Ubuntu offers it only as a snap.
install_chromium() {
  if ! has chromium && grep -qsx ID=debian /etc/os-release; then
    say "Chromium is missing; the tests of the web page need it"
    { can_be_root && as_root apt-get update -qq && apt_install chromium fonts-dejavu-core; } || true
  fi
  has chromium || say "Chromium is not installed; the tests that need a browser will be skipped"
}

# Debian has no package of the accessibility checker axe-core. npm only downloads the archive, and runs no script.
fetch_axe() {
  local version=4.14.2 checksum=4f9b0b180ddb9182920e95d5ae9cf1c4d55b71b9ceacf1d1cf42b06b13de7e34 dir
  if sha256sum --status -c <<<"$checksum  .cache/axe.min.js" 2>/dev/null; then
    return
  fi
  say "downloading axe-core $version into .cache, to check the accessibility of the web page"
  dir=$(mktemp -d)
  if (cd "$dir" && timeout 60 npm pack --ignore-scripts "axe-core@$version" && tar xzf ./*.tgz &&
    sha256sum -c <<<"$checksum  package/axe.min.js") >/dev/null 2>&1; then
    mv "$dir/package/axe.min.js" .cache
  else
    say "could not get axe-core, which requires npm; only Chromium's accessibility tree will be checked"
  fi
  rm -rf "$dir"
}

# A distribution has only one version of PostgreSQL, so the tests of major upgrades get the older one from conda-forge.
fetch_old_postgres() {
  local dir=/opt/matriarch-test/old-postgresql
  if [ -n "${MATRIARCH_PG_BIN_OLD:-}" ] || [ -x "$dir/bin/postgres" ]; then
    return
  fi
  if has micromamba && can_be_root; then
    say "installing PostgreSQL $PG_MIN from conda-forge into $dir, for the tests of major upgrades"
    as_root "$(command -v micromamba)" create -qy -p "$dir" -c conda-forge "postgresql=$PG_MIN" >/dev/null && return
  fi
  say "the tests of major upgrades will be skipped: set MATRIARCH_PG_BIN_OLD, or install micromamba"
}

[[ $PURPOSE =~ ^(demo|test|full|docs|model)$ ]] || die "invalid argument '$PURPOSE': use demo, test, full, docs or model"
if [ "$PURPOSE" = docs ]; then
  fetch_mkdocs
  exit
fi
if [ "$PURPOSE" = model ]; then
  MISSING=() PACKAGES=()
  has spin || need "the model checker Spin" spin
  has gcc && [ -f /usr/include/stdio.h ] || need "a C compiler" gcc libc6-dev
  ((${#MISSING[@]} == 0)) || install_missing
  exit
fi
check_go
find_missing
if ((${#MISSING[@]} > 0)); then
  install_missing
  find_missing
  ((${#MISSING[@]} == 0)) || die "still missing after the installation: ${MISSING[*]}"
fi
say "PostgreSQL $("$PG_BIN/postgres" --version | awk '{print $3}') in $PG_BIN"
select_installation
if [ "$PURPOSE" != demo ]; then
  fetch_promtool
  install_chromium
  fetch_axe
  fetch_old_postgres
fi
if [ "$PURPOSE" = full ]; then
  fetch_pgbouncer
  fetch_node_drivers
  fetch_go_drivers
fi
