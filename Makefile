# Everything that a newcomer needs: `make run`, `make test`. `make help` lists the rest.
#
# Those two share one build, which is quick to compile and not optimised. `make build` is optimised. RocksDB comes
# prebuilt where scripts/setup-rocksdb can get it. CARGO_TARGET_DIR is respected.

CARGO ?= cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
# The cargo profile of the node, as in `make run PROFILE=release`. `dist` is the fastest, and takes longest to compile.
# `profiling` keeps line tables and an incremental cache.
PROFILE := release
run demo teams: PROFILE := quick
PHALANX = $(TARGET)/$(PROFILE)/phalanx
# The quick node has failpoints, unarmed, because the tests would otherwise compile it again.
BUILD = $(CARGO) build --profile $(PROFILE) $(if $(filter quick,$(PROFILE)),--features phalanx/failpoints)
CONFIG ?= config/node.toml
# The last release.
FROM ?= cb22ed99
COMPARE = $(TARGET)/$(PROFILE)/phalanx-peers compare \
	--phalanx $(PHALANX) --pekko $(TARGET)/pekko --restate $(TARGET)/restate --fastify $(TARGET)/fastify \
	--sdk $(TARGET)/tmp/sdk --json $(TARGET)/compare.json
COMPARE_ARGS ?=
BENCH_ARGS ?= http://127.0.0.1:8080

# A production build must run on other machines, so it carries its own RocksDB.
ifeq ($(PROFILE),dist)
export ROCKSDB_COMPILE := 1
endif

.DEFAULT_GOAL := help

.PHONY: help
help: ## List the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

.PHONY: setup
setup: ## Check for (and on Debian as root install) the build's tools; get a prebuilt RocksDB
	@scripts/setup

.PHONY: build
build: setup ## Compile the optimised node, target/release/phalanx; for production: make dist
	$(BUILD)

# `make dist` compiles twice, with a training run in between. PGO=no compiles once and gives a slower binary.
PGO ?= yes
.PHONY: dist
dist: PROFILE := dist
dist: export ROCKSDB_COMPILE := 1
dist: ## Pack a profile-guided, stripped node as a tarball and a .deb, in target/packages
	@scripts/setup $(if $(filter no,$(PGO)),,training)
	@# A missing tool shows here, before the long build.
	scripts/docs --render-only $(TARGET)
	PGO=$(PGO) PROFILE=$(PROFILE) config/build-dist scripts/train --bin phalanx
	scripts/dist $(PHALANX) $(TARGET)/packages

.PHONY: npm
npm: $(if $(BINARY),,dist) ## Pack the node of make dist, or BINARY=FILE, and the SDK for npm, in target/packages
	scripts/npm $(TARGET)/packages $(or $(BINARY),$(TARGET)/dist/phalanx)

.PHONY: sdk
sdk: ## Pack the SDK alone, for phalanx new --typescript, in target/packages
	scripts/npm $(TARGET)/packages

.PHONY: clients
clients: ## Pack the TypeScript and Python client libraries, in target/packages
	scripts/clients pack $(TARGET)/packages

.PHONY: docs
docs: ## Render the manual as a site with search, in target/manual, and check its links
	scripts/docs $(TARGET)

.PHONY: reference
reference: $(if $(BINARY),,build) ## Write docs/reference and config/node.toml from the code, with the node of make build or BINARY=FILE
	python3 docs/site/reference.py $(or $(BINARY),$(PHALANX))

.PHONY: run
run: setup ## Start one node from config/node.toml, from the quick build
	$(BUILD)
	$(PHALANX) serve --config $(CONFIG)

.PHONY: demo
demo: setup ## Try the console on three temporary nodes with sample traffic
	$(BUILD)
	$(PHALANX) demo

.PHONY: cluster
cluster: demo

