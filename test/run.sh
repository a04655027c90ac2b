#!/bin/bash
# Runs the tests of `make test` in three stages, and lists the ten slowest tests. The stages run one after another,
# because whole clusters are slow when they compete with other servers for two cores.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

# These packages run without the race detector, which would make them several times slower. The first group has
# little concurrency. The second runs real PostgreSQL, a browser or the simulation. Package account fails with cgo.
plain=(./deploy/... ./docs/... ./fsm/... ./test/{bench,containers,field,rollout,scale})
plain+=(./internal/{authz,bundle,config,doctor,identity,redact,serverconfig,view}/...)
plain+=(./cmd/... ./internal/cli/...)
plain+=(./citus/... ./internal/backup ./pgmanager/... ./test/citus-standin ./test/page ./test/sim)
plain+=(./internal/account)
mapfile -t race < <(go list ./... | grep -vxF "$(go list "${plain[@]}" ./test/e2e ./test/takeover)")

status=0

# run_stage NAME ARGUMENT... passes the arguments to `go test`. It omits go vet, which `make check` runs.
run_stage() {
  .cache/gotestsum --format pkgname-and-test-fails --hide-summary skipped --jsonfile ".cache/test-$1.json" -- \
    -vet=off -ldflags='-s -w' -count=1 -timeout 60m "${@:2}" || status=1
}

rm -f .cache/test-*.json
CGO_ENABLED=1 run_stage race -race "${race[@]}"
# These tests spend much of their time waiting for servers, so one more of them runs at once than there are cores.
jobs=$(($(nproc) + 1))
run_stage plain -p $jobs "${plain[@]}"
run_stage clusters -parallel $jobs -p 1 ./test/e2e ./test/takeover
echo "The tests took $SECONDS s. The ten slowest:"
cat .cache/test-*.json | .cache/gotestsum tool slowest --num 10
exit $status
