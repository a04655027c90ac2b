#!/bin/bash
# Builds a signed APT repository with two packages of the test machine's Citus 13.2, which may be the stand-in. The
# second package imitates Citus 14.0 by changing the version in the files. Like Citus' own packages, the two conflict.
#
#   citus-repository.sh DIR CITUS_ROOT
set -euo pipefail
umask 022

mkdir -p "$1"
cd "$1"
lib=usr/lib/postgresql/15/lib extension=usr/share/postgresql/15/extension
arch=$(dpkg --print-architecture)
index=main/binary-$arch/Packages
mkdir -p "dists/bookworm/${index%/*}"

for version in 13.2 14.0; do
  mkdir -p $version/{DEBIAN,$lib,$extension}
  cp -r "$2$lib"/*citus* $version/$lib
  cp -r "$2$extension"/*citus* $version/$extension
  if [ $version = 14.0 ]; then
    for control in "$version/$extension"/citus*.control; do
      name=$(basename "$control" .control)
      perl -0777 -pi -e 's/13\.2((?:[.-]\d+)?[\x00\x27])/14.0$1/g' "$control" "$version/$lib/$name.so"
      : >"$version/$extension/$name--13.2-1--14.0-1.sql"
    done
  fi
  cat >$version/DEBIAN/control <<END
Package: postgresql-15-citus-$version
Version: $version.0
Architecture: $arch
Maintainer: test <test@example.com>
Provides: postgresql-15-citus
Conflicts: postgresql-15-citus
Description: Citus for a test
END
  deb=citus-$version.deb
  dpkg-deb --build -Zgzip $version $deb >/dev/null
  printf '%s\nFilename: %s\nSize: %s\nSHA256: %s\n\n' "$(<$version/DEBIAN/control)" $deb "$(stat -c %s $deb)" \
    "$(sha256sum <$deb | cut -c1-64)" >>"dists/bookworm/$index"
done

export GNUPGHOME=$PWD/gnupg
mkdir -m 700 "$GNUPGHOME"
trap 'gpgconf --kill gpg-agent' EXIT
gpg --quiet --batch --passphrase '' --quick-generate-key test@example.com ed25519 sign
gpg --armor --export >key.asc
cd dists/bookworm
gpg --quiet --batch --clearsign --output InRelease <<END
Codename: bookworm
Components: main
Architectures: $arch
Date: $(date -Ru)
SHA256:
 $(sha256sum <"$index" | cut -c1-64) $(stat -c %s "$index") $index
END