.PHONY: teams
teams: setup ## Run examples/teams: a product in TypeScript and React, beside a stand-in for its payment provider
	$(BUILD)
	rm -rf $(TARGET)/teams
	scripts/npm $(TARGET)/teams
	scripts/clients pack $(TARGET)/teams
	cd examples/teams && npm install --no-save $(abspath $(TARGET))/teams/*.tgz && \
		PATH="$(dir $(abspath $(PHALANX))):$$PATH" npm start

.PHONY: test
test: setup ## Run the short tests of every layer, on the build of make run
	TEST_BUILD=$(or $(TEST_BUILD),quick) scripts/test --short

.PHONY: test-more
test-more: ## Run the other tests at small counts, with faults, browsers and brokers, on an optimised build
	@scripts/setup tests
	scripts/test --rest

.PHONY: test-full
test-full: ## Run every test at full counts, with the upgrade from the last release, and lint the build without Kafka and NATS
	@scripts/setup tests
	older=$$(scripts/release-binary $(FROM)) && PHALANX_OLDER=$$older scripts/test
	$(CARGO) clippy --release --package phalanx --no-default-features -- -D warnings

# Runs SEEDS seeds from FIRST, by default new ones. A failure prints the command that reproduces it.
SEEDS ?= 2000
FIRST := $(shell date +%s)
ORACLE_SEEDS ?= 50
TEAM_SEEDS ?= 100
FORGET_SEEDS ?= 100
.PHONY: soak
soak: setup ## Simulate many more clusters, and check the views, modules and purges of real ones: make soak SEEDS=20000 ORACLE_SEEDS=200 TEAM_SEEDS=500 FORGET_SEEDS=500 FIRST=1
	TEST_BUILD=release PHALANX_SEEDS=$(SEEDS) PHALANX_FIRST_SEED=$(FIRST) scripts/test \
		--test simulation no_seed_breaks_a_promise -- --exact --nocapture
	PHALANX_ORACLE_SEEDS=$(ORACLE_SEEDS) PHALANX_FIRST_SEED=$(FIRST) scripts/test --test cluster views::oracle
	PHALANX_TEAM_SEEDS=$(TEAM_SEEDS) PHALANX_SEED=$(FIRST) scripts/test --test api auth::two_teams
	PHALANX_FORGET_SEEDS=$(FORGET_SEEDS) PHALANX_FIRST_SEED=$(FIRST) scripts/test --test cluster erasure::forgetting

# Replaces a cluster of the commit FROM node by node under load, and compares the answers of both builds.
.PHONY: upgrade
upgrade: setup ## Rolling upgrade of three nodes from the last release, or FROM=<commit>
	older=$$(scripts/release-binary $(FROM)) && PHALANX_OLDER=$$older scripts/test --test cluster upgrade::

# Verifies a first-release journal of EVENTS events, and tests a broken `evolve` and a what-if query.
EVENTS ?= 1000000
.PHONY: history
history: setup ## Show that events of the first release are understood: make history EVENTS=1000000
	PHALANX_VERIFY_EVENTS=$(EVENTS) scripts/test --test library cli::verify:: -- --nocapture --test-threads 1
	scripts/test --test api -- --nocapture history_page:: what_if::
	scripts/test --test library releases::

.PHONY: check
check: ## Format, licences and bans, lints and documentation, warnings denied
	@scripts/setup peers
	$(CARGO) fmt --all --check
	scripts/deny --or-skip licenses bans sources
	scripts/console check
	scripts/sdk check
	scripts/clients check
	@if command -v gofmt >/dev/null; then ! gofmt -d tests/clients/collector 2>&1 | grep .; else echo "SKIPPED: gofmt: no Go"; fi
	scripts/lint-scripts
	scripts/docs $(TARGET)
	scripts/pekko
	scripts/restate check
	scripts/fastify check
	$(CARGO) clippy --release --workspace --all-targets --features phalanx/failpoints -- -D warnings
	@# There are no examples. Asking for them gives the dependencies the features of clippy, so they are reused.
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --release --no-deps --document-private-items --features phalanx/failpoints \
		--workspace --exclude phalanx-harness --lib --bin phalanx-peers --examples
	scripts/fuzz

.PHONY: audit
audit: ## Check the dependencies against today's RustSec advisories; needs a network
	scripts/deny advisories

# As a user would: outside the checkout and without our Cargo.lock, so every dependency is compiled once more.
# NEW_ARGS chooses the source of the crates, e.g. NEW_ARGS="--git file://$PWD".
NEW_ARGS ?= --path $(CURDIR)
.PHONY: example
example: build ## Write a project with `phalanx new` and run its domain and HTTP tests; build examples/conduit
	dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && cd "$$dir" && \
		$(abspath $(PHALANX)) new guest-list $(NEW_ARGS) && cd guest-list && \
		export CARGO_TARGET_DIR=$(abspath $(TARGET))/example && \
		$(CARGO) test && $(CARGO) test --features server
	CARGO_TARGET_DIR=$(abspath $(TARGET))/example $(CARGO) build --manifest-path examples/conduit/Cargo.toml

.PHONY: bench
bench: build ## Drive a running node; BENCH_ARGS="URL --clients 64 ..."
	$(PHALANX) bench $(BENCH_ARGS)

.PHONY: microbench
microbench: setup ## The criterion benches of the parts
	$(CARGO) bench --bench '*'

# Phalanx and the systems compared with it are started, measured and stopped in turn.
# Three of them come from Debian: apt-get install postgresql redis-server etcd-server
# Pekko needs PostgreSQL too, and Java 25 with Maven 3.10.
# Restate takes part after: scripts/restate install
.PHONY: compare
compare: contestants ## Measure one and three nodes beside PostgreSQL, Pekko, etcd, Redis and others
	@scripts/pekko
	$(COMPARE) $(COMPARE_ARGS)

.PHONY: figures
figures: contestants ## Measure the figures of docs/performance.md, in about half an hour; needs PostgreSQL
	benches/figures $(PHALANX) $(COMPARE)

# BINARY may name several builds, to compare them with the first.
.PHONY: shapes
shapes: $(if $(BINARY),,build) ## Measure how each feature's cost grows with its size; SHAPES_ARGS="--only rooms"
	PYTHONPATH=benches python3 -m shapes $(or $(BINARY),$(PHALANX)) $(SHAPES_ARGS)

.PHONY: contestants
contestants:
	@scripts/setup peers
	@scripts/fastify
	@scripts/sdk install || echo "SKIPPED: the TypeScript module: failed to install its packages"
	$(BUILD)
	$(CARGO) build --profile $(PROFILE) --package phalanx-peers
