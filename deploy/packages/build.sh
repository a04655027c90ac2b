#!/bin/bash
# Usage: build.sh VERSION DIRECTORY
# Builds the .deb and .rpm packages for amd64 and arm64. The build is reproducible with the same sources and Go version.
set -euo pipefail
version=$1 out=$(realpath -m "$2")
cd "$(dirname "$0")/../.."

# A version that is not a release gets the prefix 0~DATE, so that Debian and RPM sort it by date, below all releases.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}
PACKAGE_VERSION=${version#v}
if [[ ! $PACKAGE_VERSION =~ ^[0-9]+\.[0-9]+ ]]; then
  PACKAGE_VERSION="0~$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M)+$PACKAGE_VERSION"
fi
PACKAGE_VERSION=${PACKAGE_VERSION//-/.}
MTIME=$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)
LICENSE=Apache-2.0
export PACKAGE_VERSION MTIME LICENSE

stage=$(mktemp -d /tmp/matriarch-packages-XXXXXX)
trap 'rm -rf "$stage"' EXIT
deploy/release/binaries.sh "$version" "$stage/bin"

# The binary generates the man page and the shell completions, so use the build for this machine's architecture.
case $(uname -m) in aarch64) native=arm64 ;; *) native=amd64 ;; esac
"$stage/bin/matriarch_linux_$native" manpage >"$stage/matriarch.8"
gzip -9n "$stage/matriarch.8"
for shell in bash zsh fish; do
  "$stage/bin/matriarch_linux_$native" completion "$shell" >"$stage/$shell"
done
# A manual installation may use /usr/local/bin. The packages install to /usr/bin.
sed 's|/usr/local/bin/matriarch|/usr/bin/matriarch|g' deploy/systemd/matriarch.service >"$stage/matriarch.service"

rm -f "$out"/*.deb "$out"/*.rpm
mkdir -p "$out"
for ARCH in amd64 arm64; do
  cp "$stage/bin/matriarch_linux_$ARCH" "$stage/matriarch"
  export ARCH STAGE=$stage
  # nfpm expands variables only in some fields, so expand them in the whole file first.
  perl -pe 's/\$\{(\w+)\}/$ENV{$1}/g' deploy/packages/nfpm.yaml >"$stage/nfpm.yaml"
  for kind in deb rpm; do
    .cache/nfpm package --config "$stage/nfpm.yaml" --packager "$kind" --target "$out/" >/dev/null
  done
done
(cd "$out" && ls -1 ./*.deb ./*.rpm)
