#!/bin/bash
# Runs the tests of `make test`, or with MATRIARCH_FULL=1 those of `make test-full`, and prints a summary. The stages
# run one after another, because whole clusters are slow when they compete with other servers for two cores. Only the
# simulation runs beside them. Each stage writes its results to .cache/test-STAGE.json as they arrive, and the logs of
# failed tests to .cache/_artifacts.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

# These packages run without the race detector, which would make them several times slower. The first group runs real
# PostgreSQL or a browser, and starts first because it takes longest. The second has little concurrency.
# Package osuser fails with cgo.
plain=(./test/{page,citus-standin} ./citus/... ./internal/backup ./pgmanager/...)
plain+=(./deploy/... ./docs/... ./fsm/... ./test/{bench,field,formats,rollout,scale,summary})
plain+=(./internal/{config,local/serverconfig,diagnose/bundle,diagnose/doctor,local/statedir,util/redact,view})
plain+=(./cmd/... ./internal/cli/...)
plain+=(./internal/util/osuser)
# `make test-deploy` runs these tests, and those of test/containers.
package_tests='^Test(DebInstalledAndRemoved|RPMMatchesDeb|NoSecretIsShipped)$'
mapfile -t race < <(go list ./... | grep -vxF "$(go list "${plain[@]}" ./test/{chaos,containers,e2e,sim,takeover})")

status=0

# run_stage NAME ARGUMENT... passes the arguments to `go test`. It omits go vet, which `make check` runs.
run_stage() {
  .cache/gotestsum --format pkgname-and-test-fails --hide-summary skipped --jsonfile ".cache/test-$1.json" -- \
    -vet=off -ldflags='-s -w' -count=1 -timeout 3h -artifacts -outputdir "$PWD/.cache" "${@:2}" || status=1
  return $status
}

rm -rf .cache/test-*.json .cache/_artifacts
# The simulation's clocks are virtual, so it can run on the CPU time that the other stages leave unused.
run_stage sim -timeout 6h -exec "$PWD/test/idle.sh" ./test/sim &
simulation=$!
CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 run_stage race -race "${race[@]}"
# These tests spend much of their time waiting for servers, so one more of them runs at once than there are cores.
jobs=$(($(nproc) + 1))
run_stage plain -p $jobs -skip "$package_tests" "${plain[@]}"
# A cluster uses about 0.4 cores on average. The rest is a reserve, because starved nodes miss their timeouts.
clusters=$((2 * $(nproc)))
[ -n "${MATRIARCH_FULL:-}" ] || clusters=$jobs # `make test` often runs on shared machines.
run_stage e2e -parallel "$clusters" ./test/e2e
run_stage takeover -parallel "$clusters" ./test/takeover
run_stage chaos ./test/chaos
wait $simulation || status=1

field_status=0
if [ -n "${MATRIARCH_FULL:-}" ]; then
  go run ./test/field .cache/test-*.json | grep -v ' pass$' || field_status=1
fi
echo "The tests took $SECONDS s."
cat .cache/test-*.json | go run ./test/summary || status=1
if ((field_status != 0)); then
  echo "Failed: a test in test/field/cases.tsv failed or did not run; see the table above."
  status=1
fi
((status == 0)) || echo "The tests' output is in .cache/test-*.json, and the nodes' logs are in .cache/_artifacts."
exit $status
