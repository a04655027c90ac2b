# Matriarch's build. `make` alone lists the targets.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

# Go's usual place, and that of tools for root, for shells and CI that do not have them in PATH.
export PATH := $(PATH):/usr/local/go/bin:/usr/sbin:/sbin
# All builds but those for the race detector agree, and share what is compiled.
export CGO_ENABLED := 0

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
GOTEST  := go test -buildvcs=false
LINT    := .cache/golangci-lint
RUNNER  := .cache/gotestsum
# Packages whose tests run real PostgreSQL or a browser, those that load the machine by themselves, and the one that cannot do its work in a program with cgo.
# All others run under the race detector, which needs cgo.
SERVERS := ./internal/account ./internal/backup ./citus ./citus/pause ./pgmanager/... ./test/citus-standin ./test/sim ./test/page
CLUSTERS := ./test/e2e
# Seeds of the simulation in `make test` and `make sim`.
SEEDS    ?= 60
# What `make bench` plays (all without SCENARIOS), how often, what it compares with, and where results go.
RUNS        ?= 5
SCENARIOS   ?=
PEER        ?=
COORDINATOR ?=
OUT         ?= bench-out
NODES       ?= 100,300,1000 # sizes for make scale
# How long `make chaos` makes faults, and the seed that draws them; or the incident that it plays instead. `make soak` takes an hour without.
MINUTES     ?= 2
SOAK        := $(if $(filter command line environment,$(origin MINUTES)),$(MINUTES),60)
SEED        ?= 1
SCENARIO    ?=
# How long `make fuzz` gives each target.
FUZZTIME    ?= 20s
# Where packages and releases go; VERIFY=0 leaves out the second build of a release.
DIST   ?= dist
VERIFY ?= 1
NFPM   := .cache/nfpm
LEAKS  := .cache/gitleaks
TREE   := .cache/trees/bookworm

# The form of `make rollout`, and which of its steps (all without STEPS).
FORM        ?= full
STEPS       ?=

.PHONY: scale fuzz vuln secrets help deps build fmt lint test field soak sim check demo bench chaos rollout gobench packages packages-test release clean generate

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

deps: ## install what is missing (PostgreSQL, tools, the Citus stand-in); asks nothing
	@deploy/deps.sh

build: ## build bin/matriarch, one static stripped binary
	@go build -buildvcs=false -ldflags '-s -w -X matriarch/internal/version.Number=$(VERSION)' -o bin/matriarch ./cmd/matriarch
	@echo "built bin/matriarch $(VERSION)"

fmt: $(LINT) ## format the sources
	@$(LINT) fmt

lint: $(LINT) ## run the linters: format, go vet, import rules and more
	@$(LINT) run

# One run of the tests: its name, then what `go test` is given. `make check` does what `go vet` would.
run_tests = $(RUNNER) --format pkgname-and-test-fails --hide-summary skipped --jsonfile .cache/test-$(1).json -- -vet=off -ldflags='-s -w' -buildvcs=false -count=1 -timeout 60m $(2)

# The clusters are left alone: beside other servers they take longer than one after the other.
# What tests draw at random follows from the sources: a second run of the same ones plays the same.
test: deps $(RUNNER) ## run every test that is not long, and list the ten slowest
	@command -v gcc >/dev/null || { echo "the race detector needs a C compiler: run 'make deps'" >&2; exit 1; }
	@rm -f .cache/test-*.json; rc=0; begin=$$SECONDS; \
	export MATRIARCH_SEED=$${MATRIARCH_SEED:-$$(find . -name .cache -prune -o -name '*.go' -print | LC_ALL=C sort | xargs cat | cksum | cut -d ' ' -f 1)}; \
	real="$$(go list $(CLUSTERS) $(SERVERS))"; \
	CGO_ENABLED=1 $(call run_tests,pure,-race $$(go list ./... | grep -vxF "$$real")) || rc=1; \
	MATRIARCH_SIM_SEEDS=$(SEEDS) $(call run_tests,servers,$(SERVERS)) || rc=1; \
	$(call run_tests,clusters,$(CLUSTERS)) || rc=1; \
	echo "the ten slowest of $$((SECONDS - begin)) s:"; cat .cache/test-*.json | $(RUNNER) tool slowest --num 10; exit $$rc

