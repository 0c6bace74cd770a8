# Sauh. The main commands are: sudo make demo, sudo make up, sudo make test.

CACHE := $(or $(SAUH_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/sauh)
export SAUH_CACHE := $(CACHE)
export GO := go
# scripts/setup.sh puts Go and Node.js into the cache if the machine has no recent ones. sudo drops /usr/local/go/bin
# from PATH, and su does not add the sbin directories.
GO_DIR := $(if $(findstring /,$(GO)),$(dir $(GO)):)
export PATH := $(GO_DIR)$(CACHE)/go/bin:$(CACHE)/node/bin:$(PATH):/usr/local/go/bin:/usr/sbin:/sbin
export CGO_ENABLED ?= 0
# With the same flags, binaries, tests and other checkouts share one build cache. Debug information would take a fifth
# of the compile time, and the linker discards it.
SHARED_FLAGS := -trimpath -gcflags=all=-dwarf=false
OWN_FLAGS := $(or $(GOFLAGS),$(shell PATH="$(PATH)" GOTOOLCHAIN=local $(GO) env GOFLAGS 2>/dev/null))
export GOFLAGS := $(strip $(SHARED_FLAGS) $(filter-out $(SHARED_FLAGS),$(OWN_FLAGS)))

COMMIT  := $(shell git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
DIRTY   := $(if $(shell git --no-optional-locks status --porcelain 2>/dev/null),-dirty)
VERSION := $(shell cat VERSION)
BIN     := bin
PREFIX  ?= /usr/local
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)$(DIRTY)

.PHONY: help build deb iso install uninstall web setup-web setup-browser demo study up down test test-full test-machines bench figures check fmt lint unit race sim soak lab-soak fuzz room os-test ha-measure node-measure size-measure api-measure address-measure clients-measure files-measure copies-measure migrate-break storage-break openzfs-test clients-test setup setup-storages setup-images setup-clients setup-file-restore setup-study setup-lint setup-go setup-lab setup-up setup-test setup-full clean

# scripts/runtests defines the tiers and their areas; docs/testing.md describes them.
RUNTESTS = $(GO) tool runtests
# $(call prepare,TARGET) builds Sauh while TARGET installs packages.
prepare = $(MAKE) --no-print-directory -j2 $(1) build

help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", (n++ ? "\n" : ""), substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' Makefile

##@ Get started

up: ## start a three-node test cluster with its web UI (root); STORAGE=zfs|ceph|nfs, API_PORT=8006, INTERNET=1
	@scripts/prerequisites.sh "$$STORAGE" "$$API_PORT"
	+@$(call prepare,setup-up)
	@bin/sauh lab quickstart $${STORAGE:+--storage "$$STORAGE"} $${API_PORT:+--port "$$API_PORT"} \
		$${IMAGES:+--images "$$IMAGES"} $${INTERNET:+--internet="$$INTERNET"}

LAB_FILES = $(wildcard /var/lib/sauh-lab/room /run/sauh-lab/room.json)
down: $(if $(LAB_FILES),$(if $(wildcard bin/sauh),,build)) ## remove the test cluster and all its guests (root)
	@$(if $(LAB_FILES),bin/sauh lab down,echo "there is no lab: nothing to remove")

demo: ## run seven live migrations and two power cuts, and write a report to out/demo (root)
	@scripts/prerequisites.sh --lab
	+@$(call prepare,setup-lab)
	bin/sauh lab demo --guest-binary bin/sauh-guest --out out/demo $(DEMO_FLAGS)

study: ## run all experiments and write a report and slides to out/study (root); STUDY_FLAGS=--quick
	+@$(call prepare,setup-study)
	bin/sauh study run --out out/study $(STUDY_FLAGS)

test: ## run the unit tests, a short simulation and the core lab tests (without root: all but the lab)
	@scripts/prerequisites.sh --tests || true
	+@$(call prepare,setup-test)
	@$(RUNTESTS) test

build: setup-go ## build bin/sauh and bin/sauh-guest
	@[ -d bin ] || { mkdir bin && chown --reference=. bin 2>/dev/null; } || true # so that a build without sudo works later
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN)/sauh ./cmd/sauh
	$(GO) build -ldflags '-s -w' -o $(BIN)/sauh-guest ./cmd/sauh-guest

