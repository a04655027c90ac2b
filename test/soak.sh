#!/bin/bash
# Plays what takes too long for every change, for as many minutes as it is given, and says what was found. `make soak` calls it.
set -uo pipefail
cd "$(dirname "$0")/.."

minutes=${1:-60}
[[ $minutes =~ ^[0-9]+$ ]] && ((minutes >= 1)) || { echo "soak: MINUTES=$minutes is no number of minutes" >&2; exit 2; }
out=soak-out
seed=${SEED:-$((RANDOM * 32768 + RANDOM))}
rm -rf $out && mkdir -p $out
end=$((SECONDS + minutes * 60))
failed=()

# part NAME COMMAND...: runs one, with its output in a file, and notes how it ended.
part() {
  local name=$1 begin=$SECONDS
  shift
  if "$@" >"$out/$name.log" 2>&1; then
    echo "  $name: nothing found in $((SECONDS - begin)) s"
  else
    echo "  $name: FAILED after $((SECONDS - begin)) s, see $out/$name.log"
    failed+=("$name")
  fi
}

left() { echo $(((end - SECONDS) / 60)); }

echo "soak for $minutes minutes, SEED=$seed repeats it: in turn, until the time is over,"
echo "  chaos        five nodes in network namespaces, with faults at random"
echo "  simulation   whole clusters with seeded faults"
echo "  backups      writes, failovers, backups, expiry and restores in random order"
echo "  fuzz         every parser of what others write"
echo "and once, as the time allows: every case of every test with real servers, with a table of what has broken other clusters, incidents, packages, rollout in full and with an arbiter"

export GOFLAGS='-buildvcs=false'
if ((minutes >= 40)); then
  part tests env MATRIARCH_SOAK=1 .cache/gotestsum --format pkgname-and-test-fails --hide-summary skipped --jsonfile $out/tests.json -- \
    -count=1 -timeout 2h -p 1 $(go run ./test/field -packages) ./citus/... ./pgmanager/... ./test/citus-standin ./test/page
  go run ./test/field $out/tests.json || failed+=(field)
fi
((minutes >= 20)) && part incidents env MATRIARCH_SOAK=1 go test -buildvcs=false -count=1 -timeout 1h -run TestIncidents ./test/chaos
((minutes >= 20)) && part packages make packages-test
((minutes >= 40)) && part rollout make rollout FORM=full
((minutes >= 40)) && part arbiter make rollout FORM=arbiter
for ((round = 1; $(left) >= 1; round++)); do
  each=$(($(left) < 15 ? 1 : 5))
  part "chaos-$round" make chaos MINUTES="$each" SEED=$((seed + round))
  (($(left) >= 1)) && part "simulation-$round" env MATRIARCH_SIM_FROM=$((seed + round * 100000)) make sim SEEDS=$((each * 200))
  (($(left) >= 3)) && part "backups-$round" env MATRIARCH_SOAK=1 MATRIARCH_SEED=$((seed + round)) \
    MATRIARCH_BACKUP_STEPS=$((each < 5 ? 13 : 39)) go test -count=1 -timeout 1h -v -run TestRandomBackups ./test/e2e
  (($(left) >= 1)) && part "fuzz-$round" make fuzz FUZZTIME="$((each * 3))s"
done

if ((${#failed[@]})); then
  echo "found by ${failed[*]}: each log ends with what repeats it"
  exit 1
fi
echo "nothing was found"