field: $(RUNNER) ## play the situations that have broken real clusters, and print a table of them
	@deploy/deps.sh pools
	@rm -f .cache/test-field.json; export GOFLAGS='-buildvcs=false'; \
	MATRIARCH_SOAK=1 $(call run_tests,field,-p 1 -run "$$(go run ./test/field -tests)" $$(go run ./test/field -packages)) || true; \
	go run ./test/field .cache/test-field.json

soak: $(RUNNER) ## play what takes long: make soak MINUTES=60
	@deploy/deps.sh pools
	@test/soak.sh $(SOAK)

sim: ## simulate the whole cluster with seeded faults: make sim SEEDS=n
	@MATRIARCH_SIM_SEEDS=$(SEEDS) $(GOTEST) -count=1 -timeout 0 -run TestSeeds ./test/sim

check: lint secrets ## what a change must pass besides the tests

demo: deps build ## seven nodes on this machine: start, kill, count what survived
	@bin/matriarch demo

bench: deps build ## measure what clients notice: make bench RUNS=n SCENARIOS=a,b PEER=patroni FLOOR=1 BACKUP=gb OUT=dir
	@[ -z "$(PEER)" ] || test/bench/peer.sh
	@go build -buildvcs=false -o bin/bench ./test/bench
	@bin/bench -runs $(RUNS) -scenarios '$(SCENARIOS)' -peer '$(PEER)' $(if $(FLOOR),-floor) $(if $(MEMBERS),-members $(MEMBERS)) $(if $(BACKUP),-backup $(BACKUP)) -coordinator '$(COORDINATOR)' -out $(OUT)

chaos: deps build ## break five nodes at random, in network namespaces, as root: make chaos MINUTES=n SEED=s | SCENARIO=list|name|all
	@go build -buildvcs=false -o bin/chaos ./test/chaos
	@bin/chaos -minutes $(MINUTES) -seed $(SEED) -scenario '$(SCENARIO)' -out chaos-out

# Everything that reads what a stranger, another node or a foreign file wrote: folder and target.
FUZZ := transport:FuzzMuxGarbage transport:FuzzRPCBody transport:FuzzJoin transport/pki:FuzzParseToken consensus:FuzzGossipMeta consensus:FuzzCalls fsm:FuzzApply \
	internal/config:FuzzParse internal/api:FuzzRESTBodies internal/proxy:FuzzReadHeader internal/proxy:FuzzReadPacket internal/proxy:FuzzReadAnswer \
	pgmanager/pgconf:FuzzParseControlData pgmanager/pgconf:FuzzParseHistory pgmanager/pgconf:FuzzParseFormats \
	pgmanager/pgconf:FuzzParseFile pgmanager/pgconf:FuzzParseConninfo pgmanager/pgconf:FuzzHostileWAL

# Go reports an error, without an input, when the time is over while it shortens an input that is merely interesting.
fuzz: ## fuzz every parser of what others write: make fuzz FUZZTIME=20s (each)
	@mkdir -p .cache; log=.cache/fuzz.log; for t in $(FUZZ); do echo "$$t for $(FUZZTIME)"; \
	if $(GOTEST) -run '^$$' -fuzz "^$${t#*:}$$" -fuzztime $(FUZZTIME) -parallel 2 ./$${t%%:*} >$$log 2>&1; then tail -1 $$log; \
	elif grep -q '^ *context deadline exceeded$$' $$log && ! grep -q 'Failing input\|panic:' $$log; then echo "nothing found"; else cat $$log; exit 1; fi; done

# Without network it says what is not known, and is content: what it finds depends on the day, not on the change.
vuln: ## look the dependencies up in Go's vulnerability database
	@left="not checked: whether Go itself or one of the $$(go list -m all | wc -l) modules that go.mod leads to has a known vulnerability"; \
	out=$$(cd tools && GOBIN=$(CURDIR)/.cache go install -buildvcs=false golang.org/x/vuln/cmd/govulncheck 2>&1) || { echo "$$left: govulncheck cannot be built here: $$out"; exit 0; }; \
	rc=0; out=$$(timeout 300 .cache/govulncheck ./... 2>&1) || rc=$$?; echo "$$out"; \
	if [ $$rc = 124 ]; then echo "$$left: no answer within five minutes"; exit 0; fi; \
	if echo "$$out" | grep -q 'vuln.go.dev.*\(dial\|lookup\|timeout\|refused\|403\|502\)\|no such host\|fetching vulnerabilities'; then echo "$$left: the database at vuln.go.dev cannot be reached from here"; exit 0; fi; exit $$rc

