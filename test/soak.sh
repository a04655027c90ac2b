#!/bin/bash
# Repeats the randomized tests of `make soak` for the given number of minutes: soak.sh MINUTES
#
# Set SEED to repeat the random choices of an earlier run.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

minutes=${1:-60}
[[ $minutes =~ ^[1-9][0-9]*$ ]] || { echo "soak: MINUTES=$minutes is not a positive number" >&2; exit 2; }
out=soak-out
seed=${SEED:-$((RANDOM * 32768 + RANDOM))}
failed=()
rm -rf $out && mkdir -p $out

# run_part NAME COMMAND... runs the command with its output in a log file, and records whether it failed.
run_part() {
  local name=$1 start=$SECONDS
  if "${@:2}" >"$out/$name.log" 2>&1; then
    echo "  $name: passed in $((SECONDS - start)) s"
  else
    echo "  $name: FAILED after $((SECONDS - start)) s, see $out/$name.log"
    failed+=("$name")
  fi
}

echo "Running chaos, the simulation, random backups and fuzzing for $minutes minutes. SEED=$seed repeats this run."
end=$((SECONDS + minutes * 60))
minutes_left() { echo $(((end - SECONDS + 30) / 60)); }
for ((round = 1; $(minutes_left) >= 1; round++)); do
  size=$(($(minutes_left) < 15 ? 1 : 5))
  run_part "chaos-$round" make chaos MINUTES="$size" SEED=$((seed + round))
  (($(minutes_left) >= 1)) &&
    run_part "simulation-$round" env MATRIARCH_SIM_FROM=$((seed + round * 100000)) make sim SEEDS=$((size * 200))
  (($(minutes_left) >= 3)) &&
    run_part "backups-$round" env MATRIARCH_FULL=1 MATRIARCH_SEED=$((seed + round)) \
      MATRIARCH_BACKUP_STEPS=$((size < 5 ? 13 : 39)) go test -count=1 -timeout 1h -v -run TestRandomBackups ./test/e2e
  (($(minutes_left) >= 1)) && run_part "fuzz-$round" make fuzz FUZZTIME="$((size * 3))s"
done

if ((${#failed[@]})); then
  echo "Failed: ${failed[*]}. Each log has a trace, or the command that repeats its test."
  exit 1
fi
echo "All passed."
