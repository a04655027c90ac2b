#!/bin/bash
# Checks failover.pml with Spin; see docs/internals/testing.md. ELECTIONS and COMMITS set the bounds of the model.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly MODEL=test/model/failover.pml OUT=.cache/model
readonly ELECTIONS=${ELECTIONS:-3} COMMITS=${COMMITS:-1}

die() { echo "model: $*" >&2; exit 1; }

# search NAME OPTIMIZATION DEFINITION... writes the verifier's output to $OUT/NAME/result. If the verifier finds a
# counterexample, its steps are written to $OUT/NAME/trace.
search() (
  mkdir -p "$OUT/$1"
  cp "$MODEL" "$OUT/$1"
  cd "$OUT/$1"
  spin "${@:3}" -a failover.pml
  gcc -w "$2" -DSAFETY -DNOREDUCE -DPRINTF -DMEMLIM=4096 -o pan pan.c
  # -E permits a run to end at the bounds, and -b makes it an error to exceed the search depth.
  ./pan -E -b -n >result
  [ ! -f failover.pml.trail ] || spin "${@:3}" -t -p -g failover.pml >trace || true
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

[[ $ELECTIONS == [2-4] ]] || die "invalid value '$ELECTIONS' for ELECTIONS: use 2, 3 or 4"
rm -rf "$OUT"
check_protocol
for mutation in NO_PROMISE NO_BARRIER NO_OLDER_SETS NO_HOLDER_PROMISE NO_REVOKED_CHECK; do
  check_mutation "$mutation"
done
