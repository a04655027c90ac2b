#!/bin/bash
# Runs every fuzz target of the repository for the given duration, for example: fuzz.sh 20s
set -euo pipefail
cd "$(dirname "$0")/.."

grep -rHoP --include='*_test.go' --exclude-dir=.cache '^func \KFuzz\w+' . | sort | while IFS=: read -r file target; do
  echo "$(dirname "$file") $target for $1"
  if output=$(go test -run '^$' -fuzz "^$target\$" -fuzztime "$1" -parallel 2 "$(dirname "$file")" 2>&1); then
    tail -1 <<<"$output"
  elif grep -q '^ *context deadline exceeded$' <<<"$output" && ! grep -q 'Failing input\|panic:' <<<"$output"; then
    # Go reports this error if the time ends while it minimizes an input that has not failed.
    echo "ok"
  else
    echo "$output"
    exit 1
  fi
done
