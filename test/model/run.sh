#!/bin/bash
# Checks the models with Spin; see docs/internals/testing.md. ELECTIONS and COMMITS set the bounds of failover.pml.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly OUT=.cache/model
readonly ELECTIONS=${ELECTIONS:-3} COMMITS=${COMMITS:-1}

die() { echo "model: $*" >&2; exit 1; }

# search NAME OPTIMIZATION DEFINITION... checks $MODEL, and writes the output to $OUT/NAME/result. If Spin finds a
# counterexample, its steps are written to $OUT/NAME/trace.
search() (
  mkdir -p "$OUT/$1"
  cp "$MODEL" "$OUT/$1/model.pml"
  cd "$OUT/$1"
  spin "${@:3}" -a model.pml
  gcc -w "$2" -DSAFETY -DNOREDUCE -DPRINTF -DMEMLIM=4096 -o pan pan.c
  # -E permits a run to end at the bounds, and -b makes it an error to exceed the search depth.
  ./pan -E -b -n >result
  [ ! -f model.pml.trail ] || spin "${@:3}" -t -p -g model.pml >trace || true
)

check_protocol() {
  local result=$OUT/protocol/result
  search protocol -O1 -DELECTIONS="$ELECTIONS" -DCOMMITS="$COMMITS"
  grep -q 'errors: 0$' "$result" || die "Spin found an error: see $OUT/protocol"
  ! grep -q 'Search not completed' "$result" || die "the search is incomplete: see $result"
  diff <(grep -oP '"\Kreached [^\\]+' "$MODEL" | sort) <(grep '^reached ' "$result" | sort) ||
    die "the search did not reach every goal"
  grep '^reached ' "$result"
  echo "no commit is lost in $(awk '/states, stored/ {print $1}' "$result") states" \
    "(ELECTIONS=$ELECTIONS, COMMITS=$COMMITS)"
}

check_mutation() {
  search "$1" -O0 -DELECTIONS=2 -DCOMMITS=1 "-D$1"
  grep -q 'assertion violated.*commitLost' "$OUT/$1/result" || die "$1 loses no commit: see $OUT/$1/result"
  echo "$1 loses a commit, as expected: see $OUT/$1/trace"
}

# check_lease NAME HARM MUTATION... checks that NAME.pml has no error, and that each mutation causes the HARM.
check_lease() {
  MODEL=test/model/$1.pml
  search "$1" -O1
  grep -q 'errors: 0$' "$OUT/$1/result" || die "Spin found an error: see $OUT/$1"
  ! grep -q 'Search not completed' "$OUT/$1/result" || die "the search is incomplete: see $OUT/$1/result"
  echo "nothing lets $2 in $(awk '/states, stored/ {print $1}' "$OUT/$1/result") states"
  for mutation in "${@:3}"; do
    search "$mutation" -O0 "-D$mutation"
    grep -q 'assertion violated' "$OUT/$mutation/result" || die "$mutation does no harm: see $OUT/$mutation/result"
    echo "$mutation lets $2, as expected: see $OUT/$mutation/trace"
  done
}

[[ $ELECTIONS == [2-4] ]] || die "invalid value '$ELECTIONS' for ELECTIONS: use 2, 3 or 4"
rm -rf "$OUT"
check_lease lease "a lease outlive its expiry" NO_FULL_TTL NO_EXPIRY_CHECK NO_FRESH_MESSAGE NO_TERM_CHECK
check_lease readlease "a replaced primary answer" NO_INHERITED_WAIT NO_CONFIRMATION NO_SHORT_OWN_LEASE \
  NO_STANDBY_WAIT NO_STANDBY_REFUSAL NO_RESTART_WAIT NO_FINAL_STOP
MODEL=test/model/failover.pml
check_protocol
for mutation in NO_PROMISE NO_BARRIER NO_OLDER_SETS NO_HOLDER_PROMISE NO_REVOKED_CHECK NO_COPY_CHECK \
  NO_SHUTDOWN_CHECK; do
  check_mutation "$mutation"
done
