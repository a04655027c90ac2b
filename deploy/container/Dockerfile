# Build from the repository's root:  docker build -f deploy/container/Dockerfile -t matriarch .
# The base image needs APT, PostgreSQL 14 to 18, and a user postgres with the user and group ID 999.
# See docs/guide/containers.md.
ARG BASE_IMAGE=docker.io/citusdata/citus:14.0.0-pg17
ARG GO_IMAGE=docker.io/library/golang:1.27

FROM ${GO_IMAGE} AS build
ARG MATRIARCH_VERSION=0.4.0
WORKDIR /src
COPY . .
RUN CGO_ENABLED=0 /usr/local/go/bin/go build -buildvcs=false \
    -ldflags "-s -w -X matriarch/internal/util/version.Number=${MATRIARCH_VERSION}" -o /matriarch ./cmd/matriarch

FROM ${BASE_IMAGE} AS base
USER 0
# These packages can add extensions, or a second version of PostgreSQL for a major upgrade.
ARG EXTRA_PACKAGES=
RUN [ -z "$EXTRA_PACKAGES" ] || { export DEBIAN_FRONTEND=noninteractive && apt-get update && \
    apt-get install -y --no-install-recommends $EXTRA_PACKAGES; }
# Citus' images are not rebuilt for PostgreSQL's minor releases, so the build installs all updates. Without its package
# source, Citus keeps its version.
RUN rm -f /etc/apt/sources.list.d/citusdata* && export DEBIAN_FRONTEND=noninteractive && apt-get update && \
    apt-get upgrade -y --with-new-pkgs --no-install-recommends -o Dpkg::Options::=--force-confold && \
    apt-get install -y --no-install-recommends ca-certificates pgbackrest && rm -rf /var/lib/apt/lists/*
# Matriarch preloads Citus itself if the cluster uses it.
RUN find /usr/share/postgresql -type f -name postgresql.conf.sample -exec sed -i /^shared_preload_libraries/d {} +
# A new named volume inherits the owner of its mount point.
RUN install -d -o 999 -g 999 -m 700 /var/lib/matriarch /var/lib/matriarch-wal /etc/matriarch/secrets /backup

# Only a copy drops the base's VOLUME instruction. An anonymous volume outlives its container, and would hide that the
# real volume was forgotten.
FROM scratch
COPY --from=base / /
COPY --from=build /matriarch /usr/bin/matriarch

ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin \
    LANG=C.UTF-8 \
    MATRIARCH_CONFIG=/var/lib/matriarch/node/matriarch.yml \
    PGBACKREST_LOG_PATH=/tmp \
    PGBACKREST_LOG_LEVEL_FILE=off \
    PGBACKREST_SPOOL_PATH=/tmp/pgbackrest-spool \
    PSQL_HISTORY=/tmp/psql_history
USER 999:999
EXPOSE 5432 6432 6433 6434 7400 7401 8008 8009
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=10s --start-period=5m CMD ["matriarch", "container", "check-ready"]
ENTRYPOINT ["matriarch"]
CMD ["container", "run"]
