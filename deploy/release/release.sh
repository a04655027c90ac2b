#!/bin/bash
# Usage: release.sh VERSION DIRECTORY
# Builds the release files: binaries, packages, bills of materials, the Helm chart, the manual's site, and checksums.
# IMAGE names the image repository that the chart uses by default. To verify that the files are reproducible, the script
# builds them again from a copy of the sources with an empty build cache. VERIFY=0 skips that build.
set -euo pipefail
version=${1#v} out=$(realpath -m "$2")
cd "$(dirname "$0")/../.."
export LC_ALL=C.UTF-8 SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

die() { echo "release: $*" >&2; exit 1; }

chart_version=$(sed -n 's/^version: //p' deploy/helm/matriarch/Chart.yaml)
if [[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]]; then
  [ "$(grep -cxF -e "version: $version" -e "appVersion: $version" deploy/helm/matriarch/Chart.yaml)" = 2 ] ||
    die "version or appVersion in Chart.yaml is not $version"
  grep -qwF "## $version" CHANGELOG.md || die "CHANGELOG.md has no section for $version"
fi

stage=$(mktemp -d /tmp/matriarch-release-XXXXXX)
trap 'rm -rf "$stage"' EXIT

# write_archive NAME FILE packs the directory $stage/NAME, without anything that depends on the machine or the time.
write_archive() {
  tar -C "$stage" --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
    --mode=u=rwX,go=rX -cf - "$1" | gzip -9n >"$out/$2"
}

rm -rf "$out"
deploy/release/binaries.sh "$version" "$out"
for binary in "$out"/matriarch_linux_{amd64,arm64}; do
  .cache/cyclonedx-gomod bin -json -noserial -notimestamp -std -version "v$version" -output "$binary.cdx.json" "$binary"
done
deploy/packages/build.sh "$version" "$out" >/dev/null

cp -r deploy/helm/matriarch "$stage"
[ -z "${IMAGE:-}" ] ||
  sed -i "s|^  repository: localhost/matriarch.*|  repository: $IMAGE|" "$stage/matriarch/values.yaml"
write_archive matriarch "matriarch-$chart_version.tgz"

tools/docs/build.sh >/dev/null
cp -r site "$stage/matriarch-manual"
write_archive matriarch-manual "matriarch-manual-$version.tar.gz"

(cd "$out" && sha256sum matriarch* >SHA256SUMS)

if [ "${VERIFY:-1}" = 1 ]; then
  mkdir -p "$stage/source/.cache"
  git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -T - -cf - |
    tar -xmf - -C "$stage/source"
  ln -s "$PWD"/.cache/{nfpm,cyclonedx-gomod,mkdocs} "$stage/source/.cache"
  VERIFY=0 GOCACHE=$stage/cache "$stage/source/deploy/release/release.sh" "$version" "$stage/again" >/dev/null
  diff "$out/SHA256SUMS" "$stage/again/SHA256SUMS" || die "the build is not reproducible: do not publish $out"
  echo "release: two builds in different directories produced identical files"
fi
cat "$out/SHA256SUMS"
