name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash # This turns on pipefail.

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.x # go.mod names the oldest patch release.
          check-latest: true
          cache: false # A release uses nothing that another run has built.
      - name: Check Go and the dependencies for known vulnerabilities
        run: make vuln
      - name: Derive the version from the tag, and the image's name from the repository
        run: printf '%s\n' "VERSION=${GITHUB_REF_NAME#v}" "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
      - name: Build the image
        run: |
          docker build -f deploy/container/Dockerfile --build-arg "MATRIARCH_VERSION=$VERSION" \
            --build-arg "GO_IMAGE=docker.io/library/golang:$(go env GOVERSION | cut -c3-)" -t "$IMAGE:$VERSION" .
          docker run --rm "$IMAGE:$VERSION" version
      - name: Build the release files twice, and compare them
        run: make release
      - uses: actions/attest-build-provenance@v2
        with:
          subject-path: dist/release/*
      - name: Publish the image
        id: image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE:$VERSION"
          reference=$(docker image inspect --format '{{index .RepoDigests 0}}' "$IMAGE:$VERSION")
          printf '%s\n' "name=$IMAGE" "digest=${reference#*@}" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v2
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/release/* --verify-tag --title "Matriarch $VERSION" \
            --notes "See [the changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