deb: ## build the Debian package out/sauh_VERSION_amd64.deb
	@$(MAKE) --no-print-directory build BIN=out/deb
	@packaging/deb/build.sh '$(VERSION)' out/deb out

iso: deb ## build the installer out/sauh_VERSION_amd64.iso (root; downloads Debian 13)
	@scripts/setup.sh iso
	$(GO) build -ldflags '-s -w' -o out/iso/sauh-installer ./cmd/sauh-installer
	@packaging/iso/build.sh '$(VERSION)' out/sauh_$(VERSION)_amd64.deb out/iso/sauh-installer out

install: build ## install Sauh and the packages that its lab needs (root); PREFIX=/usr/local, DESTDIR=
	@$(if $(DESTDIR),,scripts/setup.sh lab)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh install $(BIN)

##@ Develop

check: lint ## run the linters and the pure tests; use it before each commit
	@$(RUNTESTS) check

lint: setup-lint setup-web ## check formatting and types and run the linters, also on code under build tags
	$(CACHE)/tools/golangci-lint fmt --diff
	$(CACHE)/tools/golangci-lint run
	npm --prefix web run --silent lint
	npm --prefix web run --silent typecheck

fmt: setup-lint setup-web ## format the code
	$(CACHE)/tools/golangci-lint fmt
	npm --prefix web run --silent format

web: setup-web ## build the web UI that bin/sauh embeds, after a change in web/ (needs Node.js)
	npm --prefix web run build

race: setup-go ## run the unit tests with the race detector (root); AREA=critical for those of CI
	@$(RUNTESTS) -list race '$(AREA)' >/dev/null
	@scripts/setup.sh race
	@$(RUNTESTS) race '$(AREA)'

test-full: setup-go ## run all tests that have not passed on this commit (root; hours); MINUTES=45, AREA=ha,ceph
	@$(RUNTESTS) -list -minutes '$(MINUTES)' full '$(AREA)' >/dev/null
	+@$(call prepare,setup-full)
	@$(RUNTESTS) -minutes '$(MINUTES)' full '$(AREA)'

bench: setup-go ## check the speed and memory targets (root; hours on an idle machine); MINUTES=45, AREA=unit,migration
	@$(RUNTESTS) -list -minutes '$(MINUTES)' bench '$(AREA)' >/dev/null
	@$(MAKE) --no-print-directory setup-storages setup-images setup-file-restore setup-browser build
	@scripts/setup.sh bench
	@$(RUNTESTS) -minutes '$(MINUTES)' bench '$(AREA)'

figures: setup-go ## write the results of make study and make bench into the performance page; COMMIT= if not HEAD's, AREA=study,unit
	@$(GO) run ./scripts/figures '$(COMMIT)' '$(AREA)'

clean: ## remove bin/ and out/
	rm -rf bin out

uninstall: ## remove the files of make install; configuration and data stay (root)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh uninstall

setup: ## install the packages for the lab and the basic tests (root)
	@scripts/setup.sh run

##@ Parts of test-full, and longer searches

unit: setup-go setup-web ## run all unit tests, also the slow ones
	@scripts/setup.sh race
	@$(RUNTESTS) full unit

sim: build ## simulate 10,000 ten-minute cluster runs and check that no disk ever has two writers
	bin/sauh sim --seeds 10000

room: build ## run the lab areas of test-full that take minutes each (root)
	@$(RUNTESTS) full cluster guests migration integrity ha fencing replication synchronous storage ceph containers backup recover soak upgrade size up kernel

test-machines: setup-storages setup-images build deb ## test the package on three emulated machines with KVM (root; over an hour); SCENARIO=kvm,bond DEBIAN=13
	$(GO) test -tags 'room machines' -timeout 12h -count=1 -v ./test/machines -args -scenarios '$(SCENARIO)' -debian '$(DEBIAN)'

os-test: setup-study setup-images build ## test Debian 12 as a guest and as a node under systemd (root; the first run builds its images)
	$(GO) test -tags 'room os' -timeout 3h -count=1 -v -run '^TestDebian' ./test/lab
	$(GO) test -tags 'room os' -timeout 4h -count=1 -v -run '^TestSystemd' ./test/vm

