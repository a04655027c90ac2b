#!/bin/bash
# Usage: binaries.sh VERSION DIRECTORY
# Builds the binaries for amd64 and arm64. The same sources and Go version produce identical files on any machine.
set -euo pipefail
version=$1 out=$(realpath -m "$2")
cd "$(dirname "$0")/../.."
mkdir -p "$out"
for arch in amd64 arm64; do
  GOOS=linux GOARCH=$arch CGO_ENABLED=0 GOFLAGS= go build -buildvcs=false -trimpath \
    -ldflags "-s -w -buildid= -X matriarch/internal/util/version.Number=$version" \
    -o "$out/matriarch_linux_$arch" ./cmd/matriarch
done
