#!/bin/bash
# Installs what the container tests need: deps-containers.sh compose|kubernetes. Requires Debian or Ubuntu, and root.
# Podman comes from conda-forge into .cache/conda. So do the programs that neither the distribution nor the PATH has.
set -euo pipefail
cd "$(dirname "$0")/.."
prefix=$PWD/.cache/conda
PATH=$prefix/bin:$PATH

apt=() conda=()
need_apt() { command -v "$1" >/dev/null || apt+=("${2:-$1}"); }
need_conda() { command -v "$1" >/dev/null || conda+=("${2:-$1}"); }
need_apt mmdebstrap
[ -f /usr/share/keyrings/debian-archive-keyring.gpg ] || apt+=(debian-archive-keyring)
# Podman before 4.8 can deadlock when it creates several containers that share two volumes, and Debian 12 has 4.3.
# Podman and its helpers therefore always come from conda-forge. The package podman brings runc and conmon with it.
need_conda "$prefix/bin/podman" podman=5
need_conda "$prefix/lib/podman/netavark" 'netavark>=1.9,<2' # Older ones change a bridge's MAC address.
need_conda "$prefix/bin/aardvark-dns" aardvark-dns=1
need_conda docker-compose docker-compose=5
need_conda coredns
need_conda helm kubernetes-helm=4
if [ "$1" = kubernetes ]; then
  need_apt containerd
  need_apt openssl
  need_apt /usr/lib/cni/bridge containernetworking-plugins
  need_conda kube-apiserver kubernetes-server=1.34
  need_conda kubelet kubernetes-node=1.34
  need_conda kubectl kubernetes-client=1.34
  need_conda etcd
fi

if ((${#apt[@]} > 0)); then
  echo "deps-containers: installing with apt-get: ${apt[*]}"
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${apt[@]}" >/dev/null
fi
if ((${#conda[@]} > 0)); then
  if ! command -v micromamba >/dev/null; then
    echo "deps-containers: install micromamba, which is needed to get these from conda-forge: ${conda[*]}" >&2
    exit 1
  fi
  echo "deps-containers: installing from conda-forge: ${conda[*]}"
  [ -d "$prefix/conda-meta" ] && action=install || action=create
  micromamba "$action" -q -y -p "$prefix" -c conda-forge "${conda[@]}"
fi
