# meshstore: everything that is run by hand or by CI. `make` alone lists it.

# One target directory outside the checkout: a fresh clone reuses what was built before.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/meshstore/target

# RocksDB's archive, which scripts/setup.sh builds once. Empty where cargo must compile RocksDB itself.
rocksdb := $(shell scripts/rocksdb.sh dir)
ifneq ($(rocksdb),)
export ROCKSDB_LIB_DIR := $(rocksdb)
export ROCKSDB_STATIC := 1
endif

# --workspace everywhere: all commands build with the same features, and share what they build.
CARGO_FLAGS := --workspace
PROFILE := debug
BINARY = $(CARGO_TARGET_DIR)/$(PROFILE)/meshstore
PREFIX ?= /usr/local
TOOLS := $(HOME)/.cache/meshstore/bin
CARGO_DENY := $(or $(wildcard $(TOOLS)/cargo-deny),cargo-deny)

.DEFAULT_GOAL := help
.PHONY: help setup demo build install image dist test test-long test-kubernetes test-production test-upgrade bench fuzz fmt lint deny doc docs ci

help: ## Shows this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo "  make demo DEMO_ARGS=--tour drives the tour and ends; other flags: make demo DEMO_ARGS=--help"

# Installs what is missing, for building or for testing.
SETUP := build
test test-long test-upgrade: SETUP := test
bench: SETUP := bench
lint: SETUP := lint
docs: SETUP := docs
dist: SETUP := dist
test-production: SETUP := hosts

setup:
	@scripts/setup.sh $(SETUP)

# The bundle of the dashboard, which control/dashboard/build.rs embeds in the binary.
dashboard := control/dashboard/dist/index.html
$(dashboard): $(shell find control/dashboard/app -type f) control/dashboard/bundle.mjs control/dashboard/package-lock.json | setup
	node control/dashboard/bundle.mjs

demo: build ## Installs what is missing, builds, runs Bookinfo at http://127.0.0.1:8080/productpage
	@$(BINARY) demo $(DEMO_ARGS)

# `--test architecture` turns on the dependency features that tests need. Without it, `make test` would rebuild most crates.
build: setup $(dashboard) ## Installs what is missing and builds the binary
	cargo build $(CARGO_FLAGS) --bin meshstore --test architecture

install: PROFILE := release
install: setup $(dashboard) ## Builds the optimized binary and puts it into PREFIX/bin, by default /usr/local/bin
	cargo build $(CARGO_FLAGS) --release --bin meshstore
	@bin=$(PREFIX)/bin; mkdir -p $$bin 2>/dev/null && [ -w $$bin ] || as_root=sudo; \
	$$as_root mkdir -p $$bin && $$as_root install $(BINARY) $$bin && \
	$$as_root strip -S $$bin/meshstore && echo "Installed $$bin/meshstore"

IMAGE_FILE ?= target/meshstore-image.tar

image: PROFILE := release
image: $(if $(IMAGE_BINARY),,setup $(dashboard)) ## Builds the container image into IMAGE_FILE; IMAGE=NAME:TAG names it, IMAGE_BINARY skips the build
	$(if $(IMAGE_BINARY),,cargo build $(CARGO_FLAGS) --release --bin meshstore)
	scripts/image.sh archive $(or $(IMAGE_BINARY),$(BINARY)) $(IMAGE_FILE) $(IMAGE)

dist: setup $(dashboard) ## Builds a release into target/dist: tarball, .deb, image, SBOM and checksums
	binary=$$(scripts/dist.sh binary) && scripts/dist.sh all $$binary target/dist

# Tests of real processes have a time limit each (tests/harness). These bound all others; cargo names those that are slow.
TEST_TIME_LIMIT ?= 90m
TEST_LONG_TIME_LIMIT ?= 12h
# In the foreground, so that Ctrl-C reaches the tests.
within = timeout --foreground --verbose --kill-after=10s $(1)