clients-test: setup-clients build ## test third-party Proxmox VE clients against a lab (root); see docs/how-to/clients.md
	$(GO) test -tags 'room clients' -timeout 30m -count=1 -v -run '^TestOthersClients' ./test/lab

migrate-break: build ## inject every fault into every phase of a live migration (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^TestAGuestSurvivesEveryBlowToItsMigration$$' ./test/lab

storage-break: build ## test hung nodes, moves between all storage types, Ceph leader loss, kernel NFS and LVM (root)
	$(GO) test -tags 'room breaks' -timeout 1h -count=1 -v -run '^(TestHungOwners|TestCutOwners|TestAGuestMovesFromEachBackEnd|TestAGuestOutlivesTheNodeThatLeadsItsCeph)' ./test/lab
	$(GO) test -tags 'room breaks' -timeout 4h -count=1 -v -run '^TestAGuest' ./test/vm

openzfs-test: setup build ## test the ZFS driver and a guest on OpenZFS in VMs (root; the first run builds OpenZFS: 30 minutes)
	SAUH_OPENZFS=$$(scripts/openzfs.sh) && export SAUH_OPENZFS && \
	$(GO) test -tags 'room openzfs' -timeout 6h -count=1 -v -run '^(TestTheZFSDriver|TestAGuestRunsFromZvols)' ./test/vm

fuzz: setup-go ## fuzz every parser for FUZZ_SECONDS each (default: one minute)
	scripts/fuzz.sh $(or $(FUZZ_SECONDS),60)

soak: build fuzz ## run fuzz, then simulate with new seeds for SECONDS (default: one hour)
	bin/sauh sim --seconds $(or $(SECONDS),3600) --first $(or $(FIRST),$(shell date +%s))

lab-soak: setup-storages build ## run random tasks and faults in a lab for MINUTES (root; default: one hour); SEED=N
	$(GO) test -tags room -timeout 0 -count=1 -v -run '^TestSoak$$' ./test/lab -args \
		-soak-minutes $(or $(MINUTES),60) -soak-seed $(or $(SEED),$(shell date +%s)) $(SOAK_FLAGS)

##@ Measurements

ha-measure: build ## measure HA recovery times (root); HA_FLAGS='--only suspicion,power-off --runs 3 --quick'
	$(GO) test -tags 'room measure' -timeout 4h -count=1 -v -run '^TestMeasureHighAvailability$$' ./test/lab -args $(HA_FLAGS)

address-measure: build ## measure how soon the cluster address answers after its holder loses power (root)
	$(GO) test -tags 'room measure' -timeout 15m -count=1 -v -run '^TestMeasureMovingTheClusterAddress$$' ./test/lab

api-measure: setup-go ## measure the latency of API list requests in a large cluster and with many clients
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

# The targets that run beside build wait for setup-go, which may install certificates with apt.
setup-go:
	@scripts/setup.sh go

setup-storages: # Ceph, ZFS, LVM, and NFS, SFTP and S3 servers, for the tests and `sauh bench storage`
	@scripts/setup.sh storages

setup-images: # mmdebstrap, for `sauh image build`
	@scripts/setup.sh images

setup-clients: # Packer, OpenTofu and fence_pve, for clients-test
	@scripts/setup.sh clients

setup-file-restore: # libguestfs, for restoring single files from a repository
	@scripts/setup.sh files

setup-study: setup-go # the storages, ffmpeg and the tools that render a report
	@scripts/setup.sh study

setup-lint:
	@scripts/setup.sh lint

setup-web: # Node.js and the packages of the web UI
	@scripts/setup.sh web

setup-browser: # those, and Chromium for the browser tests
	@scripts/setup.sh browser

setup-lab: setup-go
	@scripts/setup.sh lab

setup-up: setup-go
	@scripts/setup.sh up "$$STORAGE"

setup-test: setup-go
	@scripts/setup.sh test

setup-full: setup-go
	@for part in study images clients files browser race test; do scripts/setup.sh $$part || exit; done
