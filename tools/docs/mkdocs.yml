# The site that `make docs` builds. build.sh copies its pages into docs_dir, with the paths of the repository.
site_name: Matriarch
docs_dir: ../../.cache/pages
site_dir: ../../site
strict: true
use_directory_urls: false
hooks: [hooks.py]
plugins: [search]

theme:
  name: material
  font: false # The fonts would be loaded from another site.
  logo: internal/api/ui/static/icon.svg
  favicon: internal/api/ui/static/icon.svg
  palette: { primary: blue grey, accent: indigo }
  features: [navigation.top, search.highlight, search.suggest]

markdown_extensions:
  - pymdownx.superfences # It allows code blocks in lists.
  - pymdownx.highlight: { use_pygments: false }
  - pymdownx.escapeall
  - sane_lists
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # These are GitHub's anchors.

# hooks.py replaces a pattern with the pages that match it and are not listed before it.
nav:
  - Introduction: README.md
  - Contents: docs/README.md
  - Get started:
      - docs/guide/overview.md
      - docs/guide/install.md
      - docs/guide/first-day.md
      - docs/guide/production.md
  - Connect:
      - docs/guide/clients.md
      - docs/guide/logins.md
      - docs/guide/standby-reads.md
      - docs/guide/sessions.md
      - docs/guide/proxy.md
      - docs/guide/without-gateway.md
  - Operate:
      - docs/guide/monitoring.md
      - docs/guide/workload.md
      - docs/guide/switchover.md
      - docs/guide/failover.md
      - docs/guide/restart.md
      - docs/guide/maintenance.md
      - docs/guide/nodes.md
      - docs/guide/upgrades.md
      - docs/guide/major-upgrade.md
      - docs/guide/troubleshooting.md
  - Configure:
      - docs/guide/settings.md
      - docs/guide/replication.md
      - docs/guide/failover-settings.md
      - docs/guide/special-standbys.md
      - docs/guide/slots.md
      - docs/guide/access.md
      - docs/guide/certificates.md
  - Back up and restore:
      - docs/guide/backup.md
      - docs/guide/restore.md
  - Citus:
      - docs/guide/citus.md
      - docs/guide/citus-workers.md
      - docs/guide/citus-applications.md
      - docs/guide/citus-upgrade.md
      - docs/guide/citus-pools.md
  - Two sites:
      - docs/guide/second-site.md
      - docs/guide/site-failover.md
      - docs/guide/site-drill.md
  - Containers:
      - docs/guide/containers.md
      - docs/guide/kubernetes.md
      - docs/guide/kubernetes-operations.md
  - Migrate:
      - docs/guide/adopt.md
      - docs/guide/from-patroni.md
      - docs/guide/after-takeover.md
      - docs/guide/back-to-patroni.md
      - docs/guide/moving-in.md
      - docs/guide/uninstall.md
  - Runbooks: [docs/runbooks/*.md]
  - Reference: [docs/reference/*.md, CHANGELOG.md]
  - Deployment: [deploy/README.md, deploy/*/README.md]
  - Internals:
      - docs/internals/design.md
      - docs/internals/design/leases.md
      - docs/internals/design/elections.md
      - docs/internals/design/servers.md
      - docs/internals/design/clients.md
      - docs/internals/design/citus.md
      - docs/internals/design/backups.md
      - docs/internals/design/raft.md
      - docs/internals/design/interfaces.md
      - docs/internals/failover.md
      - docs/internals/switchover.md
      - docs/internals/*.md
      - CONTRIBUTING.md
