# Sauh. The main commands are: sudo make demo, sudo make up, sudo make test.

# sudo drops /usr/local/go/bin from PATH, so look there too.
GO := $(or $(shell command -v go 2>/dev/null),$(wildcard /usr/local/go/bin/go),go)
export GO
export PATH := $(patsubst %/,%,$(dir $(GO))):$(PATH)
export CGO_ENABLED ?= 0
# With -trimpath, binaries, tests and other checkouts all share one build cache.
export GOFLAGS := $(strip $(shell $(GO) env GOFLAGS 2>/dev/null) -trimpath)
CACHE := $(or $(SAUH_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/sauh)
export SAUH_CACHE := $(CACHE)
# scripts/setup.sh installs Node.js here if the machine has no recent one.
export PATH := $(CACHE)/node/bin:$(PATH)

COMMIT  := $(shell git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
VERSION := $(shell cat VERSION)
BIN     := bin
PREFIX  ?= /usr/local
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)

.PHONY: help build deb install uninstall web setup-web setup-browser demo study up down test test-full test-machines bench check fmt lint unit race sim soak fuzz room os-test ha-measure node-measure size-measure api-measure clients-measure files-measure copies-measure migrate-break storage-break openzfs-test clients-test setup setup-storages setup-images setup-clients setup-study setup-lint clean

help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 17

build: ## build bin/sauh and bin/sauh-guest
	@command -v $(GO) >/dev/null || { echo "make: Go is not installed: https://go.dev/dl" >&2; exit 1; }
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN)/sauh ./cmd/sauh
	$(GO) build -ldflags '-s -w' -o $(BIN)/sauh-guest ./cmd/sauh-guest

deb: ## build the Debian package out/sauh_VERSION_amd64.deb
	@$(MAKE) --no-print-directory build BIN=out/deb
	@packaging/deb/build.sh '$(VERSION)' out/deb out

install: build ## install Sauh and the packages that its lab needs (root); PREFIX=/usr/local, DESTDIR=
	@$(if $(DESTDIR),,scripts/setup.sh lab)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh install $(BIN)

uninstall: ## remove the files of make install; configuration and data stay (root)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh uninstall

web: setup-web ## build the web UI that bin/sauh embeds, after a change in web/ (needs Node.js)
	npm --prefix web run build

demo: setup build ## run the demo: three nodes, seven live migrations (one of a local disk), two power cuts, and a report (root)
	bin/sauh lab demo --guest-binary bin/sauh-guest --out out/demo $(DEMO_FLAGS)

study: setup-study build ## run all experiments and write a report and slides to out/study (root); STUDY_FLAGS=--quick
	bin/sauh study run --out out/study $(STUDY_FLAGS)

up: ## start a three-node test cluster with its web UI (root); STORAGE=zfs|ceph|nfs, API_PORT=8006
	@scripts/prerequisites.sh "$$STORAGE" "$$API_PORT"
	@scripts/setup.sh up "$$STORAGE"
	@$(MAKE) --no-print-directory build
	@bin/sauh lab quickstart $${STORAGE:+--storage "$$STORAGE"} $${API_PORT:+--port "$$API_PORT"}

LAB_FILES = $(wildcard /var/lib/sauh-lab/room /run/sauh-lab/room.json)
down: $(if $(LAB_FILES),$(if $(wildcard bin/sauh),,build)) ## remove the test cluster and all its guests (root)
	@$(if $(LAB_FILES),bin/sauh lab down,echo "there is no lab: nothing to remove")

# scripts/runtests defines the tiers and their areas; docs/testing.md describes them.
RUNTESTS = $(GO) tool runtests

check: lint ## run the linters and the pure tests; use it before each commit
	@$(RUNTESTS) check

test: setup-storages setup-browser build ## run the unit tests, a short simulation and the core lab tests with real QEMU (root)
	@$(RUNTESTS) test

test-full: ## run all tests, or selected areas: AREA=ha,ceph (root; hours)
	@$(RUNTESTS) -list full '$(AREA)' >/dev/null
	@$(MAKE) --no-print-directory setup-storages setup-images setup-clients setup-study setup-browser build
	@$(RUNTESTS) full '$(AREA)'

test-machines: setup-storages setup-images build deb ## test the package on three emulated machines with KVM (root; over an hour); SCENARIO=kvm,bond DEBIAN=13
	$(GO) test -tags 'room machines' -timeout 12h -count=1 -v ./test/machines -args -scenarios '$(SCENARIO)' -debian '$(DEBIAN)'

bench: ## check all speed and memory targets, or selected areas: AREA=unit,migration (root; needs an idle machine)
	@$(RUNTESTS) -list bench '$(AREA)' >/dev/null
	@$(MAKE) --no-print-directory setup-storages setup-browser build
	@$(RUNTESTS) bench '$(AREA)'

