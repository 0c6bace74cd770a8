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
REPO_DIR  ?= out/repo
REPO_DAYS ?= 90
REPO_KEY  ?= $(REPO_DIR)/sauh.asc
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)$(DIRTY)

.PHONY: help up down demo study test build deb repo iso install check lint fmt web race test-full bench figures clean \
	distclean uninstall setup fuzz soak lab-soak setup-go setup-web setup-lint setup-test setup-study \
	setup-file-restore setup-full

# scripts/runtests defines the tiers and their areas; docs/development/testing.md describes them.
RUNTESTS = $(GO) tool runtests
# Runs a command with the programs of the lab's Debian system. The lab's commands and runtests enter it themselves.
IN_SYSTEM = bin/sauh lab system --
# $(call prepare,TARGET) builds Sauh while TARGET installs packages.
prepare = $(MAKE) --no-print-directory -j2 $(1) build

help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", (n++ ? "\n" : ""), substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' Makefile

##@ Get started

up: ## start a three-node test cluster with its web UI (root); STORAGE=zfs|ceph|nfs, API_PORT=8006, INTERNET=1
	@scripts/prerequisites.sh "$$STORAGE" "$$API_PORT"
	+@$(call prepare,setup)
	@bin/sauh lab quickstart $${STORAGE:+--storage "$$STORAGE"} $${API_PORT:+--port "$$API_PORT"} \
		$${IMAGES:+--images "$$IMAGES"} $${INTERNET:+--internet="$$INTERNET"}

LAB_FILES = $(wildcard /var/lib/sauh-lab/room /run/sauh-lab/room.json)
down: $(if $(LAB_FILES),$(if $(wildcard bin/sauh),,build)) ## remove the test cluster and all its guests (root)
	@$(if $(LAB_FILES),bin/sauh lab down,echo "there is no lab: nothing to remove")

demo: ## run seven live migrations and two power cuts, and write a report to out/demo (root)
	@scripts/prerequisites.sh --lab
	+@$(call prepare,setup)
	bin/sauh lab demo --guest-binary bin/sauh-guest --out out/demo $(DEMO_FLAGS)

study: ## run all experiments and write a report and slides to out/study (root); STUDY_FLAGS=--quick
	+@$(call prepare,setup-study)
	bin/sauh study run --out out/study $(STUDY_FLAGS)

test: ## run the unit tests, a short simulation and the core lab tests (without root: all but the lab)
	@scripts/prerequisites.sh --tests || true
	+@$(call prepare,setup-test)
	@$(RUNTESTS) test

build: setup-go ## build bin/sauh and bin/sauh-guest
	@[ -d bin ] || { mkdir bin && chown --reference=. bin 2>/dev/null; } || true # allows later builds without sudo
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN)/sauh ./cmd/sauh
	$(GO) build -ldflags '-s -w' -o $(BIN)/sauh-guest ./cmd/sauh-guest

deb: ## build the Debian package out/sauh_VERSION_amd64.deb
	@$(MAKE) --no-print-directory build BIN=out/deb
	@packaging/deb/build.sh '$(VERSION)' out/deb out

repo: deb ## add the package to a signed APT repository; REPO_SIGNER=FINGERPRINT, REPO_DIR=out/repo, REPO_DAYS=90
	@packaging/repo.sh '$(REPO_SIGNER)' '$(REPO_DAYS)' '$(REPO_DIR)' out/sauh_$(VERSION)_amd64.deb

iso: deb build ## build the installer out/sauh_VERSION_amd64.iso (root; downloads Debian 13); REPO_URL=, REPO_KEY=
	@rm -rf out/iso/files && mkdir -p out/iso/files
	@$(if $(REPO_URL),bin/sauh package source '$(REPO_URL)' '$(REPO_KEY)' out/iso/files)
	@scripts/setup.sh iso
	$(GO) build -ldflags '-s -w' -o out/iso/sauh-installer ./cmd/sauh-installer
	@$(IN_SYSTEM) packaging/iso/build.sh '$(VERSION)' out/sauh_$(VERSION)_amd64.deb out/iso/sauh-installer \
		out/iso/files out

install: build ## install Sauh from source, with the packages that it needs (root); PREFIX=/usr/local, DESTDIR=
	@$(if $(DESTDIR),,scripts/prerequisites.sh --install)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh install $(BIN)
	@$(if $(DESTDIR),,scripts/setup.sh node)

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

test-full: setup-go ## run all tests that have not passed on this commit (root); MINUTES=45, AREA=ha,ceph
	@$(RUNTESTS) -list -minutes '$(MINUTES)' full '$(AREA)' >/dev/null
	+@$(call prepare,setup-full)
	@$(RUNTESTS) -minutes '$(MINUTES)' full '$(AREA)'

bench: setup-go ## check the speed and memory targets (root; on an idle machine); MINUTES=45, AREA=unit,migration
	@$(RUNTESTS) -list -minutes '$(MINUTES)' bench '$(AREA)' >/dev/null
	+@$(call prepare,setup-full)
	@$(RUNTESTS) -minutes '$(MINUTES)' bench '$(AREA)'

figures: setup-go ## write the results of make study and make bench into the performance page
	@$(GO) run ./scripts/figures

clean: ## remove bin/ and out/
	rm -rf bin out

distclean: down ## remove the lab, its Debian system, its images, the downloaded tools, bin/ and out/ (root)
	@scripts/setup.sh remove
	rm -rf bin out web/node_modules

uninstall: ## remove the files of make install; configuration and data stay (root)
	PREFIX='$(PREFIX)' DESTDIR='$(DESTDIR)' packaging/install.sh uninstall

setup: setup-go ## build the Debian system that the lab runs in (root)
	@scripts/setup.sh lab

##@ Longer searches

fuzz: setup-go ## fuzz every parser for FUZZ_SECONDS each (default: one minute)
	scripts/fuzz.sh $(or $(FUZZ_SECONDS),60)

soak: build fuzz ## run fuzz, then simulate with new seeds for SECONDS (default: one hour)
	bin/sauh sim --seconds $(or $(SECONDS),3600) --first $(or $(FIRST),$(shell date +%s))

lab-soak: setup build ## run random tasks and faults in a lab for MINUTES (root; default: one hour); SEED=N
	$(IN_SYSTEM) $(GO) test -tags lab -timeout 0 -count=1 -v -run '^TestSoak$$' ./test/lab -args \
		-soak-minutes $(or $(MINUTES),60) -soak-seed $(or $(SEED),$(shell date +%s)) $(SOAK_FLAGS)

# The targets that run beside build wait for setup-go, which may install certificates with apt.
setup-go:
	@scripts/setup.sh go

setup-web setup-lint:
	@scripts/setup.sh $(@:setup-%=%)

setup-test setup-study setup-full: setup-go
	@scripts/setup.sh $(@:setup-%=%)

setup-file-restore: # libguestfs, for restoring single files from a repository
	@scripts/setup.sh files