secrets: $(LEAKS) ## look for keys, tokens and passwords in everything that was ever committed
	@git rev-parse --git-dir >/dev/null 2>&1 || { echo "not checked: this is no git checkout"; exit 0; }; $(LEAKS) git --no-banner --no-color --log-level warn --redact --verbose . && echo "no secret in $$(git rev-list --count HEAD) commits"

rollout: deps ## install, upgrade and break formations on systemd hosts by Ansible, as root: make rollout FORM=reduced|arbiter|full
	@deploy/deps-rollout.sh
	@go build -buildvcs=false -o bin/rollout ./test/rollout
	@bin/rollout -out rollout-out $(if $(filter reduced arbiter,$(FORM)),-reduced) $(if $(filter arbiter,$(FORM)),-arbiter) $(if $(STEPS),-only '$(STEPS)')

scale: ## measure what large clusters cost the leader, on simulated servers: make scale NODES=100,300,1000 OUT=dir
	@go build -buildvcs=false -o bin/scale ./test/scale
	@bin/scale -nodes '$(NODES)' -out $(OUT)
	@$(GOTEST) -run '^$$' -bench Round ./citus | grep ns/op

gobench: ## run the benchmarks of single packages
	@$(GOTEST) -run '^$$' -bench . -benchmem ./...

packages: $(NFPM) ## build .deb and .rpm for amd64 and arm64 into DIST
	@deploy/packages/build.sh "$(VERSION)" $(DIST)

packages-test: packages $(TREE) ## install and remove the packages in a Debian tree, as root
	@MATRIARCH_PACKAGES=$(abspath $(DIST)) MATRIARCH_TREE=$(abspath $(TREE)) $(GOTEST) -count=1 -v -timeout 5m ./deploy/packages

release: ## build what is published into DIST/release: binaries, checksums, bills of materials
	@VERIFY=$(VERIFY) deploy/release/release.sh "$(VERSION)" $(DIST)/release

generate: ## rewrite the files made from the code, and the golden files of the user interfaces
	@go generate ./...
	@$(GOTEST) -short ./fsm/decide ./deploy/monitoring ./internal/ui ./internal/cli $(addprefix ./internal/cli/,access backup citus config inspect operate) -update

clean: ## remove what was built
	@rm -rf bin dist .cache
	@if [ -f test/citus-standin/Makefile ]; then $(MAKE) -s -C test/citus-standin clean >/dev/null 2>&1 || true; fi

# Pinned in tools/go.mod and built from source, so that nothing but the Go module proxy is needed (about a minute, once).
$(LINT): tools/go.mod tools/go.sum
	@echo "building golangci-lint (once)"
	@cd tools && go build -buildvcs=false -ldflags '-s -w' -o ../$@ github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	@touch $@

$(NFPM): tools/nfpm/go.mod tools/nfpm/go.sum
	@echo "building nfpm (once)"
	@cd tools/nfpm && go build -buildvcs=false -ldflags '-s -w' -o ../../$@ github.com/goreleaser/nfpm/v2/cmd/nfpm
	@touch $@

$(RUNNER): tools/gotestsum/go.mod tools/gotestsum/go.sum
	@echo "building gotestsum (once)"
	@cd tools/gotestsum && go build -buildvcs=false -ldflags '-s -w' -o ../../$@ gotest.tools/gotestsum
	@touch $@

$(LEAKS): tools/gitleaks/go.mod tools/gitleaks/go.sum
	@echo "building gitleaks (once)"
	@cd tools/gitleaks && go build -buildvcs=false -ldflags '-s -w' -o ../../$@ github.com/zricethezav/gitleaks/v8
	@touch $@

$(TREE):
	@echo "making a Debian tree (once)"
	@deploy/packages/tree.sh $@
