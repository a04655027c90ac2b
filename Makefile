# Run `make` without arguments to list the targets.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help

# These directories are often missing from the PATH of an ordinary user or a CI job.
export PATH := $(PATH):/usr/local/go/bin:/usr/sbin:/sbin
# All builds except those for the race detector use the same flags, so that they share the build cache.
export CGO_ENABLED := 0
export GOFLAGS := $(shell PATH="$(PATH)" go env GOFLAGS 2>/dev/null) -buildvcs=false

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)

# The number of simulation seeds in `make test`, `make test-full` and `make sim`.
SEEDS ?= 20
# The features whose tests `make test` and `make test-full` run, separated by commas; see CONTRIBUTING.md.
FEATURE ?=
# The commit with which `make test-changed` compares the files.
BASE ?= HEAD
# The duration of `make chaos` and its seed. SCENARIO runs a published incident instead of random faults.
MINUTES  ?= 2
SEED     ?= 1
SCENARIO ?=
# `make soak` lasts an hour unless MINUTES is given.
SOAK_MINUTES := $(if $(filter command line environment,$(origin MINUTES)),$(MINUTES),60)
# The duration of each target in `make fuzz`.
FUZZTIME ?= 20s
# The options of `make bench`; see docs/internals/benchmarks.md. An empty SCENARIOS means all scenarios.
RUNS        ?= 5
SCENARIOS   ?=
PEER        ?=
COORDINATOR ?=
OUT         ?= bench-out
# FAILURES or LOADS runs that matrix instead, as root: all, list, or a regular expression. JOBS cases run at a time.
FAILURES ?=
LOADS    ?=
JOBS     ?= 1
# The cluster sizes of `make scale`.
NODES ?= 100,300,1000
# The cluster of `make rollout`, and its steps. An empty STEPS means all steps.
FORM  ?= full
STEPS ?=
# The tests of `make transcripts`.
TESTS ?= ^Test(Guide|FirstDay)
# The output directory of packages and releases. VERIFY=0 skips the check that a release is reproducible.
DIST   ?= dist
VERIFY ?= 1

# deploy/deps.sh chooses the PostgreSQL installation of the demo and the tests.
WITH_PG := MATRIARCH_PG_BIN=$$(cat .cache/pg-bin)

LINT      := .cache/golangci-lint
GOTESTSUM := .cache/gotestsum
RUNNER    := .cache/test-runner
NFPM      := .cache/nfpm
GITLEAKS  := .cache/gitleaks
CYCLONEDX := .cache/cyclonedx-gomod
TREE      := .cache/trees/bookworm

.PHONY: help demo test-unit test-changed test test-full test-failed test-deploy soak check build deps fmt lint secrets vuln generate \
	field sim chaos fuzz rollout compose-test kubernetes-test bench scale gobench packages packages-test release clean \
	model docs transcripts screenshot deps-demo deps-full $(RUNNER)

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: deps-demo build ## start seven nodes on this machine, kill two primaries, switch over, and count the rows
	@$(WITH_PG) bin/matriarch demo

# Some of these tests mostly wait, so more packages run at once than there are cores.
test-unit: ## run the quick tests that need only Go, and install nothing
	@go test -short -vet=off -p $$(($$(nproc) + 3)) $$(go list ./... | grep -vx matriarch/test/sim)

# Go's test cache limits test-unit to the packages that a change affects.
test-changed: deps $(GOTESTSUM) $(RUNNER) test-unit ## check a change in a few minutes: make test-changed [BASE=main]
	@$(MAKE) --no-print-directory sim SEEDS=3
	@$(WITH_PG) MATRIARCH_FULL= test/sandbox.sh $(RUNNER) -changed '$(BASE)'

test: deps $(GOTESTSUM) $(RUNNER) ## run the tests that every change must pass
	@$(WITH_PG) MATRIARCH_SIM_SEEDS=$(SEEDS) test/sandbox.sh $(RUNNER) -feature '$(FEATURE)'

test-full: deps-full $(GOTESTSUM) $(RUNNER) ## run the Go tests with all their cases, as root: make test-full [FEATURE=citus]
	@$(WITH_PG) MATRIARCH_FULL=1 MATRIARCH_SIM_SEEDS=$(SEEDS) test/sandbox.sh $(RUNNER) -feature '$(FEATURE)'

test-failed: $(GOTESTSUM) $(RUNNER) ## run only the tests that failed or were not reached in the last make test or test-full
	@$(WITH_PG) test/sandbox.sh $(RUNNER) -failed

test-deploy: ## test the packages, all rollouts, Compose and Kubernetes, as root
	@$(MAKE) packages-test
	@for form in reduced full arbiter takeover; do $(MAKE) rollout FORM=$$form; done
	@$(MAKE) compose-test
	@$(MAKE) kubernetes-test

