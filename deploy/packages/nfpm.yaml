# Describes both the deb and the rpm package. build.sh expands the variables.
name: matriarch
arch: ${ARCH}
platform: linux
version: ${PACKAGE_VERSION}
version_schema: none
release: "1"
section: database
priority: optional
maintainer: Matriarch <matriarch@localhost>
description: |
  High availability for PostgreSQL and Citus
  Matriarch runs as one binary on every host. It elects primaries, performs
  failovers and switchovers, and keeps the Citus metadata up to date.
license: ${LICENSE}
mtime: ${MTIME}
umask: 0o022
# PostgreSQL is suggested, not recommended: its package would create and start a server on the port that Matriarch uses,
# and an application's host needs none.
suggests: [postgresql]

scripts:
  postinstall: deploy/packages/postinst.sh
  preremove: deploy/packages/prerm.sh
  postremove: deploy/packages/postrm.sh

contents:
  - { src: "${STAGE}/matriarch", dst: /usr/bin/matriarch, file_info: { mode: 0755 } }
  - { src: "${STAGE}/matriarch.service", dst: /usr/lib/systemd/system/matriarch.service, packager: rpm }
  - { src: "${STAGE}/matriarch.service", dst: /lib/systemd/system/matriarch.service, packager: deb }
  - src: deploy/systemd/matriarch-gateway.service
    dst: /usr/lib/systemd/system/matriarch-gateway.service
    packager: rpm
  - src: deploy/systemd/matriarch-gateway.service
    dst: /lib/systemd/system/matriarch-gateway.service
    packager: deb
  - { src: deploy/packages/sysusers-deb.conf, dst: /usr/lib/sysusers.d/matriarch.conf, packager: deb }
  - { src: deploy/packages/sysusers-rpm.conf, dst: /usr/lib/sysusers.d/matriarch.conf, packager: rpm }
  - src: deploy/packages/matriarch.yml
    dst: /etc/matriarch/matriarch.yml
    type: config|noreplace
    file_info: { mode: 0600 }
  - { src: internal/config/sample.yaml, dst: /usr/share/doc/matriarch/matriarch.example.yml }
  - { src: LICENSE, dst: /usr/share/doc/matriarch/copyright }
  - { src: CHANGELOG.md, dst: /usr/share/doc/matriarch/CHANGELOG.md }
  - { src: "${STAGE}/matriarch.8.gz", dst: /usr/share/man/man8/matriarch.8.gz }
  - { src: "${STAGE}/bash", dst: /usr/share/bash-completion/completions/matriarch }
  - { src: "${STAGE}/zsh", dst: /usr/share/zsh/site-functions/_matriarch, packager: rpm }
  - { src: "${STAGE}/zsh", dst: /usr/share/zsh/vendor-completions/_matriarch, packager: deb }
  - { src: "${STAGE}/fish", dst: /usr/share/fish/vendor_completions.d/matriarch.fish }
  - { src: deploy/monitoring/alerts.yml, dst: /usr/share/doc/matriarch/monitoring/alerts.yml }
  - { src: deploy/monitoring/dashboard.json, dst: /usr/share/doc/matriarch/monitoring/dashboard.json }

rpm:
  summary: High availability for PostgreSQL and Citus
  buildhost: matriarch # A fixed name keeps the build reproducible.
