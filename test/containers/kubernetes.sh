# shellcheck shell=bash
# Starts a Kubernetes cluster of one node, with Services, DNS and local volumes. run.sh sources this file inside its
# namespaces, after it has built the images.

dir=$SANDBOX_DIR/kubernetes
node_ip=10.200.0.1
mkdir -p "$dir/cni"
export KUBECONFIG=$dir/kubeconfig CONTAINERD_ADDRESS=/run/containerd/containerd.sock

prepare_node() {
  local setting
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add $node_ip/16 dev cni0
  ip link set cni0 up
  ip route add default dev cni0 # Connections to the addresses of Services need some route.
  # The kubelet insists on these values. Files are mounted over them, so that the host's own values do not change.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    install -D <(echo "${setting#*=}") "$dir/sysctl/${setting%=*}"
    mount --bind "$dir/sysctl/${setting%=*}" "/proc/sys/${setting%=*}"
  done
}

start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >"$dir/tokens"
  openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
  cat >"$KUBECONFIG" <<EOF
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$node_ip:6443", insecure-skip-tls-verify: true}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
current-context: test
EOF
  start_daemon etcd --data-dir /run/etcd
  start_daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $node_ip \
    --cert-dir "$dir/certificates" --token-auth-file "$dir/tokens" --authorization-mode RBAC \
    --service-account-key-file "$dir/accounts.key" --service-account-signing-key-file "$dir/accounts.key" \
    --service-account-issuer https://kubernetes.default --service-cluster-ip-range 10.201.0.0/24 \
    --kubelet-preferred-address-types InternalIP
  wait_for kubectl get --raw /readyz
  start_daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
    --flex-volume-plugin-dir "$dir/plugins"
  start_daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
}

start_containerd() {
  cat >"$dir/containerd.toml" <<EOF
version = 2
root = "$dir/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/base:latest"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$dir/cni"}
EOF
  cat >"$dir/cni/bridge.conf" <<EOF
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.200.0.0/16"}}
EOF
  start_daemon containerd --config "$dir/containerd.toml"
  wait_for ctr version
  podman tag localhost/matriarch:local localhost/matriarch:next
  podman save --quiet --multi-image-archive localhost/base localhost/matriarch:{local,next} |
    ctr -n k8s.io images import - >/dev/null
}

start_node() {
  cat >"$dir/kubelet.yaml" <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$node_ip]
clusterDomain: cluster.local
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
syncFrequency: 5s # Changed Secrets and ConfigMaps would otherwise take a minute to reach the pods.
failSwapOn: false
oomScoreAdj: 0
volumePluginDir: $dir/plugins
featureGates: {KubeletInUserNamespace: true}
EOF
  cat >"$dir/Corefile" <<EOF
. {
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $KUBECONFIG test
  }
  cache 5
}
EOF
  start_daemon kubelet --config "$dir/kubelet.yaml" --kubeconfig "$KUBECONFIG" --root-dir "$dir/kubelet" \
    --hostname-override node --node-ip $node_ip
  start_daemon kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override node --oom-score-adj 0 \
    --conntrack-max-per-core 0 --masquerade-all
  start_daemon coredns -conf "$dir/Corefile"
  wait_for kubectl wait --for condition=Ready node/node
  wait_for kubectl get serviceaccount default
}

# create_volumes creates local volumes, because Kubernetes applies fsGroup to them and not to hostPath volumes.
create_volumes() {
  local i
  kubectl create -f - >/dev/null <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
allowVolumeExpansion: true
EOF
  for i in $(seq 64); do
    mkdir -p "$dir/volumes/volume-$i"
    cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$i}
spec:
  storageClassName: local
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $dir/volumes/volume-$i}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
EOF
  done | kubectl create -f - >/dev/null
}

prepare_node
start_control_plane
start_containerd
start_node
create_volumes
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
echo "Kubernetes is ready after $SECONDS s"