soak: deps ## repeat the randomized tests, as root: make soak MINUTES=60
	@$(WITH_PG) test/soak.sh $(SOAK_MINUTES)

check: lint secrets ## run the linters and the search for committed secrets

build: ## build the static binary bin/matriarch
	@go build -ldflags '-s -w -X matriarch/internal/util/version.Number=$(VERSION)' -o bin/matriarch ./cmd/matriarch
	@echo "built bin/matriarch $(VERSION)"

deps: ## install the missing programs that the tests need
	@deploy/deps.sh test

deps-demo:
	@deploy/deps.sh demo

deps-full:
	@deploy/deps.sh full

fmt: $(LINT) ## format the sources
	@$(LINT) fmt

lint: $(LINT) ## check the formatting, go vet, the import rules and the length of lines
	@$(LINT) run

secrets: $(GITLEAKS) ## search all commits for keys, tokens and passwords
	@git rev-parse --git-dir >/dev/null 2>&1 || { echo "not checked: this is not a git checkout"; exit 0; }; \
	$(GITLEAKS) git --no-banner --no-color --log-level warn --redact --verbose .; \
	echo "no secret in $$(git rev-list --count HEAD) commits"

vuln: ## check the dependencies against Go's vulnerability database
	GOBIN=$(CURDIR)/.cache go -C tools install golang.org/x/vuln/cmd/govulncheck
	.cache/govulncheck ./...

generate: ## update the generated files and the golden files
	@go generate ./...
	@go test -short ./fsm/decide ./deploy/monitoring ./internal/api/ui ./internal/cli \
		$(addprefix ./internal/cli/,access backup citus config inspect operate) -update

transcripts: deps-full ## record the output of the guide's commands again, as root: make transcripts [TESTS=regexp]
	@$(WITH_PG) MATRIARCH_FULL=1 MATRIARCH_WRITE_DOC=1 test/sandbox.sh \
		go test -count=1 -timeout 1h -p 1 -parallel 1 -run '$(TESTS)' ./test/e2e ./test/takeover

docs: ## build the manual as a searchable site in site/, and check all links
	@deploy/deps.sh docs
	@tools/docs/build.sh

screenshot: deps ## replace docs/page.png with the web page of a real cluster after a failover
	@command -v chromium >/dev/null || { echo "the screenshot needs Chromium" >&2; exit 1; }
	@rm -rf .cache/shots && mkdir -p .cache/shots
	@$(WITH_PG) MATRIARCH_FULL=1 MATRIARCH_SHOTS=$(abspath .cache/shots) test/sandbox.sh \
		go test -count=1 -run '^TestPageActions$$' ./test/e2e
	@cp .cache/shots/readme.png docs/page.png
	@echo "replaced docs/page.png"

field: deps-full $(GOTESTSUM) ## run the scenarios that have broken real clusters, and print a table of the results
	@$(WITH_PG) MATRIARCH_FULL=1 $(GOTESTSUM) --format pkgname-and-test-fails --hide-summary skipped \
		--jsonfile .cache/test-field.json -- -count=1 -timeout 2h -p 1 \
		-run "$$(go run ./test/field -tests)" $$(go run ./test/field -packages) || status=1; \
	go run ./test/field .cache/test-field.json; exit $${status:-0}

sim: ## simulate whole clusters with seeded faults: make sim SEEDS=n
	@MATRIARCH_SIM_SEEDS=$(SEEDS) go test -count=1 -timeout 0 -run '^TestSeeds(WithPreemption|OfSites)?$$' ./test/sim

model: ## check the model of the failover protocol with Spin: make model ELECTIONS=3 COMMITS=1
	@deploy/deps.sh model
	@test/model/run.sh

chaos: deps build ## inject faults into five real nodes, as root: make chaos MINUTES=n SEED=s, or SCENARIO=list
	@go build -o bin/chaos ./test/chaos
	@$(WITH_PG) bin/chaos -minutes $(MINUTES) -seed $(SEED) -scenario '$(SCENARIO)' -out chaos-out \
		$(if $(SCENARIO),,-backups $(abspath deploy/backup/directory.sh))

fuzz: ## fuzz every parser of external input: make fuzz FUZZTIME=20s
	@test/fuzz.sh $(FUZZTIME)

rollout: deps ## test the Ansible playbooks in containers, as root: make rollout FORM=reduced|arbiter|takeover|full
	@deploy/deps-rollout.sh
	@[ $(FORM) != full ] || $(MAKE) packages DIST=dist
	@go build -o bin/rollout ./test/rollout
	@$(WITH_PG) bin/rollout -out rollout-out $(if $(filter reduced arbiter,$(FORM)),-reduced) \
		$(if $(filter arbiter takeover,$(FORM)),-$(FORM)) $(if $(STEPS),-only '$(STEPS)')

compose-test: deps ## test the image and the Compose file with Podman, and lint the Helm chart, as root
	@deploy/deps-containers.sh compose
	@test/containers/run.sh compose