# A command without credentials would use the developer's cluster.
test test-long test-upgrade: export KUBECONFIG := /dev/null
test test-long test-upgrade test-kubernetes: export MESHSTORE_CONFIG := /dev/null
# Most tests spend much of their time waiting for a lease, a timeout or another process.
test: export RUST_TEST_THREADS ?= $(shell echo $$((2 * $$(nproc))))
test: setup $(dashboard) ## Installs what is missing, builds, runs all tests, end to end ones too
	node control/dashboard/test.mjs
	cargo test $(CARGO_FLAGS) --no-run
	$(call within,$(TEST_TIME_LIMIT)) cargo test $(CARGO_FLAGS)

test-long: export MESHSTORE_TEST_LONG := 1
test-long: export MESHSTORE_SIM_SEEDS ?= 1000
test-long: setup $(dashboard) ## The tests in long mode: 1,000 simulated clusters, all injected bugs, long runs under faults
	$(call within,$(TEST_LONG_TIME_LIMIT)) cargo test $(CARGO_FLAGS) --test chaos --test end_to_end --test seeds --test injected_bugs

test-kubernetes: build ## Tests on a real cluster that it starts, or that of KUBECONFIG; SUITE=NAME, see tests/kubernetes/README.md
	$(call within,$(TEST_TIME_LIMIT)) tests/kubernetes/run.sh $(BINARY) $(SUITE)

test-production: build ## As root: installs the .deb on hosts with systemd, and follows the book's production page
	rm -rf target/test-production
	DEB_COMPRESSION=none scripts/dist.sh deb $(BINARY) target/test-production
	$(call within,$(TEST_TIME_LIMIT)) tests/production/run.py target/test-production/*.deb

test-upgrade: setup $(dashboard) ## Builds the previous release, and upgrades servers and proxies from it under load
	previous=$$(scripts/previous-release.sh) && MESHSTORE_PREVIOUS_RELEASE=$$previous \
	  $(call within,$(TEST_TIME_LIMIT)) cargo test $(CARGO_FLAGS) --test end_to_end -- --include-ignored upgrades:: previous_release::

bench: PROFILE := release
bench: export ETCD := $(or $(ETCD),$(TOOLS)/etcd)
bench: setup $(dashboard) ## Runs the benchmarks beside etcd and other proxies; one alone by BENCH=proxy, or BENCH=store BENCH_ARGS='--cluster put:64'
ifneq ($(BENCH),proxy)
	cargo bench $(CARGO_FLAGS) $(if $(BENCH),--bench $(BENCH)) $(if $(BENCH_ARGS),-- $(BENCH_ARGS))
endif
ifeq ($(or $(BENCH),proxy),proxy)
	cargo build $(CARGO_FLAGS) --release --bin meshstore
	benches/proxy/run.py $(BINARY) $(if $(BENCH),$(BENCH_ARGS))
endif

FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?= $(patsubst tests/fuzz/fuzz_targets/%.rs,%,$(wildcard tests/fuzz/fuzz_targets/*.rs))

fuzz: ## Runs each of FUZZ_TARGETS, all of them, for FUZZ_SECONDS, a minute (see tests/fuzz/README.md)
	@for target in $(FUZZ_TARGETS); do \
	  echo "== $$target"; tests/fuzz/run $$target -max_total_time=$(FUZZ_SECONDS) -verbosity=0 -print_final_stats=1 || exit; done

fmt: ## Formats all code
	cargo fmt --all

lint: setup $(dashboard) ## Formatters and linters for Rust, the dashboard and the workflow; warnings are errors
	control/dashboard/node_modules/.bin/tsc --project control/dashboard
	$(TOOLS)/actionlint
	cd control/dashboard && node_modules/.bin/biome ci --error-on-warnings
	cargo fmt --all --check
	cargo clippy $(CARGO_FLAGS) --all-targets -- -D warnings

deny: ## Licences, bans, sources and security advisories of all dependencies
	$(CARGO_DENY) --workspace check bans licenses sources
	scripts/advisories.sh $(CARGO_DENY)

docs: setup ## Builds the book into target/book; open target/book/index.html
	$(TOOLS)/mdbook build docs --dest-dir $(CURDIR)/target/book

doc: ## Builds the documentation of the crates, warnings are errors
	RUSTDOCFLAGS="-D warnings" cargo doc --no-deps $(CARGO_FLAGS)

ci: ## What CI runs
	@.ci/run
