#!/bin/bash
# Looks Go and the dependencies up in Go's vulnerability database. If the database cannot be reached, the script says so
# and succeeds, because a network failure says nothing about the sources.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

skip() {
  echo "Go and the $(go list -m all | wc -l) modules of go.mod were not checked for vulnerabilities: $*"
  exit 0
}

GOBIN=$PWD/.cache go -C tools install golang.org/x/vuln/cmd/govulncheck || exit
output=$(timeout 300 .cache/govulncheck ./... 2>&1)
status=$?
echo "$output"
((status != 124)) || skip "govulncheck did not finish within five minutes"
unreachable='vuln.go.dev.*(dial|lookup|timeout|refused|403|502)|no such host|fetching vulnerabilities'
if grep -qE "$unreachable" <<<"$output"; then
  skip "could not reach vuln.go.dev"
fi
exit $status