lint: setup-lint setup-web ## check formatting and types and run the linters, also on code under build tags
	$(CACHE)/tools/golangci-lint fmt --diff
	$(CACHE)/tools/golangci-lint run
	npm --prefix web run --silent lint
	npm --prefix web run --silent typecheck

unit: setup-web
	@$(RUNTESTS) full unit

sim: build ## simulate 10,000 ten-minute cluster runs and check that no disk ever has two writers
	bin/sauh sim --seeds 10000

soak: build fuzz ## run fuzz, then simulate with new seeds for SECONDS (default: one hour)
	bin/sauh sim --seconds $(or $(SECONDS),3600) --first $(or $(FIRST),$(shell date +%s))

fuzz: ## fuzz every parser for FUZZ_SECONDS each (default: one minute)
	scripts/fuzz.sh $(or $(FUZZ_SECONDS),60)

room: build ## run the lab areas of test-full that take minutes each (root)
	@$(RUNTESTS) full cluster guests migration integrity ha fencing replication storage ceph recover upgrade up kernel

os-test: setup-study setup-images build ## test Debian 12 as a guest and as a node under systemd (root; the first run takes 20 minutes)
	$(GO) test -tags 'room os' -timeout 45m -count=1 -v -run '^TestDebian' ./test/lab
	$(GO) test -tags 'room os' -timeout 30m -count=1 -v -run '^TestSystemd' ./test/vm

clients-test: setup-clients build ## test third-party Proxmox VE clients against a lab (root); see docs/how-to/clients.md
	$(GO) test -tags 'room clients' -timeout 30m -count=1 -v -run '^TestOthersClients' ./test/lab

ha-measure: build ## measure HA recovery times (root); HA_FLAGS='--only suspicion,power-off --runs 3 --quick'
	$(GO) test -tags 'room measure' -timeout 4h -count=1 -v -run '^TestMeasureHighAvailability$$' ./test/lab -args $(HA_FLAGS)

api-measure: ## measure the latency of API list requests in a large cluster and with many clients
	$(GO) test -run '^$$' -bench '^Benchmark(ResourcesOfALargeCluster|ManyClientsPoll)$$' -benchtime 10x ./internal/agent

node-measure: build ## measure an idle agent with 20 guests, and KSM savings with ten identical guests (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureAnAgentAtRest$$' ./test/lab
	rm -rf out/ksm && bin/sauh study run --only ksm --out out/ksm

size-measure: build ## measure idle agents in clusters of 3, 8 and 32 nodes (root)
	$(GO) test -tags 'room measure' -timeout 30m -count=1 -v -run '^TestMeasureIdleNodesByClusterSize$$' ./test/lab

clients-measure: build ## measure API latency with 200 clients polling a three-node lab every second (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureManyClients$$' ./test/lab

files-measure: build ## measure the speed of the configuration file system in a lab (root)
	$(GO) test -tags 'room measure' -count=1 -v -run '^TestMeasureFiles$$' ./test/lab

copies-measure: build ## measure replication time and lag on directory storage while the guest writes (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureCopiesOfImages$$' ./test/lab

migrate-break: build ## inject every fault into every phase of a live migration (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^TestAGuestSurvivesEveryBlowToItsMigration$$' ./test/lab

storage-break: build ## test hung nodes, moves between all storage types, Ceph leader loss, kernel NFS and LVM (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^(TestHungOwners|TestCutOwners|TestAGuestMovesFromEachBackEnd|TestAGuestOutlivesTheNodeThatLeadsItsCeph)' ./test/lab
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^TestAGuest' ./test/vm

openzfs-test: setup build ## test the ZFS driver and a guest on OpenZFS in VMs (root; the first run builds OpenZFS: 30 minutes)
	SAUH_OPENZFS=$$(scripts/openzfs.sh) && export SAUH_OPENZFS && \
	$(GO) test -tags 'room openzfs' -timeout 30m -count=1 -v -run '^(TestTheZFSDriver|TestAGuestRunsFromZvols)' ./test/vm

fmt: setup-lint setup-web ## format the code
	$(CACHE)/tools/golangci-lint fmt
	npm --prefix web run --silent format

setup: ## install the packages that demo and test require (root)
	@scripts/setup.sh run

setup-storages: # Ceph, ZFS, LVM, and NFS, SFTP and S3 servers, for the tests and `sauh bench storage`
	@scripts/setup.sh storages

setup-images: # mmdebstrap, for `sauh image build`
	@scripts/setup.sh images

setup-clients: # Packer and fence_pve, for clients-test
	@scripts/setup.sh clients

setup-study: # the storages, ffmpeg and the tools that render a report
	@scripts/setup.sh study

setup-lint:
	@scripts/setup.sh lint

setup-web: # Node.js and the packages of the web UI
	@scripts/setup.sh web

setup-browser: # those, and Chromium for the browser tests
	@scripts/setup.sh browser

clean: ## remove bin/ and out/
	rm -rf bin out
