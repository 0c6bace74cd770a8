# Sauh. The commands for everybody: sudo make demo, sudo make up, sudo make test.

# sudo drops /usr/local/go/bin from PATH, so look there too.
GO := $(or $(shell command -v go 2>/dev/null),$(wildcard /usr/local/go/bin/go),go)
export GO
export PATH := $(patsubst %/,%,$(dir $(GO))):$(PATH)
export CGO_ENABLED ?= 0
# Without the directory in what is compiled, all that is made here shares the build cache: programs, tests, and other checkouts.
export GOFLAGS := $(strip $(shell $(GO) env GOFLAGS 2>/dev/null) -trimpath)
CACHE := $(or $(SAUH_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/sauh)
export SAUH_CACHE := $(CACHE)

COMMIT  := $(shell git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
VERSION := $(shell cat VERSION)
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)

.PHONY: help build demo up down test test-full bench check fmt lint unit race sim soak fuzz room os-test ha-measure node-measure api-measure clients-measure files-measure copies-measure migrate-break storage-break openzfs-test clients-test setup setup-storages setup-images setup-lint clean

help: ## what can be made
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 17

build: ## bin/sauh and bin/sauh-guest
	@command -v $(GO) >/dev/null || { echo "make: Go is not installed: https://go.dev/dl" >&2; exit 1; }
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/sauh ./cmd/sauh
	$(GO) build -ldflags '-s -w' -o bin/sauh-guest ./cmd/sauh-guest

demo: setup build ## three nodes, six moves, two power cuts, a table (root)
	bin/sauh lab demo --guest-binary bin/sauh-guest --out out/demo $(DEMO_FLAGS)

up: ## a three-node cluster to try things on (root); STORAGE=zfs|ceph|nfs, API_PORT=8006
	@scripts/prerequisites.sh "$$STORAGE" "$$API_PORT"
	@scripts/setup.sh up "$$STORAGE"
	@$(MAKE) --no-print-directory build
	@bin/sauh lab quickstart $${STORAGE:+--storage "$$STORAGE"} $${API_PORT:+--port "$$API_PORT"}

LAB_FILES = $(wildcard /var/lib/sauh-lab/room /run/sauh-lab/room.json)
down: $(if $(LAB_FILES),$(if $(wildcard bin/sauh),,build)) ## remove that cluster with all its guests (root)
	@$(if $(LAB_FILES),bin/sauh lab down,echo "there is no lab: nothing to remove")

# scripts/runtests defines the tiers and their areas; docs/testing.md describes them.
RUNTESTS = $(GO) tool runtests

check: lint ## lint and the pure tests; run it before a commit
	@$(RUNTESTS) check

test: setup-storages build ## unit tests, a short simulation and the core lab tests with real QEMU (root)
	@$(RUNTESTS) test

test-full: ## all tests, or some areas: AREA=ha,ceph (root; hours)
	@$(RUNTESTS) -list full '$(AREA)' >/dev/null
	@$(MAKE) --no-print-directory setup-storages setup-images build
	@$(RUNTESTS) full '$(AREA)'

bench: ## all speed and memory targets, or some areas: AREA=unit,migration (root; needs a quiet machine)
	@$(RUNTESTS) -list bench '$(AREA)' >/dev/null
	@$(MAKE) --no-print-directory setup-storages build
	@$(RUNTESTS) bench '$(AREA)'

lint: setup-lint ## check formatting and run the linters, also on code under build tags
	$(CACHE)/tools/golangci-lint fmt --diff
	$(CACHE)/tools/golangci-lint run

unit:
	@$(RUNTESTS) full unit

sim: build ## 10,000 ten-minute lives of simulated clusters, each checked for two writers of one disk
	bin/sauh sim --seeds 10000

soak: build fuzz ## the same with new seeds for SECONDS (an hour), after fuzz
	bin/sauh sim --seconds $(or $(SECONDS),3600) --first $(or $(FIRST),$(shell date +%s))

fuzz: ## hostile input for every parser, a minute each (FUZZ_SECONDS)
	scripts/fuzz.sh $(or $(FUZZ_SECONDS),60)

room: build ## the lab areas of test-full that take minutes each (root)
	@$(RUNTESTS) full cluster guests migration ha fencing replication storage ceph up kernel

os-test: setup setup-images build ## a real operating system: Debian 12 as a guest, and as a node under systemd (root; twenty minutes at the first time)
	$(GO) test -tags 'room os' -timeout 45m -count=1 -v -run '^TestDebian' ./test/lab
	$(GO) test -tags 'room os' -timeout 30m -count=1 -v -run '^TestSystemd' ./test/vm

clients-test: build ## what others wrote for Proxmox VE speaks to a machine room (root); docs/clients.md
	$(GO) test -tags 'room clients' -timeout 30m -count=1 -v -run '^TestOthersClients$$' ./test/lab

ha-measure: build ## recovery times in machine rooms, and a table (root); HA_FLAGS='--only suspicion,power-off --runs 3 --quick'
	$(GO) test -tags 'room measure' -timeout 4h -count=1 -v -run '^TestMeasureHighAvailability$$' ./test/lab -args $(HA_FLAGS)

api-measure: ## how long lists take that many programs ask for, in a large cluster and by many clients
	$(GO) test -run '^$$' -bench '^Benchmark(ResourcesOfALargeCluster|ManyClientsPoll)$$' -benchtime 10x ./internal/agent

node-measure: build ## what an agent costs at rest with 20 guests, and what ten equal guests share of their memory (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasure(AnAgentAtRest|WhatTenEqualGuestsShare)$$' ./test/lab

clients-measure: build ## how long 200 programs wait that ask a machine room of three nodes each second for all resources (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureManyClients$$' ./test/lab

files-measure: build ## how fast the configuration's files are in a machine room (root)
	$(GO) test -tags 'room measure' -count=1 -v -run '^TestMeasureFiles$$' ./test/lab

copies-measure: build ## how long a copy of an image in a directory takes, and how old it gets while the guest writes (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureCopiesOfImages$$' ./test/lab

migrate-break: build ## strikes live migrations with every fault in every phase (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^TestAGuestSurvivesEveryBlowToItsMigration$$' ./test/lab

storage-break: build ## hung owners, moves between all back ends, Ceph without its leader, guests on the kernel's NFS and LVM (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^(TestHungOwners|TestCutOwners|TestAGuestMovesFromEachBackEnd|TestAGuestOutlivesTheNodeThatLeadsItsCeph)' ./test/lab
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^TestAGuest' ./test/vm

openzfs-test: setup build ## the ZFS driver and a guest with OpenZFS, in virtual machines (root; builds OpenZFS at the first time: half an hour)
	SAUH_OPENZFS=$$(scripts/openzfs.sh) && export SAUH_OPENZFS && \
	$(GO) test -tags 'room openzfs' -timeout 30m -count=1 -v -run '^(TestTheZFSDriver|TestAGuestRunsFromZvols)' ./test/vm

fmt: setup-lint ## format the code
	$(CACHE)/tools/golangci-lint fmt

setup: ## install the programs that demo and test need (root)
	@scripts/setup.sh run

setup-storages: # Ceph, ZFS, LVM and an NFS server, for the tests and `sauh bench storage`
	@scripts/setup.sh storages

setup-images: # mmdebstrap, for `sauh image build`
	@scripts/setup.sh images

setup-lint:
	@scripts/setup.sh lint

clean: ## remove what was built
	rm -rf bin out
