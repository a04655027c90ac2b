#!/bin/bash
# Usage, as root: record.sh VERSION
# Runs a cluster of two nodes with bin/matriarch, and stores the first node's files in testdata/VERSION.
set -euo pipefail
cd "$(dirname "$0")"
out=$PWD/testdata/$1 program=$PWD/../../bin/matriarch dir=/var/tmp/matriarch-formats
[ ! -e "$out" ] || { echo "record: $out already exists" >&2; exit 1; }
mkdir -m 755 $dir
pids=()

on() { "$program" --config "$dir/db$1.yml" "${@:2}"; }

create_node() {
  local ip=127.0.78.$1
  on "$@" --name "db$1" --state-dir "$dir/db$1" --zone "zone-$1" --listen "$ip:7400" --advertise "$ip:7400" \
    --api "$ip:8008" --pg-listen "$ip:5432" --proxy-primary "$ip:6433"
}

start_node() {
  "$program" --config "$dir/db$1.yml" run >>"$dir/db$1.log" 2>&1 &
  pids=("$!" "${pids[@]}")
}

stop_nodes() {
  for pid in "${pids[@]}"; do kill -INT "$pid" && wait "$pid"; done
  pids=()
}

wait_for() {
  local deadline=$((SECONDS + 120))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || { "$@"; return; }
    sleep 1
  done
}

trap 'stop_nodes; rm -rf $dir' EXIT
create_node 1 bootstrap --no-citus
start_node 1
wait_for on 1 status --check
on 1 config set --yes -p work_mem=8MB
on 1 config set --yes name=shop
on 1 user add anna --role operator
stop_nodes
on 1 recover --confirm db1 # A recovery writes a Raft snapshot, so the later changes exist only in the Raft log.
start_node 1
wait_for on 1 status --check
MATRIARCH_TOKEN=$(on 1 token create --output json | jq -r .token) create_node 2 join 127.0.78.1:7400
start_node 2
wait_for on 1 switchover --yes
wait_for on 1 switchover --yes
on 1 config set --yes -p jit=off
on 1 config set --yes ttl=25s
on 1 slots add archiver --type physical
on 1 snapshot save $dir/cluster.snapshot
stop_nodes

mkdir -p "$out/state"
cp $dir/cluster.snapshot "$out"
cp $dir/db1.yml "$out/matriarch.yml"
cp ../../fsm/testdata/log.jsonl "$out/commands.jsonl"
cp ../../fsm/testdata/snapshot.json "$out/commands-result.json"
tar -C $dir/db1 --exclude=pgdata --exclude=run --exclude='*.log' --exclude='*.sock*' -cf - . |
  tar -C "$out/state" --no-same-owner -xf -
