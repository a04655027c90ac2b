#!/bin/bash
# Installs what `make rollout` needs in addition to the build dependencies: container tools, Ansible and its linters.
# Requires Debian and root.
set -euo pipefail

packages=()
need() { command -v "$1" >/dev/null || packages+=("$2"); }
need systemd-nspawn systemd-container
need mmdebstrap mmdebstrap
need ansible-playbook ansible-core
need ansible-lint ansible-lint
need yamllint yamllint
need ssh openssh-client
need ip iproute2
need gpg gpg
need gpg-agent gpg-agent
# The containers run Debian, whose archive key is not installed on Ubuntu.
[ -f /usr/share/keyrings/debian-archive-keyring.gpg ] || packages+=(debian-archive-keyring)
if ((${#packages[@]} > 0)); then
  echo "deps-rollout: installing ${packages[*]}"
  export DEBIAN_FRONTEND=noninteractive
  apt-get update -qq
  apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
fi