kubernetes-test: deps ## test the Helm chart on a Kubernetes node of its own, as root
	@deploy/deps-containers.sh kubernetes
	@test/containers/run.sh kubernetes

bench: deps build ## measure client outages: make bench [RUNS=n SCENARIOS=a,b | FAILURES=all | LOADS=all] PEER=patroni
	@[ -z "$(PEER)" ] || test/bench/peer.sh
ifneq ($(FAILURES),)
	@go build -o bin/chaos ./test/chaos
	@$(WITH_PG) bin/chaos -failures '$(value FAILURES)' -jobs $(JOBS) -peer '$(PEER)' -out $(OUT)
else ifneq ($(LOADS),)
	@go build -o bin/chaos ./test/chaos
	@$(WITH_PG) bin/chaos -loads '$(value LOADS)' -jobs $(JOBS) -peer '$(PEER)' -out $(OUT)
else
	@go build -o bin/bench ./test/bench
	@$(WITH_PG) bin/bench -runs $(RUNS) -scenarios '$(SCENARIOS)' -peer '$(PEER)' -out $(OUT) \
		-coordinator '$(COORDINATOR)' $(if $(FLOOR),-floor) $(if $(MEMBERS),-members $(MEMBERS)) $(if $(BACKUP),-backup $(BACKUP)) \
		$(if $(IDLE),-idle) $(if $(LOAD),-load) $(if $(STARVED),-starved $(STARVED)) \
		$(if $(PROXY),-proxy) $(if $(PROXY_MODE),-proxy-mode $(PROXY_MODE)) $(if $(STEADY),-steady) \
		$(if $(DATABASES),-databases $(DATABASES)) $(if $(SHARDS),-shards $(SHARDS)) \
		$(if $(UPGRADE),-upgrade $(UPGRADE)) $(if $(MEGABYTES),-megabytes $(MEGABYTES))
endif

scale: ## measure the Raft leader's load in large simulated clusters: make scale NODES=100,300,1000
	@go build -o bin/scale ./test/scale
	@bin/scale -nodes '$(NODES)' -out $(OUT)
	@go test -run '^$$' -bench Round ./citus | grep ns/op

gobench: ## run the Go benchmarks of all packages
	@go test -run '^$$' -bench . -benchmem ./...

packages: $(NFPM) ## build .deb and .rpm packages for amd64 and arm64 into DIST
	@deploy/packages/build.sh "$(VERSION)" $(DIST)

packages-test: packages $(TREE) ## install, upgrade and remove the packages in a Debian chroot, as root
	@MATRIARCH_PACKAGES=$(abspath $(DIST)) MATRIARCH_TREE=$(abspath $(TREE)) \
		go test -count=1 -v -timeout 5m ./deploy/packages

release: $(NFPM) $(CYCLONEDX) ## build the binaries, packages, bills of materials, Helm chart and manual into DIST/release
	@deploy/deps.sh docs
	@VERIFY=$(VERIFY) deploy/release/release.sh "$(VERSION)" $(DIST)/release

clean: ## remove the build output and the downloaded tools
	@rm -rf bin dist site .cache /var/tmp/matriarch-standin-$$UID
	@$(MAKE) -s -C test/citus-standin clean >/dev/null 2>&1 || true

# The tools are pinned in their own go.mod files and built from source, so they need only the Go module proxy.
# The arguments of build_tool are the module's directory and the tool's package.
build_tool = echo "building $(notdir $@) into .cache (once)"; \
	go -C $(1) build -ldflags '-s -w' -o $(abspath $@) $(2); touch $@

$(LINT): tools/go.mod tools/go.sum
	@$(call build_tool,tools,github.com/golangci/golangci-lint/v2/cmd/golangci-lint)

$(NFPM): tools/nfpm/go.mod tools/nfpm/go.sum
	@$(call build_tool,tools/nfpm,github.com/goreleaser/nfpm/v2/cmd/nfpm)

# A bill of materials has the checksum of the tool, which must therefore not depend on the machine's paths.
$(CYCLONEDX): GOFLAGS += -trimpath
$(CYCLONEDX): tools/cyclonedx/go.mod tools/cyclonedx/go.sum
	@$(call build_tool,tools/cyclonedx,github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod)

$(RUNNER):
	@go build -o $@ ./test/runner

$(GOTESTSUM): tools/gotestsum/go.mod tools/gotestsum/go.sum
	@$(call build_tool,tools/gotestsum,gotest.tools/gotestsum)

$(GITLEAKS): tools/gitleaks/go.mod tools/gitleaks/go.sum
	@$(call build_tool,tools/gitleaks,github.com/zricethezav/gitleaks/v8)

$(TREE):
	@echo "creating a Debian chroot in $@ (once)"
	@deploy/packages/tree.sh $@
