# Build from the repository's root:  docker build -f deploy/container/Dockerfile -t matriarch .
# The base image needs PostgreSQL 14 to 18, and a user postgres with the user and group ID 999.
# See docs/guide/containers.md.
ARG BASE_IMAGE=docker.io/citusdata/citus:13.2.0
ARG GO_IMAGE=docker.io/library/golang:1.26

FROM ${GO_IMAGE} AS build
ARG MATRIARCH_VERSION=dev
WORKDIR /src
COPY . .
RUN CGO_ENABLED=0 /usr/local/go/bin/go build -buildvcs=false \
    -ldflags "-s -w -X matriarch/internal/util/version.Number=${MATRIARCH_VERSION}" -o /matriarch ./cmd/matriarch

FROM ${BASE_IMAGE}
USER 0
RUN command -v pgbackrest || \
    { apt-get update && apt-get install -y --no-install-recommends pgbackrest && rm -rf /var/lib/apt/lists/*; }
# A new named volume inherits the owner of its mount point. There is no VOLUME instruction, because an anonymous volume
# would hide that the real one was forgotten.
RUN install -d -o 999 -g 999 -m 700 /var/lib/matriarch /etc/matriarch/secrets
COPY --from=build /matriarch /usr/bin/matriarch

ENV MATRIARCH_CONFIG=/var/lib/matriarch/node/matriarch.yml \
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
